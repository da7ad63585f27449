"""A real launcher as root, and the daemon's user at the other end of its socket."""

import json
import os
import pwd
import socket
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from serfd.daemon.install_units import safe_launcher
from serfd.system.handlers.script_event import ScriptEvent
from serfd.system.run_as import requests
from tests.end_to_end.processes import LIMIT, until
from tests.programs import unavailable

DAEMON = pwd.getpwnam("daemon")
OTHER = pwd.getpwnam("bin")
"""Two users that every Linux has."""
KEY = 'encrypt_key = "AAECAwQFBgcICQoLDA0ODw=="\n'
EVENT = ScriptEvent("user", "a", 7, b"v1")


class Ended(NamedTuple):
    status: int | None
    why: str
    stdout: str


class Run:
    """One connection, with its launcher."""

    def __init__(self, launcher, link, output):
        self.launcher = launcher
        self.link = link
        self.output = output

    def line(self):
        """Wait for the program's next line."""
        return self.output.readline().strip()

    def end(self):
        with self.link.makefile("r") as replies:
            status, _, why = replies.readline().strip().partition(" ")
        self.launcher.wait(LIMIT)
        return Ended(int(status) if status else None, why, self.output.read())


class Border:
    """`folder` is root's. `state` in it is the daemon's, and `etc` has the configuration."""

    def __init__(self, folder, launcher, stack):
        self.folder = folder
        self.launcher = launcher
        self._stack = stack
        self._log = folder / "log"
        self.etc = folder / "etc"
        self.etc.mkdir(mode=0o755)
        self.state = folder / "state"
        self.state.mkdir(mode=0o755)
        os.chown(self.state, DAEMON.pw_uid, DAEMON.pw_gid)
        self.write("etc/serfd.toml", KEY)

    def write(self, name, text, mode=0o644):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)
        return path

    def configure(self, text):
        return self.write("etc/site.toml", text)

    def script(self, line, event=EVENT, *, user="root", more="", on=""):
        """Write the table `a` with one handler, and return the request for it."""
        handler = json.dumps(f"{on or event.kind}={line}")
        self.configure(
            f'[plugins.a]\nplugin = "script"\nrun_as = "{user}"\nhandlers = [{handler}]\n{more}'
        )
        return for_script(line, event, user=user)

    def job(self, words, *, more="", **values):
        """Write the job `j`, and return the request for it."""
        self.configure(
            f'[plugins.runner.jobs.j]\nrun_as = "root"\ncommand = {json.dumps(words)}\n{more}'
        )
        return requests.for_job("runner", "root", "j", words, values)

    def connect(self, user=DAEMON):
        """Start a launcher; return its run, and the end of the pipe that a request lends."""
        with acting_as(user):
            link, theirs = socket.socketpair()
            reading, writing = os.pipe()
        link.settimeout(LIMIT)
        arguments = [DAEMON.pw_name, self.folder / "lock", self.etc]
        with theirs, self._log.open("ab") as log:
            launcher = subprocess.Popen([*self.launcher, *arguments], stdin=theirs, stderr=log)
        self._stack.enter_context(launcher)
        self._stack.callback(launcher.kill)
        self._stack.enter_context(link)
        return Run(launcher, link, self._stack.enter_context(open(reading))), writing

    def start(self, request, *, files=None, user=DAEMON):
        run, pipe = self.connect(user)
        content = request if isinstance(request, bytes) else json.dumps(request).encode()
        lent = [pipe, pipe] if files is None else files
        socket.send_fds(run.link, [len(content).to_bytes(4) + content[:1]], lent)
        os.close(pipe)
        run.link.sendall(content[1:])
        return run

    def ask(self, request, **how):
        return self.start(request, **how).end()

    def output(self, request):
        """Return what a program prints, which must succeed."""
        ended = self.ask(request)
        assert (ended.status, ended.why) == (0, "")
        return ended.stdout

    def refusal(self, request, **how):
        """Return why the launcher refuses a request, for which it must start nothing."""
        # A log of its own, since another launcher may yet log the start of a program that runs.
        shared, self._log = self._log, self.folder / "refusal.log"
        ended = self.ask(request, **how)
        own, self._log = self._log, shared
        lines = own.read_text()
        own.unlink()
        with shared.open("a") as log:
            log.write(lines)
        assert (ended.status, ended.stdout) == (126, "")
        assert "started as" not in lines
        assert ended.why
        return ended.why

    def log(self):
        log = self.folder / "log"
        return log.read_text() if log.exists() else ""


def for_script(line, event=EVENT, *, user="root", table="a", tags={}, filters=()):  # noqa: B006
    return requests.for_script(table, user, line, event, filters=filters, node="n1", tags=tags)


def changed(request, **fields):
    return json.loads(request) | fields


def until_gone(pid):
    def is_gone():
        try:
            return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
        except OSError:
            return True

    until(f"process {pid} has ended", is_gone)


@contextmanager
def acting_as(user):
    """The kernel tells the launcher who has made a connection, and with which groups."""
    groups = os.getgroups()
    os.setgroups([])
    os.setegid(user.pw_gid)
    os.seteuid(user.pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(groups)


@pytest.fixture(scope="session")
def launcher():
    if os.geteuid():
        unavailable("needs root: the launcher becomes other users")
    return safe_launcher() or unavailable("needs a Python and a checkout that only root can change")


@pytest.fixture
def border(launcher):
    # Not `tmp_path`, which other users cannot enter.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, ExitStack() as stack:
        stack.callback(os.umask, os.umask(0o022))
        os.chmod(folder, 0o755)
        yield Border(Path(folder), launcher, stack)
