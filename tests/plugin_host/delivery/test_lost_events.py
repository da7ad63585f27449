"""The note of `serfctl status` about an event that a hook has lost."""

import time

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

PAGER = """
import json
from serfd.hooks import RetryLater, hookimpl

class Plugin:
    fault = ""

    @hookimpl
    def member_join(self): ...

    @hookimpl
    def member_failed(self, agent):
        self.called_at = agent.wall_clock()
        if self.fault == "postpone":
            raise RetryLater(1000)
        if self.fault:
            json.loads("{")
"""


@pytest.fixture
def file(tmp_path):
    (tmp_path / "pager.py").write_text(PAGER)
    return tmp_path / "pager.py"


def notes(cluster):
    return cluster._hosts["n1"].daemon.agent.plugin_host.lost_events()


def lose_a_member(cluster, pager, fault):
    pager.fault = fault
    with cluster.errors_allowed():
        cluster.fail("n3")


@pytest.mark.parametrize("durable", [False, True])
def test_the_first_loss_is_noted_until_the_same_hook_succeeds(serf_cluster, file, durable):
    cluster = serf_cluster(3)
    pager = cluster.load(file, durable=durable)
    assert notes(cluster) == []
    lose_a_member(cluster, pager, "raise")
    cluster.restart("n3")
    when = time.strftime("%F %T", time.gmtime(pager.called_at))
    [note] = notes(cluster)
    assert note.startswith(
        f"plugin pager lost an event at {when} UTC. Error in {file}:17: member_failed('n3'): JSON"
    )
    assert cluster.problems() == []
    lose_a_member(cluster, pager, "")
    assert notes(cluster) == []


@pytest.mark.parametrize(
    ("fault", "options"),
    [("raise", {"resync_members": True}), ("raise", {"event_retries": 99}), ("postpone", {})],
)
def test_an_event_that_is_still_repeated_is_not_noted(serf_cluster, file, fault, options):
    cluster = serf_cluster(3)
    pager = cluster.load(file, **options)
    lose_a_member(cluster, pager, fault)
    assert pager.called_at
    assert notes(cluster) == []
    pager.fault = ""


def test_an_event_is_noted_when_its_retries_are_used_up(serf_cluster, file):
    cluster = serf_cluster(3)
    lose_a_member(cluster, cluster.load(file, event_retries=1), "raise")
    with cluster.errors_allowed():
        cluster.run(5)
    assert len(notes(cluster)) == 1
