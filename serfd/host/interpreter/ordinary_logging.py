"""Lets plugins use `logging` as a program does, although serfd has configured it already.

The root logger has serfd's handler, so the standard `basicConfig` does nothing. Setting the root's
level in its place would also switch on every library, and some of those log whole URLs. So that
level applies only to the calls that a plugin's own code makes.

`dictConfig` and `fileConfig` disable all loggers that exist when they are called. In a program
there are hardly any yet, but here they include those of serfd and of the plugins.
"""

import logging
import sys
from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from serfd.host.interpreter.attribution import callers, module_of
from serfd.logs.others import Others
from serfd.logs.setup import collect_all_fields

_log = logging.getLogger("serfd.plugins")


class OwnMessages(logging.Handler):
    """Passes what a plugin's code logs below WARNING to serfd's log; `Others` passes the rest."""

    def __init__(self, is_plugin: Callable[[str], bool]) -> None:
        super().__init__()
        self._is_plugin = is_plugin
        self.wanted = logging.WARNING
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
        return self._is_plugin(next((it for it in modules if it not in ("logging", __name__)), ""))


class _LastLogger(logging.Logger):
    """Enables the loggers of serfd and of plugins again after `logging.config` has disabled them.

    `logging.config` disables loggers in the order of their names, and this logger's name is last.
    """

    NAME = "~serfd"

    def __init__(self, is_plugin: Callable[[str], bool]) -> None:
        super().__init__(self.NAME)
        self._is_plugin = is_plugin

    def __setattr__(self, attribute: str, value: object) -> None:
        super().__setattr__(attribute, value)
        if attribute == "disabled" and value:
            for name, logger in list(self.manager.loggerDict.items()):
                is_ours = name.partition(".")[0] == "serfd" or self._is_plugin(name)
                if is_ours and isinstance(logger, logging.Logger):
                    logger.disabled = False


def prepare_for_plugins(is_plugin: Callable[[str], bool]) -> None:
    """Prepare `logging` for users' plugins. `basicConfig` changes only if serfd writes the log.

    `is_plugin` tells by a module's name whether it belongs to a plugin.
    """
    logging.root.manager.loggerDict.setdefault(_LastLogger.NAME, _LastLogger(is_plugin))
    if any(isinstance(handler, Others) for handler in logging.root.handlers):
        collect_all_fields()
        logging.root.addHandler(_following_basic_config(is_plugin))


@cache
def _following_basic_config(is_plugin: Callable[[str], bool]) -> OwnMessages:
    """Return the handler for the process, and wrap `basicConfig` so that it sets its level."""
    own = OwnMessages(is_plugin)
    configure, is_enabled = logging.basicConfig, logging.Logger.isEnabledFor

    def is_enabled_for(logger: logging.Logger, level: int) -> bool:
        return is_enabled(logger, level) or own.enables(logger, level)

    @wraps(configure)
    def basic_config(**options: Any) -> None:
        configure(**options)
        # With `force=True`, the call has removed serfd's handlers and has had its usual effect.
        if own in logging.root.handlers and (level := options.get("level")) is not None:
            try:
                own.wanted = min(own.wanted, logging.NullHandler(level).level)  # it may be a name
            except (TypeError, ValueError):
                _log.warning("basicConfig ignores level=%r: expected a level such as 'INFO'", level)
                return
            logging.Logger.isEnabledFor = is_enabled_for  # type: ignore[method-assign, assignment]

    logging.basicConfig = basic_config
    return own
