"""Lets plugins use `logging` as a program does, although serfd has configured it already.

The root logger has serfd's handler, so the standard `basicConfig` does nothing. Setting the root's
level in its place would also switch on every library, and some of those log whole URLs. So that
level applies only to the calls that a plugin's own code makes.

`dictConfig` and `fileConfig` disable all loggers that exist when they are called. In a program
there are hardly any yet, but here they include those of serfd and of the plugins.
"""

import logging
import sys
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any

from serfd.host.interpreter import patches
from serfd.host.interpreter.plugin_code import callers, module_of, users_module_of
from serfd.logs.others import Others
from serfd.logs.setup import collect_all_fields

_log = logging.getLogger("serfd.plugins")


class OwnMessages(logging.Handler):
    """Passes what plugins log below WARNING to serfd's log; the handler `Others` does the rest."""

    wanted = logging.WARNING
    """The lowest level that `basicConfig` has been given in this process."""

    def emit(self, record: logging.LogRecord) -> None:
        """Pass the record on if a plugin has logged it."""
        if record.levelno < logging.WARNING and self._is_called_by_plugin():
            logging.getLogger("serfd").handle(record)

    def enables(self, logger: logging.Logger, level: int) -> bool:
        """Whether a plugin is calling a logger that the level of `basicConfig` applies to."""
        if level < self.wanted or level <= logger.manager.disable or logger.disabled:
            return False
        while not logger.level and logger.parent is not None:
            logger = logger.parent
        return logger is logging.root and self._is_called_by_plugin()

    def _is_called_by_plugin(self) -> bool:
        modules = map(module_of, callers(sys._getframe()))
        caller = next((module for module in modules if module not in ("logging", __name__)), "")
        return bool(users_module_of(caller))


_OWN = OwnMessages()


class _LastLogger(logging.Logger):
    """Enables the loggers of serfd and of plugins again after `logging.config` has disabled them.

    `logging.config` disables loggers in the order of their names, and this logger's name is last.
    """

    def __setattr__(self, attribute: str, value: object) -> None:
        super().__setattr__(attribute, value)
        if attribute == "disabled" and value:
            for name, logger in list(self.manager.loggerDict.items()):
                is_ours = name.partition(".")[0] == "serfd" or users_module_of(name)
                if is_ours and isinstance(logger, logging.Logger):
                    logger.disabled = False


def prepare_for_plugins() -> None:
    """Prepare `logging` for users' plugins. `basicConfig` changes only if serfd writes the log."""
    last = _LastLogger("~serfd")
    last.parent = logging.root
    logging.root.manager.loggerDict.setdefault(last.name, last)
    if any(isinstance(handler, Others) for handler in logging.root.handlers):
        collect_all_fields()
        logging.root.addHandler(_OWN)
        patches.replace(logging, "basicConfig", _taking_level)


def _taking_level(configure: Callable[..., None]) -> Callable[..., None]:
    """Wrap `basicConfig`, so that its `level` applies to the code of plugins."""

    @wraps(configure)
    def basic_config(**options: Any) -> None:
        configure(**options)
        # With `force=True`, the call has removed serfd's handlers and has had its usual effect.
        if _OWN not in logging.root.handlers:
            return
        # The messages for a plain stream are not lost, since serfd's log has them.
        handlers = options.get("handlers")
        kinds = set(map(type, handlers)) if isinstance(handlers, Iterable) else set()
        if options.get("filename") or kinds - {logging.StreamHandler, logging.NullHandler}:
            _log.warning(
                "%s:%d: basicConfig ignores filename and handlers in a plugin; for a file, call "
                "addHandler(logging.FileHandler(PATH)) on your logger",
                *_log.findCaller(stacklevel=2)[:2],
            )
        level = options.get("level")
        if level is not None:
            try:
                _OWN.wanted = min(_OWN.wanted, logging.NullHandler(level).level)  # it may be a name
            except (TypeError, ValueError):
                _log.warning("basicConfig ignores level=%r: expected a level such as 'INFO'", level)
                return
            patches.replace(logging.Logger, "isEnabledFor", _also_for_plugins)

    return basic_config


def _also_for_plugins(is_enabled: Callable[..., bool]) -> Callable[..., bool]:
    return lambda logger, level: is_enabled(logger, level) or _OWN.enables(logger, level)
