"""With `once`, no event runs after a newer one because clocks differ, or have been set."""

from collections import Counter

import pytest

from serfd.testing.virtual_machine import VirtualAgent
from tests.plugin_host.once.site import Site
from tests.plugin_host.snapshots import snapshots

__all__ = ["snapshots"]


@pytest.fixture
def offsets(monkeypatch):
    """By member, the seconds by which its clock is ahead."""
    offsets = Counter()
    true_date = VirtualAgent.wall_clock

    def wall_clock(agent):
        return true_date(agent) + offsets[getattr(agent, "name", "")]

    monkeypatch.setattr(VirtualAgent, "wall_clock", wall_clock)
    return offsets


@pytest.fixture
def site(request, serf_cluster, tmp_path, offsets, snapshots):
    """The member n2 has had one event, and is down."""
    cluster = serf_cluster(3, seed=getattr(request, "param", 1), state_dir=str(tmp_path / "state"))
    cluster.run(5)
    site = Site(cluster)
    site.send("first", name="first")
    cluster.stop("n2")
    site.wait(30)
    site.calls.clear()
    with cluster.errors_allowed():
        yield site


def test_a_call_on_a_slow_clock_supersedes_an_event_that_waits_for_its_member(site, offsets):
    offsets["n3"] = -1.5
    site.send("v1", "n2", wait=0.5)
    site.send("v2", "n2", "n3", wait=10)
    site.cluster.stop("n3")  # so that only n1 is a witness
    for name in "n3", "n2":
        site.cluster.restart(name)
        site.wait(30)
    assert site.calls == ["n3:v2"]


def test_a_call_on_a_slow_clock_passes_a_failed_event(site, offsets):
    offsets["n3"] = -5
    site.broken = {"n1:stop"}
    site.send("stop", "n1", "n2", name="stop")
    site.send("start", name="start", wait=10)
    site.cluster.restart("n2")
    site.wait(40)
    assert site.calls == ["n1:stop", "n3:start"]


def test_an_event_stays_superseded_when_the_clocks_are_set_forward(site, offsets):
    site.send("v1", "n2")
    site.send("v2", wait=30)
    offsets.update(dict.fromkeys(site.cluster.names, 60))
    site.cluster.restart("n2")
    site.wait(30)
    assert site.calls == ["n1:v2"]


@pytest.mark.parametrize("site", range(4), indirect=True)  # seeds: it matters whom n2 asks
@pytest.mark.parametrize("restarts", [False, True])
def test_earlier_calls_behind_a_partition_pass_no_failed_event(site, restarts):
    cluster = site.cluster
    site.broken = {"n1:job"}
    with cluster.partition("n3"):
        site.wait(40)
        for number in range(3):  # so that their Lamport times are higher
            cluster.simulation.user_event("n3", f"far{number}", b"far", coalesce=False)
            site.wait(5)
        site.wait(60)
        site.send("job", "n1", "n2", name="job", wait=20)
    site.wait(120)
    if restarts:
        cluster.stop("n1")
        cluster.restart("n1")
        site.wait(30)
    cluster.restart("n2")
    site.wait(60)
    assert "n2:job" in site.calls
