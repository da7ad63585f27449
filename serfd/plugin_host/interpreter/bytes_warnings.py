"""Has Python warn when a plugin's own code takes bytes for a string: `event.payload == "v2"`.

That is Python's option `-b`, with which a plugin's own process starts. A subclass of `bytes` could
warn too, but libraries that check for the exact type, such as PyYAML, would refuse such a payload.
"""

import re
import sys
import warnings
from contextlib import suppress
from functools import cache

_FILE_MODULES = "serfd_plugin_"
"""How the modules of plugins' files begin. One filter for all of them outlasts any reload."""
_SHOW = "default::BytesWarning"
"""The entry that `-b` adds to `sys.warnoptions`, unless that has it already."""
_HIDE = "ignore::BytesWarning"


def warn_of_bytes_in(package: str) -> None:
    """Show the warning once for each line of a top-level module and its submodules."""
    hide_bytes_warnings()
    is_file = package.startswith(_FILE_MODULES)
    modules = _FILE_MODULES if is_file else rf"{re.escape(package)}(\.|$)"
    warnings.filterwarnings("default", category=BytesWarning, module=modules)
    if not sys.flags.bytes_warning:
        turn_on_bytes_warnings()


@cache
def hide_bytes_warnings() -> None:
    """Hide the warning in all other code, since libraries make such comparisons on purpose."""
    warnings.filterwarnings("ignore", category=BytesWarning)
    # A worker of `multiprocessing` inherits `-b` and these options, of which the last one wins.
    sys.warnoptions.extend([_SHOW, _HIDE])


def turn_on_bytes_warnings() -> None:
    """Give the running interpreter the option, if that is the daemon or a fork of it."""
    with suppress(ImportError):  # Python can be built without ctypes
        import ctypes

        ctypes.pythonapi.PyConfig_Set(b"bytes_warning", ctypes.py_object(1))
        sys.warnoptions.insert(0, _SHOW)  # without it, `multiprocessing` can start no worker
