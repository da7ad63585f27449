"""After a partition with two holders, status says when, and on which hosts."""

import re

import pytest

from serfd.features.failover.operations.overlaps import NOTE_TIME, Holding, overlap_of
from tests.features.failover.operations.lamps import MAJORITY, RUNNING, lamps, move

__all__ = ["lamps"]

pytestmark = pytest.mark.slow

MINUTE = r"\d{4}-\d\d-\d\d \d\d:\d\d"


def notes(cluster):
    agents = (cluster._hosts[name].daemon.agent for name in cluster.names)
    return {reminder.text for agent in agents for reminder in agent.reminders()}


def test_both_holders_have_the_same_note_for_a_day(lamps, monkeypatch):
    cluster = lamps()
    with cluster.errors_allowed(), cluster.partition("n1"):
        cluster.run(30)
        assert {"n1", "n2"} == RUNNING
    cluster.run(30)
    [note] = notes(cluster)
    assert re.match(f"lamp lamp had two holders, n1 and n2, from {MINUTE} to {MINUTE} UTC", note)
    agent = cluster._hosts["n2"].daemon.agent
    tomorrow = agent.reactor.seconds() + NOTE_TIME
    with monkeypatch.context() as patch:
        patch.setattr(type(agent.reactor), "seconds", lambda _: tomorrow)
        assert agent.reminders() == []


@pytest.mark.parametrize(("settings", "apart"), [(MAJORITY, "n1"), ({}, "n3")], ids=str)
def test_a_partition_with_one_holder_leaves_no_note(lamps, settings, apart):
    cluster = lamps(**settings)
    with cluster.errors_allowed(), cluster.partition(apart):
        cluster.run(30)
    cluster.run(30)
    assert notes(cluster) == set()


def test_handovers_and_a_restart_leave_no_note(lamps):
    cluster = lamps()
    move(cluster, "n2")
    move(cluster, "n1")
    with cluster.errors_allowed():
        cluster.fail("n3")
        cluster.restart("n3")
        cluster.fail("n1")
        cluster.run(30)
        cluster.restart("n1")
    cluster.run(30)
    assert notes(cluster) == set()


def test_neither_a_slow_answer_nor_a_drifting_clock_makes_a_handover_an_overlap():
    first = Holding(b"", began_ago=90_000, ended_ago=80_000, began=1, ended=2)
    assert overlap_of(Holding(b"", 80_005, 0, 3, None), first, 0) is None
    recent = Holding(b"", began_ago=100, ended_ago=10, began=1, ended=2)
    assert overlap_of(Holding(b"", 11, 0, 3, None), recent, 2) is None
    assert overlap_of(Holding(b"", 13, 0, 3, None), recent, 2) == (3, 2)
