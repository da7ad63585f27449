"""A live cluster moves from Serf to serfd and back, as in docs/operate/migrating-from-serf.md."""

import base64
import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.processes import (
    BIN,
    LIMIT,
    SERFD,
    AgentProcess,
    Agents,
    all_see_exactly,
    all_see_tags,
    free_port,
    until_is,
)

pytestmark = pytest.mark.interop

PAGE = (Path(__file__).parents[2] / "docs/operate/migrating-from-serf.md").read_text(
    encoding="utf-8"
)
DIRECTORY = "/etc/serf"
KEYS = [base64.b64encode(bytes([byte]) * 16).decode() for byte in (1, 2)]
HANDLER = """\
#!/bin/sh
printf '%s %s %s\\n' "$SERF_SELF_NAME" "$SERF_USER_EVENT" "$(cat)" >> events
"""


def blocks(section: str, kind: str) -> list[str]:
    """Return the code blocks of one kind in a section of the page."""
    body = PAGE.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    return re.findall(rf"^```{kind}\n(.*?)^```$", body, re.MULTILINE | re.DOTALL)


[DIFF] = blocks("Move a member", "diff")
BEFORE, AFTER = (line.partition("ExecStart=")[2] for line in DIFF.splitlines())
ROLE_WARNING = "[WARN] agent: Deprecation warning: 'role' has been replaced with 'tags'\n"
[CHECK] = blocks("Before the first member", "console")
LOOK = blocks("Move a member", "sh")[1].splitlines()


class Unit(AgentProcess):
    """A machine with a systemd unit, of which only the line after `ExecStart=` matters."""

    def __init__(self, folder: Path, config: dict[str, Any]) -> None:
        self.directory = folder / "etc"
        self.directory.mkdir(parents=True)
        super().__init__("serf", config["node_name"], (), (), folder=folder, env={})
        self.bind, self.rpc_addr = config["bind"], config["rpc_addr"]
        (self.directory / "serf.json").write_text(json.dumps(config))

    def command(self, line: str) -> list[str]:
        """Split a command line of the page, with this machine's directories."""
        program, *words = shlex.split(line.replace(DIRECTORY, str(self.directory)))
        return [{"/usr/bin/serfd": SERFD}.get(program, program), *words]

    def start(self, line: str) -> None:
        """Run the unit's command line, wait for an answer, and check which program it is."""
        self.spawn(self.command(line))
        self.wait_until_ready()
        kind = "python" if line == AFTER else "go"
        assert self.stats()["runtime"]["version"].startswith(kind)

    def type(self, line: str, *, warned: str = "") -> str:
        """Run a command line on this machine and return its output.

        `warned` is the expected stderr, without timestamps.
        """
        env = {
            **os.environ,
            "PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}",
            "SERF_RPC_ADDR": self.rpc_addr,
        }
        done = subprocess.run(
            self.command(line), env=env, cwd=self.folder, timeout=LIMIT, capture_output=True,
            text=True,
        )  # fmt: skip
        warnings = re.sub(r"^[0-9/]+ [0-9:]+ ", "", done.stderr, flags=re.MULTILINE)
        assert (done.returncode, warnings) == (0, warned), line
        return done.stdout

    def events(self) -> list[str]:
        """Return the events that the script received, in order."""
        path = self.folder / "events"
        return path.read_text().splitlines() if path.exists() else []


class Cluster:
    """Three machines, and what must be true after each change to one of them."""

    def __init__(self, units: Sequence[Unit], tags: dict[str, dict[str, str]]) -> None:
        self.units = units
        self.tags = tags
        self.events: list[str] = []

    def restart(self, unit: Unit, line: str, number: signal.Signals) -> None:
        """Do what `systemctl restart` does after a change of the unit's command line."""
        unit.signal(number)
        unit.exit_code()
        unit.start(line)
        self.wait_until_whole()
        for look in LOOK:
            assert unit.name in unit.type(look)

    def wait_until_whole(self) -> None:
        """Wait until each sees all alive with their tags, and receives an event of each once."""
        all_see_exactly(self.units, {unit.name: "alive" for unit in self.units})
        for name, tags in self.tags.items():
            all_see_tags(self.units, name, tags)
        for sender in self.units:
            payload = f"number-{len(self.events)}-from-{sender.name}"
            self.events.append(payload)
            sender.type(f"serf event -coalesce=false deploy {payload}")
            for unit in self.units:
                until_is(
                    f"the events of {unit.name}'s script",
                    unit.events,
                    [f"{unit.name} deploy {payload}" for payload in self.events],
                )


@pytest.fixture
def cluster(agents: Agents, tmp_path: Path) -> Cluster:
    handler = tmp_path / "handler"
    handler.write_text(HANDLER)
    handler.chmod(0o755)
    settings_of: dict[str, dict[str, Any]] = {
        "one": {"tags": {"dc": "east", "role": "web"}},
        "two": {"Role": "db", "retry_interval": "2s", "protocol": 5.0},
        "three": {"tags_file": "tags.json", "enable_compression": False},
    }
    units: list[Unit] = []
    for name, settings in settings_of.items():
        folder = tmp_path / name
        config = {
            "node_name": name, "bind": f"127.0.0.1:{free_port()}",
            "rpc_addr": f"127.0.0.1:{free_port()}", "keyring_file": "keys.json",
            "snapshot_path": "snapshot", "rejoin_after_leave": True,
            "event_handlers": [f"user:deploy={handler}"], **settings,
        }  # fmt: skip
        unit = Unit(folder, config)
        units.append(unit)
        agents.all.append(unit)
        (folder / "keys.json").write_text(json.dumps(KEYS[:1]))
        unit.start(BEFORE)
    units[2].type("serf tags -set dc=west -set note=<kept>")
    for unit in units[1:]:
        unit.join(units[0])
    tags = {
        "one": {"dc": "east", "role": "web"},
        "two": {"role": "db"},
        "three": {"dc": "west", "note": "<kept>"},
    }
    made = Cluster(units, tags)
    made.wait_until_whole()
    return made


def test_the_check_of_the_page_finds_nothing_wrong(cluster: Cluster) -> None:
    command, output = CHECK.removeprefix("$ ").split("\n", 1)
    for unit in cluster.units:
        # One machine has the setting `Role`, which is deprecated.
        warned = ROLE_WARNING if unit.name == "two" else ""
        assert unit.type(command, warned=warned) == output


def test_a_live_cluster_moves_one_node_at_a_time_and_two_nodes_move_back(cluster: Cluster) -> None:
    one, two, three = cluster.units
    cluster.restart(one, AFTER, signal.SIGINT)
    cluster.restart(two, AFTER, signal.SIGTERM)
    # In between, the keys of old and new nodes change, and so do tags.
    for change in (f"-install={KEYS[1]}", f"-use={KEYS[1]}", f"-remove={KEYS[0]}"):
        one.type(f"serf keys {change}")
    cluster.restart(three, AFTER, signal.SIGINT)
    three.type("serfctl tags -set note=changed -delete dc")
    cluster.tags["three"] = {"note": "changed"}
    cluster.wait_until_whole()
    for unit in cluster.units:
        assert json.loads((unit.folder / "keys.json").read_text()) == KEYS[1:]

    cluster.restart(three, BEFORE, signal.SIGINT)
    cluster.restart(one, BEFORE, signal.SIGTERM)
    assert (three.folder / "tags.json").read_text() == '{\n  "note": "changed"\n}'
