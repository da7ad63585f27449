"""A member whose hook returns `NotImplemented` leaves the event to the others."""

import pytest

from serfd.hooks import hookimpl
from tests.features.status.overview.waiting import Client

pytestmark = pytest.mark.slow


class Backups:
    """All members handle `ping`, and only n3 has the database."""

    def __init__(self):
        self.ran, self.declined, self.is_broken = [], [], False
        backups = self

        class Backup:
            @hookimpl
            def user_event(self, agent, event):
                if event.name != "ping" and (event.name, agent.name) != ("backup", "n3"):
                    backups.declined.append(agent.name)
                    return NotImplemented
                if backups.is_broken:
                    raise OSError("disk is full")
                backups.ran.append(event.payload.decode() or event.name)
                return None

        self.plugin = Backup


@pytest.fixture
def backups():
    return Backups()


@pytest.fixture
def cluster(serf_cluster, backups):
    cluster = serf_cluster(4)
    cluster.load(backups.plugin, on=cluster.names, once=True)
    return cluster


def test_each_event_runs_once_and_in_order(cluster, backups):
    for number in range(9):
        cluster.user_event("ping" if number % 3 == 2 else "backup", str(number))
    cluster.run(30)
    assert backups.ran == list("012345678")
    assert backups.declined


def test_the_wait_reports_the_member_that_has_run_it(cluster, backups):
    waited = Client(cluster).wait("backup")
    assert (waited.result, backups.ran) == ("succeeded", ["v1"])
    assert "n1" in backups.declined


def test_an_event_that_all_decline_ends_after_one_call_on_each(cluster, backups):
    assert Client(cluster).wait("other").result == "unhandled"
    cluster.run(120)
    assert sorted(backups.declined) == cluster.names
    assert [cluster._hosts[name].daemon.agent.problems() for name in cluster.names] == [[]] * 4


def test_a_declined_call_does_not_make_up_for_a_failure(cluster, backups):
    backups.is_broken = True
    with cluster.errors_allowed():
        assert Client(cluster).wait("backup").result == "failed"
        cluster.run(60)
    assert cluster._hosts["n3"].daemon.agent.problems()


def test_declining_members_do_not_hold_the_next_event_up(serf_cluster, backups):
    cluster = serf_cluster(10)
    cluster.load(backups.plugin, on=cluster.names, once=True)
    began = cluster.now
    for name in ("other", "ping"):
        cluster._hosts["n1"].daemon.agent.user_event(name, b"", coalesce=False)
    while not backups.ran:
        cluster.run(0.1)
    assert len(backups.declined) == 10
    assert cluster.now - began < 4
