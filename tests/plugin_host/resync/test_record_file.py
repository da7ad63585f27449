"""The record's files: a change appends a line, and no crash or damage loses more than it must."""

import json
from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.agent.running_node import RunningNode
from serfd.plugin_host.resync import record_file
from serfd.plugin_host.resync.record_file import LINES_MIN, Gone, MemberEntry, RecordFile, StateRow
from tests.threads import threads_on, wait_for


def row(name):
    return StateRow(name.encode(), bytes(4), 7946, b"")


class Site:
    def __init__(self, folder):
        self.folder, self.entries = folder, {}
        self.whole = folder / "resync.d/pool.json"
        self.changes = folder / "resync.d/pool.changes"
        self.start()

    def start(self):
        """Begin as after a kill, and return the names of the members with a state."""
        self.problems = []
        self.clock = Clock()
        agent = SimpleNamespace(
            in_thread=threads_on(self.clock),
            reactor=self.clock,
            report_problem=lambda problem: self.problems.append(problem) or (lambda: None),
        )
        agent.state_file = partial(RunningNode.state_file, agent)
        self.file = RecordFile(agent, "pool", self.folder, self.entries.__getitem__)
        return [name.decode() for name, entry in self.file.entries.items() if entry.states]

    def store(self, name, **fields):
        self.entries[name] = MemberEntry(name.encode(), **{"states": [row(name)], **fields})
        self.file.changed(name)
        return wait_for(self.clock, self.file.write())

    def stop(self):
        assert wait_for(self.clock, Deferred.fromCoroutine(self.file.stop())) == ""


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


def test_a_change_costs_the_same_however_many_members_there_are(site, monkeypatch):
    sizes = []
    tried = record_file.failure_of
    monkeypatch.setattr(
        record_file, "failure_of", lambda *args: sizes.append(len(args[2])) or tried(*args)
    )
    for number in range(1000, 1300):
        site.store(f"n{number}")
    assert (len(set(sizes[1:])), site.whole.exists()) == (1, False)
    assert len(site.start()) == 300


def test_the_lines_are_limited(site):
    for _ in range(3 * LINES_MIN):
        site.store("n2")
    site.store("n3", states=[])
    assert len(site.changes.read_text().splitlines()) <= LINES_MIN + 3
    assert site.start() == ["n2"]


def test_a_stop_moves_the_states_into_the_whole_file_and_keeps_the_marks(site):
    site.store("n2")
    site.store("n3", states=[], unreaped=Gone(row("n3"), has_left=False))
    site.stop()
    stored = {"name": "bjI=", "addr": "AAAAAA==", "port": 7946, "meta": ""}
    assert json.loads(site.whole.read_text()) == {"version": 1, "state": {"members": [stored]}}
    assert site.start() == ["n2"]
    assert site.file.entries[b"n3"] == site.entries["n3"]


def test_a_newer_whole_file_counts_more_than_the_lines_from_before_it(site):
    site.store("n2")
    stored = {"name": "bjQ=", "addr": "AAAAAA==", "port": 7946, "meta": ""}
    site.whole.write_text(json.dumps({"version": 1, "state": {"members": [stored]}}))
    assert site.start() == ["n4"]
    site.store("n5")
    assert site.start() == ["n4", "n5"]


def test_a_line_that_a_crash_has_cut_off_spoils_no_other(site):
    site.store("n2")
    site.store("n3")
    site.changes.write_bytes(site.changes.read_bytes()[:-9])
    assert (site.start(), site.problems) == (["n2"], [])
    site.store("n4")
    assert site.start() == ["n2", "n4"]


@pytest.mark.parametrize(("line", "left"), [(0, []), (1, ["n3"])])
def test_a_damaged_file_is_kept_and_named(site, line, left):
    site.store("n2")
    site.store("n3")
    lines = site.changes.read_bytes().splitlines(keepends=True)
    lines[line] = b'{"version": 2}\n'
    site.changes.write_bytes(b"".join(lines))
    assert site.start() == left
    assert "pool.changes.unreadable" in site.problems[0].cause
    assert site.changes.with_suffix(".changes.unreadable").read_bytes() == b"".join(lines)
    assert site.start() == left


def test_the_write_after_a_failed_one_stores_both_changes(site):
    site.store("n2")
    site.changes.unlink()
    assert "No such file" in site.store("n3")
    assert "cannot write" in site.problems[0].cause
    assert site.store("n4") == ""
    assert site.start() == ["n2", "n3", "n4"]
