"""Finds the file that a handler's command line gives to an interpreter.

serfd hides a command's arguments, which may be secrets, but it may show this one.
"""

import re

from serfd.config.redaction import program_of

_INTERPRETER = re.compile(r"(.*/)?((ba|da|k|z)?sh|python[\d.]*|node|perl|php|ruby)")
_OPTIONS_AND_PATH = r"(?:[ \t]+-[eux]+)*[ \t]+((?!-)[\w+-]*[./][\w./+-]*)(?![^\s;&|<>])"
"""What follows an interpreter that runs a file; its group matches the path."""


def script_path_of(command: str) -> str:
    """Return the file that a command line such as `bash deploy.sh` runs; empty for any other."""
    program = program_of(command)
    if not _INTERPRETER.fullmatch(program):
        return ""
    found = re.search(rf"(?<![^\s;&]){re.escape(program)}{_OPTIONS_AND_PATH}", command)
    return found[1] if found else ""
