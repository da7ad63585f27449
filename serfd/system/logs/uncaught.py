"""Sends the exception that ends a thread to the log. Python would print it with its secrets."""

import logging
import threading

from msgspec import Struct


def log_uncaught_with(logger: logging.Logger) -> None:
    """Use this logger from now on, unless other code has set a `threading.excepthook`."""
    present = threading.excepthook
    if present is threading.__excepthook__ or isinstance(present, _ExceptHook):
        threading.excepthook = _ExceptHook(logger)


class _ExceptHook(Struct, eq=False):
    _logger: logging.Logger

    def __call__(self, ended: threading.ExceptHookArgs) -> None:
        if not issubclass(ended.exc_type, SystemExit):
            name = "" if ended.thread is None else ended.thread.name
            self._logger.error("Exception in thread %s", name, exc_info=ended.exc_value)
