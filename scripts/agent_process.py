"""Real agents as child processes, for the system tests, the benchmarks and the demo.

It needs none of the development tools, since `make demo` runs without them.
"""

import atexit
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from serfd.client.connection import Connection
from serfd.client.errors import CannotConnect, RpcError
from serfd.ctl.output import address_text

Kind = Literal["serf", "serfd"]

LIMIT = 60.0
"""Seconds that any condition may take; it takes that long only when something is wrong."""
POLL = 0.05
PORTS = range(10_000, 32_000)
"""Below the ports that the system assigns to outgoing connections."""
RESERVATIONS_MAX = 200
"""More than any test uses at a time, and less than the limit of open files."""
BIN = Path(sys.executable).parent
SERFD, SERFCTL = str(BIN / "serfd"), str(BIN / "serfctl")

_choice = random.Random(f"{BIN} {os.environ.get('PYTEST_XDIST_WORKER')}")
_reservations: deque[socket.socket] = deque()


def until[T](what: str, condition: Callable[[], T | None], *, limit: float = LIMIT) -> T:
    """Call `condition` repeatedly until it returns something true, and return that.

    An agent that does not answer yet counts as false. Raises AssertionError with the last result.
    """
    deadline = time.monotonic() + limit
    while True:
        last: object
        try:
            last = condition()
            if last:
                return last
        except (RpcError, CannotConnect) as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"not true after {limit:g} s: {what}; last: {last!r}")
        # There is nothing to wait on between two looks at another process.
        time.sleep(POLL)


def free_port(host: str = "127.0.0.1") -> int:
    """Return a port that was free for TCP and UDP a moment ago."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    while True:
        # Reserved first: trying a port that another process has chosen could make its agent fail.
        if not _reserve(port := _choice.choice(PORTS)):
            continue
        with (
            socket.socket(family, socket.SOCK_STREAM) as tcp,
            socket.socket(family, socket.SOCK_DGRAM) as udp,
        ):
            try:
                tcp.bind((host.strip("[]"), port))
                udp.bind((host.strip("[]"), port))
            except OSError:
                continue
        return port


def _reserve(port: int) -> bool:
    """Keep other processes from choosing the port, also while its agent is restarted."""
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        reservation.bind(f"\0serfd-test-port-{port}")
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    if len(_reservations) > RESERVATIONS_MAX:
        _reservations.popleft().close()
    return True


def command_of(kind: Kind, programs: Path = BIN) -> list[str]:
    """Return the command that runs an agent; `programs` is the folder of serfd."""
    return ["serf", "agent"] if kind == "serf" else [str(programs / "serfd")]


@atexit.register
def _release_ports() -> None:
    while _reservations:
        _reservations.pop().close()


class Seen(NamedTuple):
    """A member as an agent sees it."""

    status: str
    address: str
    tags: Mapping[str, str]


class AgentProcess:
    """A Serf or serfd agent, and how to start it again."""

    def __init__(
        self,
        kind: Kind,
        name: str,
        command: Sequence[str],
        options: Sequence[str],
        *,
        folder: Path,
        env: Mapping[str, str],
        keeps_log: bool = True,
        own_group: bool = False,
    ) -> None:
        """Prepare the agent; `launch` starts it.

        Args:
            kind: which program it is.
            name: its node's name.
            command: the program, perhaps behind one that sets up its surroundings.
            options: besides its name and addresses, in Serf's spelling.
            folder: its working directory, where its log is kept.
            env: variables in addition to those of this process.
            keeps_log: False discards its output.
            own_group: give it a process group, so that `kill` ends its scripts too.
        """
        self.kind = kind
        self.name = name
        self.bind = ""
        self.rpc_addr = ""
        self.rpc_auth = ""
        """The token with which `client` authenticates."""
        self.folder = folder
        self._command = command
        self._options = options
        self._env = {**os.environ, **env}
        self._log = folder / f"{name}.log" if keeps_log else Path(os.devnull)
        self._own_group = own_group
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def process(self) -> subprocess.Popen[bytes]:
        assert self._process is not None, f"{self.name} was never started"
        return self._process

    @property
    def port(self) -> int:
        return int(self.bind.rpartition(":")[2])

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def log(self) -> str:
        """Return everything the agent wrote to stdout and stderr since its first start."""
        return self._log.read_text(errors="replace") if self._log.exists() else ""

    def wait_for_log(self, text: str) -> None:
        until(f"{self.name} logs {text!r}", lambda: text in self.log())

    def launch(self, bind: str, rpc_addr: str) -> None:
        """Start the process; it may take a while until the agent answers."""
        assert not self.is_running
        self.bind, self.rpc_addr = bind, rpc_addr
        argv = [
            *self._command, f"-node={self.name}", f"-bind={bind}", f"-rpc-addr={rpc_addr}",
            *self._options,
        ]  # fmt: skip
        self.spawn(argv)

    def start(self, host: str = "127.0.0.1") -> None:
        """Launch the agent on free ports and wait until it is ready."""
        while True:
            log_end = len(self.log())
            self.launch(f"{host}:{free_port(host)}", f"127.0.0.1:{free_port()}")
            try:
                self.wait_until_ready()
                return
            except AssertionError:
                # Another process took the port in the meantime: choose another.
                if "address already in use" not in self.log()[log_end:].lower():
                    raise

    def spawn(self, argv: Sequence[str]) -> None:
        """Run `argv` as the agent's process; its output is the agent's log."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._env,
                cwd=self.folder, start_new_session=self._own_group,
            )  # fmt: skip

    def wait_until_ready(self) -> None:
        """Wait until the agent answers over RPC and the `start` of each plugin has ended.

        Its plugins' ports are open then. Raises AssertionError if the agent exits instead.
        """

        def is_ready() -> bool:
            code = self.process.poll()
            assert code is None, f"{self.name} exited with {code} while starting:\n{self.log()}"
            # RPC is served during the first join already, and the plugins start after that.
            summaries = self.stats().get("plugins", {}).values()
            return not any(summary.startswith(("loaded", "starting")) for summary in summaries)

        until(f"{self.name} is ready", is_ready)

    def restart(self, bind: str = "") -> None:
        """Start the agent again after its exit, at its old addresses or at a new one."""
        self.launch(bind or self.bind, self.rpc_addr)
        self.wait_until_ready()

    # Queries.

    def client(self, *, timeout: float = LIMIT) -> Connection:
        return Connection(self.rpc_addr, self.rpc_auth, timeout=timeout)

    def members(self) -> dict[str, Seen]:
        with self.client() as client:
            return {
                member["Name"]: Seen(
                    member["Status"], address_text(member), dict(member["Tags"] or {})
                )
                for member in client.members()
            }

    def statuses(self) -> dict[str, str]:
        return {name: member.status for name, member in self.members().items()}

    def tags_of(self, name: str) -> dict[str, str]:
        """Return the tags of a member as this agent sees them."""
        return dict(self.members()[name].tags)

    def stats(self) -> dict[str, dict[str, str]]:
        with self.client() as client:
            return client.stats()

    def rss(self) -> int:
        """Return the agent's resident memory in bytes."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"{self.name} has no memory: it has exited")

    # Actions.

    def join(self, other: AgentProcess) -> int:
        """Return how many nodes answered. Raises RpcError if none did."""
        with self.client() as client:
            return client.join([other.bind])

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the process and wait for its end."""
        if self._own_group and self.is_running:
            os.killpg(self.pid, signal.SIGKILL)
        self.process.kill()
        self.process.wait(LIMIT)

    def exit_code(self) -> int:
        """Wait for the process to exit and return its exit code."""
        try:
            return self.process.wait(LIMIT)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} does not exit:\n{self.log()}") from None
