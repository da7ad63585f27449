"""Lets a plugin in its own process use asyncio and `logging` as a program does.

serfd has a loop and a configured log before the plugin's first line runs. Libraries expect
neither, so this module replaces a few of Python's names. The daemon never calls it.
"""

import asyncio
import logging
import sys
import warnings
from collections.abc import Callable
from functools import cache, partial, wraps
from traceback import walk_stack
from typing import Any

from serfd.plugin_host.interpreter.guest_tasks import Guest, Task, switch_to
from serfd.plugin_host.interpreter.tracebacks import module_of
from serfd.system.logs.setup import writes_log
from serfd.system.logs.uncaught import log_uncaught_with

_log = logging.getLogger("serfd.plugins")


@cache
def adapt_asyncio() -> None:
    """Let any task await Deferreds, and let a coroutine call a library that runs its own loop."""
    # aiohttp's server makes its tasks with `asyncio.Task(...)`, without asking the loop.
    asyncio.Task = asyncio.tasks.Task = Task  # type: ignore[misc]
    for holder, name in (
        (asyncio, "run"),
        (asyncio.Runner, "run"),
        (asyncio.BaseEventLoop, "run_until_complete"),
        (asyncio.BaseEventLoop, "run_forever"),
    ):
        setattr(holder, name, _pausing_guest(getattr(holder, name)))


def _pausing_guest(run: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(run)
    def nested(*args: Any, **options: Any) -> Any:
        if not isinstance(asyncio._get_running_loop(), Guest):
            return run(*args, **options)
        outer = switch_to(None)
        try:
            return run(*args, **options)
        finally:
            switch_to(*outer)

    return nested


def adapt_logging(plugin: str, package: str) -> None:
    """Let the plugin whose code is in `package` call `basicConfig`; log its warnings and errors.

    This does nothing unless serfd writes the log; in a plugin's tests, pytest does.
    """
    if not writes_log():
        return
    logger = logging.getLogger(f"serfd.plugins.{plugin}")
    log_uncaught_with(logger)
    warnings.showwarning = partial(_log_warning, logger)
    logging.root.addHandler(OwnMessages(package))
    _adapt_basic_config()


def _log_warning(
    logger: logging.Logger, message: object, category: type, file: str, line: int, *_: object
) -> None:
    advice = "; use .text for a payload, or else .decode()" if category is BytesWarning else ""
    logger.warning("%s:%d: %s: %s%s", file, line, category.__name__, message, advice)


class OwnMessages(logging.Handler):
    """Passes on what a plugin's own code logs below WARNING; the handler `Others` does the rest.

    Libraries stay at WARNING, because some of them log whole URLs.
    """

    def __init__(self, package: str) -> None:
        super().__init__()
        self._package = package

    def emit(self, record: logging.LogRecord) -> None:
        """Pass the record to serfd's log, if the plugin has logged it."""
        if record.levelno >= logging.WARNING:
            return
        modules = (module_of(frame) for frame, _ in walk_stack(sys._getframe(1)))
        caller = next((module for module in modules if module != "logging"), "")
        if caller.partition(".")[0] == self._package:
            logging.getLogger("serfd").handle(record)


@cache
def _adapt_basic_config() -> None:
    """Make `basicConfig` set its level. It does nothing beside serfd's handler otherwise."""
    stock = logging.basicConfig

    @wraps(stock)
    def basic_config(**options: Any) -> None:
        stock(**options)
        # With `force=True`, the call has removed serfd's handlers and has had its usual effect.
        if not any(isinstance(handler, OwnMessages) for handler in logging.root.handlers):
            return
        # The messages for a plain stream are not lost, since serfd's log has them.
        kinds = set(map(type, options.get("handlers") or ()))
        if options.get("filename") or kinds - {logging.StreamHandler, logging.NullHandler}:
            _log.warning(
                "%s:%d: basicConfig ignores filename and handlers in a plugin; for a file, call "
                "addHandler(logging.FileHandler(PATH)) on your logger",
                *_log.findCaller(stacklevel=2)[:2],
            )
        level = options.get("level")
        if level is None:
            return
        try:
            number = logging.NullHandler(level).level  # it may be a name
        except TypeError, ValueError:
            _log.warning("basicConfig ignores level=%r: expected a level such as 'INFO'", level)
            return
        logging.root.setLevel(min(number, logging.root.level))

    logging.basicConfig = basic_config
