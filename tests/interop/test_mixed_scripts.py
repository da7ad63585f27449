"""The events that scripts and plugins receive from serfd, in a cluster with Serf."""

import signal
import textwrap
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.end_to_end.processes import LOCAL, AgentProcess, Agents, Kind, all_see_exactly, until

pytestmark = pytest.mark.interop

SCRIPT = """\
#!/bin/sh
{ pwd; env | grep '^SERF_' | sort; echo --; cat; echo ==; } >> "$1"
"""
EVENTS = "member-join,member-update,member-leave,member-failed"

PLUGIN = """\
from serfd.hooks import Struct, hookimpl


class Plugin:
    class Settings(Struct, frozen=True):
        path: str

    def __init__(self, agent, settings):
        self.path = settings.path

    def note(self, what, members):
        with open(self.path, "a") as diary:
            for member in members:
                print(what, member.name, member.tags.get("role"), file=diary)

    @hookimpl
    def member_join(self, members):
        self.note("joined", members)

    @hookimpl
    async def member_update(self, members):
        self.note("updated", members)

    @hookimpl
    def member_leave(self, members):
        self.note("left", members)

    @hookimpl
    def member_failed(self, members):
        self.note("failed", members)
"""


class Run(NamedTuple):
    """One run of the script, as recorded by the script."""

    folder: str
    env: Mapping[str, str]
    stdin: tuple[str, ...]

    @property
    def event(self) -> str:
        return self.env["SERF_EVENT"]


def runs(path: Path) -> list[Run]:
    found: list[Run] = []
    records = path.read_text() if path.exists() else ""
    for record in records.split("==\n")[:-1]:
        head, _, stdin = record.partition("--\n")
        folder, *variables = head.splitlines()
        env = dict(variable.partition("=")[::2] for variable in variables)
        found.append(Run(folder, env, tuple(map(sort_tags, stdin.splitlines()))))
    return found


def sort_tags(line: str) -> str:
    """Return a member's line with its tags sorted."""
    *columns, tags = line.split("\t")
    return "\t".join([*columns, ",".join(sorted(tags.split(",")))])


def events(path: Path) -> set[tuple[str, str]]:
    """Return pairs of event and member line; Serf reports several members in one event."""
    return {(run.event, line) for run in runs(path) for line in run.stdin}


def run_changes(
    agents: Agents, first: AgentProcess, wait_for: Callable[[str, str, str], None]
) -> None:
    """Serf joins, changes its tags and leaves; serfd joins and is killed.

    Each step waits for its event, because Serf reports only the last of several quick changes.
    """
    leaves = agents.start(
        "serf", "leaves", LOCAL, "-tag=role=web", "-tag=note=tab\there\nand a line"
    )
    leaves.join(first)
    wait_for("member-join", "leaves", "web")
    with leaves.client() as client:
        client.tags({"role": "db"})
    wait_for("member-update", "leaves", "db")
    leaves.signal(signal.SIGINT)
    wait_for("member-leave", "leaves", "db")
    dies = agents.start("serfd", "dies", LOCAL, "-tag=role=web", "-tag=note=tab\there\nand a line")
    dies.join(first)
    wait_for("member-join", "dies", "web")
    dies.kill()
    wait_for("member-failed", "dies", "web")


def test_a_script_receives_the_same_events_from_serfd_as_from_serf(
    agents: Agents, tmp_path: Path
) -> None:
    script = tmp_path / "script"
    script.write_text(SCRIPT)
    script.chmod(0o755)
    kinds: tuple[Kind, ...] = ("serf", "serfd")
    files = {kind: tmp_path / f"{kind}.runs" for kind in kinds}
    for kind, path in files.items():
        agents.start(
            kind, f"{kind}-watches", LOCAL, f"-event-handler={EVENTS}={script} {path}",
            "-tag=role=watch", "-tag=my-tag.x=1 2", "-tag=ünï=x",
        )  # fmt: skip
    real, ours = agents.all
    ours.join(real)
    all_see_exactly([real, ours], {"serf-watches": "alive", "serfd-watches": "alive"})

    def received(path: Path, event: str, start: str) -> bool:
        return any(kind == event and line.startswith(start) for kind, line in events(path))

    def wait_for(event: str, name: str, role: str) -> None:
        start = f"{name}\t127.0.0.1\t{role}\t"
        for kind, path in files.items():
            until(f"{event} of {name} under {kind}", partial(received, path, event, start))

    run_changes(agents, real, wait_for)
    assert events(files["serfd"]) == events(files["serf"])
    line = "leaves\t127.0.0.1\tweb\tnote=tab\\there\\nand a line,role=web"
    assert ("member-join", line) in events(files["serfd"])
    for kind, path in files.items():
        for run in runs(path):
            assert run.folder == str(tmp_path)
            assert {k: v for k, v in run.env.items() if k != "SERF_EVENT"} == {
                "SERF_SELF_NAME": f"{kind}-watches",
                "SERF_SELF_ROLE": "watch",
                "SERF_TAG_ROLE": "watch",
                "SERF_TAG_MY_TAG_X": "1 2",
                "SERF_TAG__N_": "x",
            }


def test_a_dropped_in_plugin_receives_events_about_serf_and_serfd(
    agents: Agents, tmp_path: Path
) -> None:
    folder, diary = tmp_path / "plugins", tmp_path / "diary"
    folder.mkdir()
    (folder / "diary.py").write_text(textwrap.dedent(PLUGIN))
    config = {"plugin_dirs": [str(folder)], "plugins": {"diary": {"path": str(diary)}}}
    ours = agents.start("serfd", "ours", LOCAL, config=config)
    real = agents.start("serf", "real", LOCAL)
    real.join(ours)
    words = {
        "member-join": "joined",
        "member-update": "updated",
        "member-leave": "left",
        "member-failed": "failed",
    }

    def wait_for(event: str, name: str, role: str) -> None:
        line = f"{words[event]} {name} {role}"
        until(f"the diary has {line!r}", lambda: line in diary.read_text().splitlines())

    run_changes(agents, real, wait_for)
    lines = diary.read_text().splitlines()
    assert lines[0] == "joined ours None"
    assert "joined real None" in lines
    assert [line for line in lines if line.split()[1] in ("leaves", "dies")] == [
        "joined leaves web",
        "updated leaves db",
        "left leaves db",
        "joined dies web",
        "failed dies web",
    ]
