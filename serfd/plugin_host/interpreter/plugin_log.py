"""Brings into a plugin's log what its modules log under their own names."""

import logging

from serfd.plugin_host.interpreter.as_program import OwnMessages
from serfd.system.logs.others import Others

_SERFD = logging.getLogger("serfd")


def adopt_logger(module: str, plugin: str) -> None:
    """Let `logging.getLogger(__name__)` in a module and its submodules log as the plugin.

    Of several tables that share the module, the records bear the name of the last one loaded.
    """
    last = _LastLogger("~serfd")
    last.parent = logging.root
    logging.root.manager.loggerDict.setdefault(last.name, last)
    if module.partition(".")[0] in ("", "serfd"):
        return
    logger = logging.getLogger(module)
    logger.parent = logging.getLogger(f"serfd.plugins.{plugin}")
    others = [handler for handler in logger.handlers if not isinstance(handler, _Renaming)]
    logger.handlers = [*others, _Renaming(logger.parent.name)]
    logger.setLevel(logger.level)  # which drops the cached levels


class _LastLogger(logging.Logger):
    """Enables the loggers of serfd and of plugins again after `logging.config` has disabled them.

    `logging.config` disables loggers in the order of their names, and this logger's name is last.
    """

    def __setattr__(self, attribute: str, value: object) -> None:
        super().__setattr__(attribute, value)
        if attribute == "disabled" and value:
            for logger in list(self.manager.loggerDict.values()):
                if isinstance(logger, logging.Logger) and _leads_to_serfd(logger):
                    logger.disabled = False


def _leads_to_serfd(logger: logging.Logger) -> bool:
    while logger is not _SERFD and logger.parent is not None:
        logger = logger.parent
    return logger is _SERFD


class _Renaming(logging.Handler):
    """Gives a record the plugin's name, on its way to the plugin's logger."""

    def __init__(self, logger: str) -> None:
        super().__init__()
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        # The record now goes up to the logger `serfd`, which in a daemon does not propagate to the
        # root. So call the handlers that a plugin has given to the root here. serfd's own would
        # write the record twice.
        if not _SERFD.propagate and record.levelno >= logging.root.level:
            for handler in logging.root.handlers:
                is_serfds = isinstance(handler, Others | OwnMessages)
                if not is_serfds and record.levelno >= handler.level:
                    handler.handle(record)
        record.name = self._logger
