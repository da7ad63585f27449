"""Replaces the arguments and the environment that /proc shows, by strings of any length.

`command_line` needs no ctypes for that, but has only the room of the original.
"""

import ctypes
import os
import struct
from collections.abc import Mapping, Sequence

from serfd.system.subprocesses import proc_stat

_SET_MM = 35
_SET_MM_MAP = 14
"""Options of prctl(2). This one alone of `PR_SET_MM` needs no privilege."""
_MAP = struct.Struct("11QPIi")
"""`struct prctl_mm_map`."""

_shown: list[object] = []
"""Keeps the memory from which the kernel reads."""


def replace_start_strings(words: Sequence[str], variables: Mapping[str, str]) -> None:
    """Change /proc/self/cmdline and environ. The process must have one thread.

    Raises OSError, after which the process should end.
    """
    arguments = os.fsencode("".join(f"{word}\0" for word in words))
    environment = os.fsencode("".join(f"{name}={value}\0" for name, value in variables.items()))
    strings = ctypes.create_string_buffer(arguments + environment)
    _shown.append(strings)
    start = ctypes.addressof(strings)
    middle = start + len(arguments)
    end = middle + len(environment)
    library = ctypes.CDLL(None, use_errno=True)
    prctl = library.prctl
    prctl.argtypes = ctypes.c_int, ctypes.c_ulong, ctypes.c_char_p, ctypes.c_ulong, ctypes.c_ulong
    sbrk = library.sbrk
    sbrk.argtypes = [ctypes.c_ssize_t]
    sbrk.restype = ctypes.c_size_t
    # The call sets all addresses of the process at once, so the others get their present values.
    fields = proc_stat.stat_fields("self")
    before_heap = [int(fields[index]) for index in proc_stat.CODE_DATA_AND_HEAP]
    stack = int(fields[proc_stat.STACK_START])
    heap_end = sbrk(0)
    layout = _MAP.pack(*before_heap, heap_end, stack, start, middle, middle, end, 0, 0, -1)
    if prctl(_SET_MM, _SET_MM_MAP, layout, len(layout), 0):
        raise OSError(ctypes.get_errno(), "the kernel has refused PR_SET_MM_MAP")
    if sbrk(0) != heap_end:
        raise OSError("the heap has moved, so the kernel has a wrong address for its end")
