"""Tells whose code a frame runs, and cuts the host's frames from a plugin's traceback."""

from types import FrameType

_CALLERS = ("serfd.plugin_host.", "pluggy.")


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return str(frame.f_globals.get("__name__"))


def without_callers(error: BaseException) -> BaseException:
    """Let an error's traceback begin at the plugin's own line, if it has one; return the error."""
    rest = error.__traceback__
    while rest is not None and module_of(rest.tb_frame).startswith(_CALLERS):
        rest = rest.tb_next
    return error.with_traceback(rest or error.__traceback__)
