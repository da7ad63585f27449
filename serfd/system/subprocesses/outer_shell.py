"""The *outer shell* is the parent of a script, and leaves its exit status for a later daemon.

The script is to notice that shell as little as possible:

- The shell gets its code in a variable, so `pgrep -f` finds none of the script's words in it.
- The script leads a process group of its own, so what it sends to that group misses the shell.
- A command line has a shell of its own, which is its `$$`. Its `$PPID` is the daemon, as in Serf.

So a run has two groups, and whoever ends it must signal both; see `groups_of`.
"""

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from serfd.system.subprocesses.proc_stat import children_of

PROGRAM = "/bin/sh"
ARGV = ("sh", "-c", 'eval "$_RUN"')
"""A later daemon knows an outer shell by these words, so they must not change."""

# A script that was cut off leaves no status. That is so if SIGKILL has ended it (137), or if serfd
# or the host's shutdown has sent SIGTERM to this shell too, whose trap waits for the script's end.
# The shell's own error output, such as "Killed", is discarded. `1<>` spares a truncation.
_CODE = """\
unset _RUN
trap "exit 143" TERM
exec 3>&2 2>/dev/null
(exec 2>&3 3>&-; {start})
status=$?
[ $status = 137 ] || echo {token} $status 1<>{file}
exit $status
"""

# Without a terminal, dash cannot start a process group, so one of these programs does that. Perl
# comes first, because the leader of a session may not call setpgid(2), as some scripts do. Its
# variable prevents a warning if serfd's locale is not installed.
# `-t` makes it ignore PERL5OPT and PERL5LIB, and `-X` silences the warnings of `-t`.
_GROUP_STARTERS = {
    "/usr/bin/perl": (
        "PERL_SKIP_LOCALE_INIT=1 exec /usr/bin/perl -tX -e "
        "'delete $ENV{PERL_SKIP_LOCALE_INIT}; setpgrp; exec @ARGV; exit 126'"
    ),
    "/usr/bin/setsid": "exec /usr/bin/setsid",
}
_PPID = re.compile(r"\$PPID\b|\$\{PPID\}")


def with_exit_file(token: str, file: str, argv: Sequence[str]) -> Mapping[str, str]:
    """Return the variables with which the shell runs `argv`, and writes the token and status."""
    match argv:
        case ["/bin/sh", "-c", line]:
            start = _start_of_line(line)
        case _:  # a shell runs a file without `#!`, and says if an interpreter is missing
            start = _in_own_group('exec "$0" "$@"', *argv)
    return {"_RUN": _CODE.format(start=start, token=shlex.quote(token), file=shlex.quote(file))}


def groups_of(pid: int) -> list[int]:
    """Return the process groups to signal for a program that serfd has started, in that order.

    An outer shell comes before its script, or it might store the status that the signal causes.
    """
    return [pid, *_scripts_of(pid)]


def script_group_of(pid: int) -> int:
    """Return the process group in which a program works, whether or not it has an outer shell."""
    for script in _scripts_of(pid):
        with suppress(ProcessLookupError):
            return os.getpgid(script)
    return pid


def _start_of_line(line: str) -> str:
    """Return the code that runs a command line, in which `$PPID` is this process."""
    daemon = os.getpid()
    assigned = _in_own_group(f"PPID={daemon}; {line}")
    # bash refuses that assignment, so another variable takes the place of $PPID. It is not
    # exported: a shell that the line starts with quoted code still finds its own parent.
    renamed = _in_own_group(f"_PPID={daemon}; " + _PPID.sub("${_PPID-$PPID}", line))
    return f"if (PPID=0) 2>/dev/null; then {assigned}; else {renamed}; fi"


def _in_own_group(code: str, *arguments: str) -> str:
    """Return the code that replaces a subshell by a shell which leads a new process group."""
    starters = (start for path, start in _GROUP_STARTERS.items() if os.access(path, os.X_OK))
    starter = next(starters, "exec")
    return f"{starter} {shlex.join((PROGRAM, '-c', code, *arguments))}"


def _scripts_of(pid: int) -> list[int]:
    """Return the child of an outer shell, if it has one; nothing for any other process."""
    try:
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[:-1]
    except OSError:
        return []
    is_outer_shell = tuple(map(os.fsdecode, words)) == ARGV
    return children_of(pid) if is_outer_shell else []
