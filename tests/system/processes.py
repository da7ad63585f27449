"""Real agents as child processes: start them, query them, kill them, and read their logs."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypeVar

import pytest

from serfd.client.connection import Connection
from serfd.client.errors import CannotConnect, ConnectionClosed, RpcError
from serfd.ctl.output import address_text

T = TypeVar("T")
Kind = Literal["serf", "serfd"]

LIMIT = 60.0
"""Seconds that any condition may take; a test waits that long only when something is wrong."""
POLL = 0.05
PORTS = range(10_000, 32_000)
"""Below the ports that the system assigns to outgoing connections."""
RESERVATIONS_MAX = 200
"""More than any test uses, and less than the limit of open files."""
LOCAL = "-profile=local"
"""The option for short timeouts. It gossips each message only twice: with more than three members,
one of them may learn of it only in its next push/pull."""
LOG_LINES_SHOWN = 150
BIN = Path(sys.executable).parent
SERFD, SERFCTL = str(BIN / "serfd"), str(BIN / "serfctl")

_choice = random.Random(f"{BIN} {os.environ.get('PYTEST_XDIST_WORKER')}")
_reservations: deque[socket.socket] = deque()


def until(what: str, condition: Callable[[], T | None], *, limit: float = LIMIT) -> T:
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


def until_is(what: str, look: Callable[[], T], expected: T) -> None:
    """Wait until `look` returns exactly `expected`."""
    last: list[object] = []

    def is_expected() -> bool:
        last[:] = [look()]
        return last[0] == expected

    try:
        until(f"{what} is {expected!r}", is_expected)
    except AssertionError as error:
        raise AssertionError(f"{error}; it is {last!r}") from None


def free_port(host: str = "127.0.0.1") -> int:
    """Return a port that was free for TCP and UDP a moment ago."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    while True:
        port = _choice.choice(PORTS)
        with (
            socket.socket(family, socket.SOCK_STREAM) as tcp,
            socket.socket(family, socket.SOCK_DGRAM) as udp,
        ):
            try:
                tcp.bind((host.strip("[]"), port))
                udp.bind((host.strip("[]"), port))
            except OSError:
                continue
        if _reserve(port):
            return port


def _reserve(port: int) -> bool:
    """Keep other test processes from choosing the port, also while its agent is restarted."""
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
    ) -> None:
        self.kind = kind
        self.name = name
        self.bind = ""
        self.rpc_addr = ""
        self.folder = folder
        self._command = command
        self._options = options
        self._env = {**os.environ, **env}
        self._log = folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def process(self) -> "subprocess.Popen[bytes]":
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

    def spawn(self, argv: Sequence[str]) -> None:
        """Run `argv` as the agent's process; its output is the agent's log."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._env,
                cwd=self.folder,
            )  # fmt: skip

    def answers(self) -> bool:
        """Whether the agent answers over RPC. Raises AssertionError if it has exited instead."""
        code = self.process.poll()
        assert code is None, f"{self.name} exited with {code} while starting:\n{self.log()}"
        return bool(self.stats())

    def restart(self, bind: str = "") -> None:
        """Start the agent again after its exit, at its old addresses or at a new one."""
        self.launch(bind or self.bind, self.rpc_addr)
        until(f"{self.name} answers again", self.answers)

    # Queries.

    def client(self, *, timeout: float = LIMIT) -> Connection:
        return Connection(self.rpc_addr, timeout=timeout)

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

    def join(self, other: "AgentProcess") -> int:
        """Return how many nodes answered. Raises RpcError if none did."""
        with self.client() as client:
            return client.join([other.bind])

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kill the process and wait for its end."""
        self.process.kill()
        self.process.wait(LIMIT)

    def exit_code(self) -> int:
        """Wait for the process to exit and return its exit code."""
        try:
            return self.process.wait(LIMIT)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} does not exit:\n{self.log()}") from None


class Agents:
    """All agents of a test."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.all: list[AgentProcess] = []

    def start(
        self,
        kind: Kind,
        name: str,
        *options: str,
        config: Mapping[str, Any] | None = None,
        env: Mapping[str, str] | None = None,
        host: str = "127.0.0.1",
    ) -> AgentProcess:
        """Start an agent on free ports and wait until it answers.

        `options` are in Serf's spelling; `config` becomes a JSON or a TOML file.
        """
        agent = self.prepare(kind, name, *options, config=config, env=env)
        self.launch(agent, host)
        return agent

    def launch(self, agent: AgentProcess, host: str = "127.0.0.1") -> None:
        """Start a prepared agent on free ports and wait until it answers."""
        while True:
            log_end = len(agent.log())
            agent.launch(f"{host}:{free_port(host)}", f"127.0.0.1:{free_port()}")
            try:
                until(f"{agent.name} answers", agent.answers)
                return
            except AssertionError:
                # Another process took the port in the meantime: choose another.
                if "address already in use" not in agent.log()[log_end:].lower():
                    raise

    def prepare(
        self,
        kind: Kind,
        name: str,
        *options: str,
        config: Mapping[str, Any] | None = None,
        env: Mapping[str, str] | None = None,
        command: Sequence[str] = (),
    ) -> AgentProcess:
        """Return an agent that is not started yet."""
        folder = self._folder
        command = command or (["serf", "agent"] if kind == "serf" else [SERFD])
        all_options = list(options)
        if config is not None:
            path = folder / f"{name}.{'json' if kind == 'serf' else 'toml'}"
            path.write_text(json.dumps(config) if kind == "serf" else toml(config))
            all_options.append(f"-config-file={path}")
        agent = AgentProcess(kind, name, command, all_options, folder=folder, env=env or {})
        self.all.append(agent)
        return agent

    def cluster(
        self,
        kinds: Mapping[str, Kind],
        *options: str,
        configs: Mapping[Kind, Mapping[str, Any]] | None = None,
        options_of: Mapping[str, Sequence[str]] | None = None,
    ) -> dict[str, AgentProcess]:
        """Start agents and join them through the first one; return them by name.

        `options_of` are more options for the agents it names.
        """
        started: dict[str, AgentProcess] = {}
        for name, kind in kinds.items():
            more = (options_of or {}).get(name, ())
            config = (configs or {}).get(kind)
            started[name] = self.start(kind, name, *options, *more, config=config)
        first, *others = started.values()
        for agent in others:
            agent.join(first)
        all_see_exactly(started.values(), dict.fromkeys(started, "alive"))
        return started

    def end(self) -> None:
        """Kill all running agents and print their logs, which pytest shows on a failure."""
        for agent in self.all:
            if agent.is_running:
                agent.kill()
        for agent in self.all:
            lines = agent.log().splitlines()
            print(f"--- {agent.kind} {agent.name}, the last of {len(lines)} lines:")
            print("\n".join(lines[-LOG_LINES_SHOWN:]))


class Records:
    """Everything an agent sends on an event stream, from now on."""

    def __init__(self, agent: AgentProcess, types: str = "*") -> None:
        client = agent.client()
        self.received: list[dict[str, Any]] = []
        client.start("stream", {"Type": types})
        # The thread ends when the agent does.
        threading.Thread(target=self._read, args=(client,), daemon=True).start()

    def _read(self, client: Connection) -> None:
        with client, suppress(ConnectionClosed):
            for _, record in client.records():
                self.received.append(record)

    def wait(self, what: str, matches: Callable[[dict[str, Any]], bool]) -> dict[str, Any]:
        """Wait for a record that matches, and return the first one."""
        return until(what, lambda: next(filter(matches, self.received), None))


def all_see_exactly(agents: Iterable[AgentProcess], statuses: Mapping[str, str]) -> None:
    """Wait until each agent sees exactly these members with these statuses."""
    for agent in agents:
        until_is(f"members as {agent.name} sees them", agent.statuses, dict(statuses))


def all_see(agents: Iterable[AgentProcess], **statuses: str) -> None:
    """Wait until each agent sees these members with these statuses, other members aside."""

    def named(agent: AgentProcess) -> dict[str, str]:
        return {name: status for name, status in agent.statuses().items() if name in statuses}

    for agent in agents:
        until_is(f"members as {agent.name} sees them", partial(named, agent), statuses)


def all_see_tags(agents: Iterable[AgentProcess], name: str, tags: Mapping[str, str]) -> None:
    """Wait until each agent sees exactly these tags of the member `name`."""
    for agent in agents:
        until_is(f"tags of {name} as {agent.name} sees them", partial(agent.tags_of, name), tags)


def toml(table: Mapping[str, Any], section: str = "") -> str:
    """Return a table as TOML; strings, numbers and lists are written as in JSON."""
    lines = [f"[{section}]"] if section else []
    tables = {k: v for k, v in table.items() if isinstance(v, Mapping)}
    lines += [f"{k} = {json.dumps(v)}" for k, v in table.items() if k not in tables]
    text = "\n".join(lines) + "\n"
    for key, value in tables.items():
        text += toml(value, f"{section}.{key}" if section else key)
    return text


def run(
    *argv: str, env: Mapping[str, str] | None = None, cwd: Path | None = None
) -> "subprocess.CompletedProcess[str]":
    """Run a program to its end, with its output as strings."""
    return subprocess.run(
        argv, capture_output=True, text=True, timeout=LIMIT, env={**os.environ, **(env or {})},
        cwd=cwd, stdin=subprocess.DEVNULL,
    )  # fmt: skip


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    """Starts agents; all are killed after the test, and their logs are shown if it failed."""
    running = Agents(tmp_path)
    yield running
    running.end()
