"""Finds the daemon's environment variables for commands such as `--check` and `--print-config`.

These commands resolve the table [from_env], but lack the daemon's environment. A command in a shell
lacks what the systemd unit sets. The check of `systemctl reload` has the unit's present variables,
but the daemon that will reload still has those of its start.
"""

import glob
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from pathlib import Path

from serfd.base.errors import ConfigError
from serfd.base.user_files import why_unreadable
from serfd.config.files import as_written
from serfd.config.instance_fields import texts_in
from serfd.config.outside import FROM_ENV
from serfd.daemon.failed_check import daemon_pid
from serfd.daemon.packaged_unit import stands_in_for_unit

SYSTEMCTL_TIMEOUT = 10.0
"""Seconds to wait for one of systemd's programs."""

_SHOW = ("systemctl", "show", "serfd.service", "--property=Environment,EnvironmentFiles")
_QUOTED = r"""'([^']*)'|"((?:\\.|[^"\\])*)\""""
_ASSIGNMENT = (
    r"(?ams)^[ \t]*(?P<name>\w+)[ \t]*=[ \t]*"
    rf"(?P<quoted>(?:(?:{_QUOTED})[ \t]*)*)(?P<bare>(?:[ \t]*(?:\\.|[^\s\\]))*)"
)
"""Matches an assignment in an `EnvironmentFile=`. Quotes count only before any other character,
and only ASCII has white space."""
_CONTROLS = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


def variables_for(files: Sequence[str]) -> Callable[[str], str | None]:
    """Return a function that finds a variable as the daemon that reads `files` would.

    Only a variable that is asked for causes any work. The function raises ConfigError if the unit
    cannot tell.
    """
    of_unit = cache(variables_of_unit)

    def variable(name: str) -> str | None:
        # There is a pid only in the check of `systemctl reload`: that of the running daemon.
        pid = daemon_pid()
        if pid is not None:
            return variables_of_process(pid).get(name)
        # A command in a shell that reads the unit's configuration falls back on its variables.
        if name not in os.environ and stands_in_for_unit(files):
            return of_unit().get(name)
        return os.environ.get(name)

    return variable


def name_changed_variables(files: Sequence[str]) -> None:
    """In the check of `systemctl reload`, name on stderr the variables that need a restart."""
    pid = daemon_pid()
    if pid is None:
        return
    of_daemon = variables_of_process(pid)
    named = {text.removesuffix("?") for text in texts_in(as_written(files).merged.get(FROM_ENV))}
    # A variable that only the daemon has may be from a script that starts it.
    for name, value in os.environ.items():
        if name in named and value != of_daemon.get(name, ""):
            print(f"serfd: the variable {name} has changed: needs a restart", file=sys.stderr)


def ask_systemd(*command: str) -> str:
    """Return the output of one of systemd's programs. Raises ConfigError."""
    try:
        ended = subprocess.run(command, capture_output=True, timeout=SYSTEMCTL_TIMEOUT, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        raise ConfigError(f"cannot ask systemd for the unit's settings: {error}") from None
    return os.fsdecode(ended.stdout)


def variables_of_process(pid: int) -> dict[str, str]:
    """Return the variables with which a process has started; this one's if that is private."""
    try:
        content = Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return dict(os.environ)
    return dict(re.findall(r"([^\0=]+)=([^\0]*)", os.fsdecode(content)))


def variables_of_unit() -> dict[str, str]:
    """Return what `Environment=` and `EnvironmentFile=` will give the unit at its next start."""
    shown = ask_systemd(*_SHOW)
    variables = {}
    for line in re.findall(r"(?m)^Environment=(.*)", shown):
        for quoted, bare in re.findall(r'"((?:\\.|[^"\\])*)"|([^ ]+)', line):
            assignment = bare or re.sub(r"\\(.)", _unescaped, quoted)
            name, _, value = assignment.partition("=")
            variables[name] = value
    for pattern in re.findall(r"(?m)^EnvironmentFiles=(.*) \(", shown):
        for path in sorted(glob.glob(pattern)):
            variables.update(_assignments(path))
    return variables


def _unescaped(escape: re.Match[str]) -> str:
    return _CONTROLS.get(escape[1], escape[1])


def _assignments(path: str) -> Iterator[tuple[str, str]]:
    """Yield the names and values in an `EnvironmentFile=` (systemd.exec(5)). Raises ConfigError."""
    try:
        text = os.fsdecode(Path(path).read_bytes())
    except OSError as error:
        raise ConfigError(f"cannot read the unit's {path}: {why_unreadable(error)}") from None
    for found in re.finditer(_ASSIGNMENT, text):
        value = ""
        # A backslash at the end of a line continues that line.
        for in_single, in_double in re.findall(_QUOTED, found["quoted"], re.DOTALL):
            value += in_single + re.sub(r'\\(?:\n|(["\\`$]))', r"\1", in_double)
        value += re.sub(r"\\(?:\n|(.))", r"\1", found["bare"])
        yield found["name"], value
