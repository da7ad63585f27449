"""Shows where a plugin blocks: its part of the stack, as text in the form of a traceback."""

import os
import tokenize
import traceback
from contextlib import suppress
from itertools import islice
from types import FrameType

from serfd.host.interpreter.plugin_code import callers

FRAMES_MAX = 8
"""The most stack frames that are logged for a plugin that blocks; the innermost are kept."""
_HOST = os.path.dirname(os.path.dirname(__file__)) + os.sep
"""The folder of the plugin host, whose frames are left out."""


def place_of(frame: FrameType | None) -> str:
    """Return the innermost frames of a stack as text, without serfd's own that call the plugin."""
    calls = []
    for each in islice(callers(frame), FRAMES_MAX):
        if (file := each.f_code.co_filename).startswith(_HOST):
            break
        calls.append((file, each.f_lineno, each.f_code.co_name, _source_line(file, each.f_lineno)))
    return "".join(traceback.format_list(calls[::-1]))


def _source_line(file: str, number: int | None) -> str:
    """Return a line of a source file, or nothing. `traceback` would keep the whole file forever."""
    with suppress(OSError, SyntaxError, ValueError), tokenize.open(file) as lines:
        return next(islice(lines, (number or 0) - 1, None), "")
    return ""
