"""Debian machines with a real systemd, to test serfd as the service that users install."""

import errno
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.end_to_end.processes import LIMIT, until

BOOT = Path(__file__).with_name("boot.sh")
SOURCE = Path(__file__).parents[2]
PYTHON = Path(sys.base_prefix).resolve()
"""The prefix of the Python that the machines get, since Debian's own is too old for serfd."""
PROGRAMS = ("ip", "pkaction", "serf", "systemd-nspawn")
"""What tests on these machines need."""
OWN_NAMESPACES = (
    # The machines end with the process that booted them, even if it is killed.
    "setpriv", "--pdeathsig", "KILL",
    "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
)  # fmt: skip
SHELL = (
    "env", "-i", "LANG=C.UTF-8", "HOME=/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin",
)  # fmt: skip
GROUP = f"serfd-test-{os.getpid()}"
"""How the names of the machines' control groups start."""
PROCESSES = "cgroup.procs"
"""The file that lists the processes of a control group."""
CONTROL_GROUPS = ("/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd")
"""Where the root of a hierarchy may be: with version 2 the first, else the others."""
FOR_AN_ENGINE = ("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1", "SYSTEMD_NSPAWN_API_VFS_WRITABLE=network")
"""Docker needs control groups that it may change, and switches on IP forwarding."""
ENGINE_CALLS = "--system-call-filter=bpf @keyring"
BOOT_LIMIT = 900.0
"""Seconds for an installation with pip, and a boot."""
LOG_LINES_SHOWN = 60
_UNPLUG = """python3 -c '
import fcntl, socket, struct, time
SIOCSIFFLAGS, any_socket, before = 0x8914, socket.socket(), time.monotonic()
fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16s24x", b"eth0"))
print(before, time.monotonic())'"""
"""Takes the link down, and prints a `Cut`. Starting ip(8) would take longer than a request."""


class Cut(NamedTuple):
    """Two values of `time.monotonic()` between which a machine's link has fallen silent.

    The link works on while the kernel waits for a lock that all network namespaces share.
    """

    earliest: float
    latest: float


class CannotBoot(Exception):
    """The machines did not start; the message is what they printed."""


class Machine:
    """A running machine. Scripts run in it as root, with `sh -e`, and fail after LIMIT seconds."""

    def __init__(self, name: str, address: str, groups: str, view: Path) -> None:
        """`groups` is how the names of its control groups start; `view` is boot.sh's DIRECTORY."""
        self.name = name
        self.address = address
        self._off = Path(f"{view}-{name}.off")
        group = f"{groups}-{name}"
        self._groups = [Path(top, group) for top in CONTROL_GROUPS if Path(top, PROCESSES).exists()]

    def run(self, script: str, *, limit: float = LIMIT) -> str:
        """Run a shell script and return what it printed. If it fails, the test fails."""
        ended = self._run(script, limit=limit)
        if ended.returncode:
            log = self._run(f"journalctl --no-pager --lines {LOG_LINES_SHOWN}").stdout
            raise AssertionError(
                f"exit status {ended.returncode} on {self.name}: {script}\n{ended.stdout}\n{log}"
            )
        return ended.stdout

    def prefix(self) -> list[str]:
        """Return the beginning of a command that runs on the machine, until its next boot."""
        return ["nsenter", "--target", self._process_1() or "none", "--all", *SHELL]

    def fails(self, script: str, *, limit: float = LIMIT) -> str:
        """Run a shell script that must fail, and return what it printed."""
        ended = self._run(script, limit=limit)
        assert ended.returncode, f"exit status 0 on {self.name}: {script}\n{ended.stdout}"
        return ended.stdout

    def until(self, script: str) -> None:
        """Run a shell script again and again until it succeeds."""
        self.run(f"until {script}; do sleep 0.2; done")

    def write(self, path: str, text: str) -> None:
        """Write a file. An existing one keeps its owner and permissions."""
        written = self._run(f"mkdir -p $(dirname {path}); cat > {path}", text)
        assert written.returncode == 0, written.stdout

    def configure(self, settings: str, *, unit: str = "") -> None:
        """Write the settings, grant what they need, and add `unit` as `systemctl edit` does."""
        self.write("/etc/serfd/serfd.toml", f'bind = "{self.address}"\n{settings}')
        self.write("/etc/systemd/system/serfd.service.d/override.conf", unit)
        self.run("systemctl daemon-reload")
        self._run("serfctl permissions -install")  # some settings are invalid on purpose

    def log(self) -> str:
        """Return what serfd has logged since its last start, and systemd about it."""
        return self.run(
            "journalctl --sync; "
            "journalctl --output cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID serfd)"
            " + INVOCATION_ID=$(systemctl show -P InvocationID serfd)"
        )

    def reboot(self) -> None:
        """Reboot the machine, and wait until it is up again."""
        before = self._process_1()
        self._run("systemctl reboot")  # which may be cut off by the reboot
        until(f"{self.name} is up again", lambda: self._process_1() != before and self.is_up())

    def cut_power(self) -> Cut:
        """Silence the link, then kill all processes, so that no FIN or RST gets out.

        Unlike a real power cut, this loses no write that has not reached the disk.
        """
        self._off.touch()
        process_1 = int(self._process_1())
        cut = Cut(*map(float, self.run(_UNPLUG).split()))
        os.kill(process_1, signal.SIGKILL)
        until(f"{self.name} is off", self._off.read_text)
        return cut

    def shut_down(self) -> None:
        """Let systemd stop all units and switch the machine off."""
        self._off.touch()
        self._run("systemctl poweroff")  # which may be cut off by the shutdown
        until(f"{self.name} is off", self._off.read_text)

    def power_on(self) -> None:
        """Boot the machine after `cut_power` or `shut_down`, and wait until it is up."""
        self._off.unlink()
        until(f"{self.name} is up again", self.is_up, limit=BOOT_LIMIT)

    def is_up(self) -> bool:
        """Return whether systemd has started everything."""
        started = "systemctl is-system-running"
        return self._process_1() != "" and self._run(started).returncode == 0

    def remove_groups(self) -> bool:
        """Remove its control groups. Return whether that was possible: no process may be left."""
        try:
            for top in self._groups:
                for path, _, _ in os.walk(top, topdown=False):
                    os.rmdir(path)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return False
        return True

    def _run(
        self, script: str, text: str = "", *, limit: float = LIMIT
    ) -> subprocess.CompletedProcess[str]:
        """Run a shell script with this input; while the machine is not running, it fails."""
        return subprocess.run(
            [*self.prefix(), "timeout", f"{limit:g}", "sh", "-ec", script],
            input=text, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip

    def _process_1(self) -> str:
        """Return the process ID that systemd has outside of it; empty if it does not run."""
        found = (path for top in self._groups for path in top.glob(f"**/init.scope/{PROCESSES}"))
        try:
            return next(filter(None, (path.read_text().partition("\n")[0] for path in found)), "")
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENODEV):
                raise
            return self._process_1()  # A unit has ended during the search.


def fresh_debian() -> Path:
    """Return the root of a minimal Debian 12, which scripts/test-deb uses too."""
    root = SOURCE / "build/roots/bookworm"
    if not root.exists():
        part, packages = root.with_suffix(".part"), "--include=systemd,systemd-sysv,dbus,python3"
        part.parent.mkdir(parents=True, exist_ok=True)
        # An interrupted run leaves files behind, and may leave /proc mounted among them.
        subprocess.run(["rm", "-rf", "--one-file-system", part], check=True)
        subprocess.run(["debootstrap", "--variant=minbase", packages, root.name, part], check=True)
        part.rename(root)
    return root


@contextmanager
def booted(
    directory: Path,
    install: str,
    *,
    root: Path = Path("/"),
    with_engine: bool = False,
    count: int = 3,
) -> Iterator[list[Machine]]:
    """Boot `count` machines from `root`, after running `install` for all. Raises CannotBoot."""
    names = ("one", "two", "three", "four")[:count]
    variables, options = (FOR_AN_ENGINE, [ENGINE_CALLS]) if with_engine else ((), [])
    groups = f"{GROUP}-{directory.name}"  # other machines of this process may still be running
    console = directory / "console.log"
    view = directory / "machines"
    view.mkdir()
    with console.open("wb") as output:
        boot = subprocess.Popen(
            [*OWN_NAMESPACES, "env", *variables, "bash", BOOT,
             view, SOURCE, PYTHON, install, groups, root, " ".join(names), *options],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output,
        )  # fmt: skip
    machines = [Machine(name, f"10.9.0.{n}", groups, view) for n, name in enumerate(names, 1)]
    try:
        until(
            "all machines are up",
            lambda: boot.poll() is not None or all(each.is_up() for each in machines),
            limit=BOOT_LIMIT,
        )
        if boot.poll() is not None:
            raise CannotBoot(console.read_text(errors="replace"))
        yield machines
    finally:
        boot.kill()
        boot.wait()
        until("all machines have ended", lambda: all(each.remove_groups() for each in machines))
