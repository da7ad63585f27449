"""Tells the Debian package whether the new serfd can take over from the running one.

    python3 -m serfd.daemon.upgrade_check PID

The exit status is 0 if it can. Otherwise this prints why, and the daemon PID lists that as a
problem.

A check in root's shell would not do. The unit may have other arguments, variables or credentials
than the manual's, and plugins must not read the daemon's files as root in an unattended upgrade.
So this program starts itself again as the daemon's user and with its view of the files, and then
runs `serfd --check` with the daemon's arguments and variables. An operator may have prepared the
upgrade with further variables in the unit, so the check gets those too.
"""

import base64
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from serfd.base.errors import EXIT_DROP_INS, ConfigError
from serfd.daemon import failed_check
from serfd.daemon.packaged_unit import CONFIG_DIR, has_systemd
from serfd.daemon.unit_variables import variables_of_process, variables_of_unit

CHECK_TIME_MAX = 300.0
"""Seconds after which a check counts as failed, so that no plugin can hold up the upgrade."""

_AS_DAEMON = "as-daemon"
_PROGRAMS = ("serfd", "serf", "serfd.daemon")
_ANY_KEY = base64.b64encode(bytes(32)).decode()
_NAMESPACES = {"mnt": "--mount", "net": "--net"}
"""The options of nsenter(1), by the names in /proc."""


def main(pid: int, *, is_daemons_user: bool) -> int:
    """Check the configuration of the daemon `pid`; return the exit status."""
    if is_daemons_user:
        return _check(pid, variables_of_process(pid) | json.load(sys.stdin))
    next_variables = _next_variables()
    program = [sys.executable, "-I", "-m", __spec__.name, str(pid), _AS_DAEMON]
    # The daemon's user gets neither root's terminal nor root's variables.
    ended = subprocess.run(
        [*_entering(pid), *_dropping_privileges(pid), *program],
        input=json.dumps(next_variables).encode(),
        capture_output=True,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
        start_new_session=True,
        check=False,
    )
    sys.stderr.buffer.write(ended.stderr)
    return ended.returncode


def _next_variables() -> dict[str, str]:
    """Return the unit's variables for the next start, which only root may be able to read."""
    try:
        return variables_of_unit() if has_systemd() else {}
    except ConfigError as error:
        print(f"serfd: {error}; checking with the daemon's variables", file=sys.stderr)
        return {}


def _entering(pid: int) -> list[str]:
    """Return the beginning of a command that runs in a process's namespaces and directory."""
    # In a container, neither systemd nor this program may be allowed to change namespaces.
    options = [
        option
        for name, option in _NAMESPACES.items()
        if os.readlink(f"/proc/{pid}/ns/{name}") != os.readlink(f"/proc/self/ns/{name}")
    ]
    return ["nsenter", f"--target={pid}", "--wd", *options]


def _dropping_privileges(pid: int) -> list[str]:
    """Return the beginning of a command that has a process's user, groups and capabilities."""
    status = {}
    for line in Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines():
        key, _, value = line.partition(":")
        status[key] = value.split()
    command = [
        "setpriv",
        "--no-new-privs",
        "--reuid",
        status["Uid"][0],
        "--regid",
        status["Gid"][0],
    ]
    command += ["--groups", ",".join(status["Groups"])] if status["Groups"] else ["--clear-groups"]
    mask = int(status["CapAmb"][0], 16)
    capabilities = ",".join(f"+cap_{bit}" for bit in range(mask.bit_length()) if mask >> bit & 1)
    if capabilities:
        command += ["--inh-caps", capabilities, "--ambient-caps", capabilities]
    return command


def _check(pid: int, variables: dict[str, str]) -> int:
    words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).rstrip("\0").split("\0")
    why = _why_refused([f"{sys.prefix}/bin/serfd", *check_arguments(words)], variables)
    if not why:
        return 0
    os.environ["MAINPID"] = str(pid)
    os.environ["RUNTIME_DIRECTORY"] = variables.get("RUNTIME_DIRECTORY", "")
    # 0.18.0 shows this as a failed reload, whose remedy is another reload.
    failed_check.refuse_upgrade(f"{why} (the package has not restarted serfd; do so after the fix)")
    return 1


def check_arguments(command_line: Sequence[str]) -> list[str]:
    """Return the arguments that check the settings of a daemon with this command line."""
    names = [os.path.basename(word) for word in command_line]
    # If the daemon could not change its command line, that begins with Python and its options.
    candidates = names if names[0].startswith("python") else names[:1]
    program = next((place for place, name in enumerate(candidates) if name in _PROGRAMS), None)
    if program is None:  # the unit's main process is a wrapper
        return ["--check", "--config-dir", CONFIG_DIR]
    arguments = []
    for place in range(program + 1, len(command_line)):
        word = command_line[place]
        # `process_title` has hidden the key. For a check, one key is as good as another.
        if word.lstrip("-") == "encrypt=*":
            word = f"--encrypt={_ANY_KEY}"
        elif word == "*" and command_line[place - 1].lstrip("-") == "encrypt":
            word = _ANY_KEY
        arguments.append(word)
    # `serfd agent` ignores all that follows a stray argument.
    arguments.insert(1 if arguments[:1] == ["agent"] else 0, "--check")
    return arguments


def _why_refused(command: Sequence[str], variables: dict[str, str]) -> str:
    """Run a check and show its errors; return the cause if it has failed, and otherwise ""."""
    try:
        ended = subprocess.run(
            command, capture_output=True, env=variables, timeout=CHECK_TIME_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        why = f"serfd --check has not ended within {CHECK_TIME_MAX:g} s"
        print(why, file=sys.stderr)
        return why
    if not ended.returncode:
        return ""
    lines = ended.stderr.decode(errors="replace").splitlines()
    lines = lines or [f"serfd --check has ended with the status {ended.returncode}"]
    print(*lines, sep="\n", file=sys.stderr)
    verdict = lines[-1].removeprefix("serfd: ")
    # This verdict has only the names of the files. The line before it has a reason.
    return " ".join([verdict, *lines[-2:-1]]) if ended.returncode == EXIT_DROP_INS else verdict


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), is_daemons_user=sys.argv[2:] == [_AS_DAEMON]))
