"""Brings into a plugin's log what does not go through `agent.logger`.

That is what the plugin's modules log under their own names, Python's warnings about their code, and
the signs of a forgotten `await`.
"""

import logging
import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, TextIO, TypeVar
from weakref import ref

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from serfd.config.redaction import redacted
from serfd.host.interpreter import patches
from serfd.host.interpreter.ordinary_logging import OwnMessages, prepare_for_plugins
from serfd.host.interpreter.plugin_code import users_module_of
from serfd.logs.others import Others

C = TypeVar("C", bound=type)

UNAWAITED_TIME = 5.0
"""Seconds after which a failed command is logged if nothing has awaited it."""

_SERFD = logging.getLogger("serfd")


def adopt_logger(module: str, plugin: str) -> None:
    """Let `logging.getLogger(__name__)` in a module and its submodules log as the plugin.

    Of several tables that share the module, the records bear the name of the last one loaded.
    """
    prepare_for_plugins()
    if module.partition(".")[0] in ("", "serfd"):
        return
    logger = logging.getLogger(module)
    logger.parent = logging.getLogger(f"serfd.plugins.{plugin}")
    others = [handler for handler in logger.handlers if not isinstance(handler, _Renaming)]
    logger.handlers = [*others, _Renaming(logger.parent.name)]
    logger.setLevel(logger.level)  # which drops the cached levels
    if not isinstance(warnings.showwarning, _Warnings):  # `catch_warnings` puts the old one back
        patches.replace(warnings, "showwarning", _Warnings, again=True)


class _Renaming(logging.Handler):
    """Gives a record the plugin's name, on its way to the plugin's logger."""

    def __init__(self, logger: str) -> None:
        super().__init__()
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        # The record now goes up to the logger `serfd`, which in a daemon does not propagate to the
        # root. So call the handlers that a plugin has given to the root here. `Others` and
        # `OwnMessages` are serfd's own handlers there, and would write the record to its log twice.
        if not _SERFD.propagate and record.levelno >= logging.root.level:
            for handler in logging.root.handlers:
                if (
                    not isinstance(handler, Others | OwnMessages)
                    and record.levelno >= handler.level
                ):
                    handler.handle(record)
        record.name = self._logger


class _Warnings:
    """Logs Python's warnings about a plugin's code, such as a coroutine that was never awaited."""

    def __init__(self, show: Callable[..., None]) -> None:
        """`show` gets all other warnings."""
        self._show = show

    def __call__(
        self,
        message: Warning | str,
        category: type[Warning],
        filename: str,
        lineno: int,
        file: TextIO | None = None,
        line: str | None = None,
    ) -> None:
        logger = _logger_of(filename)
        if logger is not None:
            logger.warning("%s:%d: %s: %s", filename, lineno, category.__name__, message)
        if logger is None or _SERFD.propagate:  # a plugin's tests may expect the warning
            self._show(message, category, filename, lineno, file, line)


def _logger_of(file: str) -> logging.Logger | None:
    """Return the adopted logger of the module that was read from a file, if there is one."""
    for name, module in reversed(list(sys.modules.items())):
        is_its_file = getattr(module, "__dict__", {}).get("__file__") == file
        adopted = users_module_of(name) if is_its_file else ""
        if adopted:
            return logging.getLogger(adopted)
    return None


def logs_unawaited_failures(kind: C) -> C:
    """Log the failure of an agent's method that returns a Deferred, if nothing takes it in time.

    Twisted reports such a failure only when the garbage collector frees it, which may be days
    later, and without the plugin's name.
    """
    for name in dir(kind):
        method = getattr(kind, name)
        returns = getattr(method, "__annotations__", {}).get("return")
        if not name.startswith("_") and str(returns).startswith("Deferred["):
            setattr(kind, name, _watching(method))
    return kind


def _watching(method: Callable[..., "Deferred[Any]"]) -> Callable[..., "Deferred[Any]"]:
    """Wrap a method, so that its Deferred's failure is logged if unhandled for `UNAWAITED_TIME`."""

    @wraps(method)
    def call(agent: Any, /, *args: object, **kwargs: object) -> "Deferred[Any]":
        result = method(agent, *args, **kwargs)
        return result.addErrback(failed, agent, ref(result))

    # `look` runs twice: after this turn of the reactor, in which most callers handle the failure,
    # and `UNAWAITED_TIME` later. It logs only if the failure is still unhandled then.
    def failed(failure: Failure, agent: Any, result: "ref[Deferred[Any]]") -> Failure:
        if not failure.check(CancelledError):
            agent.reactor.callLater(0, look, failure, agent, result(), is_last=False)
        return failure

    def look(failure: Failure, agent: Any, result: "Deferred[Any]", *, is_last: bool) -> None:
        unhandled: Any = getattr(result, "_debugInfo", None)  # what Twisted would report
        if getattr(unhandled, "failResult", None) is not failure:
            return
        if not is_last:
            agent.reactor.callLater(UNAWAITED_TIME, look, failure, agent, result, is_last=True)
            return
        unhandled.failResult = None  # or Twisted would report it again
        agent.logger.error(
            "agent.%s() has failed, and nothing has awaited it or handled the error: %s: %s",
            method.__name__,
            type(failure.value).__name__,
            redacted(failure.getErrorMessage()),
        )

    return call


def if_unawaited(waiting: "Deferred[None]", clock: IReactorTime, call: Callable[[], None]) -> None:
    """Call a function if a Deferred fires while nothing awaits it or keeps a reference to it."""
    # `agent.sleep` uses this to warn of a forgotten `await`.
    kept = ref(waiting)

    def fired(_: None) -> None:
        fields = vars(kept())
        # `await` adds a callback, so nothing awaits the Deferred if at most the one of `_watching`
        # is left. The list's name depends on the version of Twisted. With neither name, the length
        # of "unknown" prevents a false alarm.
        if len(fields.get("_callbacks", fields.get("callbacks", "unknown"))) <= 1:
            # If the Deferred has been freed by the next turn, nobody can await it later either.
            clock.callLater(0, lambda: call() if kept() is None else None)

    _ = waiting.addCallback(fired)
