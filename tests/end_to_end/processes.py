"""The real agents of a test: start them, wait for what they see, and show their logs."""

import json
import os
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal

import pytest

from scripts.agent_process import BIN as BIN
from scripts.agent_process import LIMIT as LIMIT
from scripts.agent_process import POLL as POLL
from scripts.agent_process import SERFCTL as SERFCTL
from scripts.agent_process import SERFD as SERFD
from scripts.agent_process import AgentProcess, Kind, command_of, until
from scripts.agent_process import Seen as Seen
from scripts.agent_process import free_port as free_port
from serfd.client.connection import Connection
from serfd.client.errors import ConnectionClosed

LOCAL = "-profile=local"
"""The option for short timeouts. It gossips each message only twice: with more than three members,
one of them may learn of it only in its next push/pull."""
LOG_LINES_SHOWN = 150
HANDLER_OPTIONS = ("event-handler", "drop-in-dir")
HANDLER_SETTINGS = ("event_handlers", "drop_in_dir", "plugin_dirs")
HANDLER_PLUGINS = ("script", "webhook")


def until_is[T](what: str, look: Callable[[], T], expected: T, limit: float = LIMIT) -> None:
    """Wait until `look` returns exactly `expected`."""
    last: list[object] = []

    def is_expected() -> bool:
        last[:] = [look()]
        return last[0] == expected

    try:
        until(f"{what} is {expected!r}", is_expected, limit=limit)
    except AssertionError as error:
        raise AssertionError(f"{error}; it is {last!r}") from None


class Agents:
    """All agents of a test."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.all: list[AgentProcess] = []
        self.state_for: Literal["handlers", "all", "none"] = "handlers"
        """Which daemons get a state directory, and so a snapshot, as they do from systemd.

        A `state_dir` in the configuration overrides it. Serf and `serfd agent` never get one.
        """

    def start(
        self,
        kind: Kind,
        name: str,
        *options: str,
        config: Mapping[str, Any] | None = None,
        env: Mapping[str, str] | None = None,
        host: str = "127.0.0.1",
    ) -> AgentProcess:
        """Start an agent on free ports and wait until it is ready.

        `options` are in Serf's spelling; `config` becomes a JSON or a TOML file.
        """
        agent = self.prepare(kind, name, *options, config=config, env=env)
        self.launch(agent, host)
        return agent

    def launch(self, agent: AgentProcess, host: str = "127.0.0.1") -> None:
        """Start a prepared agent on free ports and wait until it is ready."""
        agent.start(host)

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
        command = command or command_of(kind)
        env = dict(env or {})
        is_wanted = self.state_for == "all" or (
            self.state_for == "handlers" and _has_handlers(options, config or {})
        )
        if is_wanted and command[-1] != "agent":
            env["STATE_DIRECTORY"] = str(folder / f"{name}.state")
        all_options = list(options)
        if config is not None:
            path = folder / f"{name}.{'json' if kind == 'serf' else 'toml'}"
            path.write_text(json.dumps(config) if kind == "serf" else toml(config))
            all_options.append(f"-config-file={path}")
        agent = AgentProcess(kind, name, command, all_options, folder=folder, env=env)
        agent.rpc_auth = (config or {}).get("rpc_auth", "")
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


def _has_handlers(options: Sequence[str], config: Mapping[str, Any]) -> bool:
    """Whether a daemon takes events to a user's hooks, scripts or webhooks."""
    tables = config.get("plugins", {})
    return (
        any(option.lstrip("-").startswith(HANDLER_OPTIONS) for option in options)
        or any(setting in config for setting in HANDLER_SETTINGS)
        or any(table.get("plugin", name) in HANDLER_PLUGINS for name, table in tables.items())
    )


class Records:
    """Everything an agent sends on an event stream, from now on."""

    def __init__(self, agent: AgentProcess, types: str = "*") -> None:
        client = agent.client()
        self.received: list[dict[str, Any]] = []
        client.start("stream", {"Type": types})
        # Serf subscribes a stream only after its reply, but before it reads the next request.
        client.call("members")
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
) -> subprocess.CompletedProcess[str]:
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
