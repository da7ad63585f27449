"""A drain leaves other instances, also while other drains run."""

import pytest

from serfd.hooks import DrainIncomplete, LastInstance

pytestmark = pytest.mark.slow


def outcomes(drains):
    """Return whether each drain was carried out."""
    found = []
    for drain in drains:
        try:
            found.append(bool(drain.result()))
        except LastInstance:
            found.append(False)
    return found


@pytest.mark.parametrize("instance", ["web", ""])
def test_the_last_instance_is_refused_unless_forced(site, instance):
    web = site()
    listed = web.file("n3")
    web.drain("n1").result()
    with pytest.raises(LastInstance, match="the last healthy instance of web"):
        web.drain("n2", instance).result(within=0.2)
    assert web.maintenance("n2") == {}
    state = web.drain("n2", instance, force=True).result(within=2)
    assert "keeps its old list, because no member is selected" in state.unconfirmed["n3"]
    assert (listed(), web.healthy("n1")) == (["n2"], [])


def test_a_file_that_keeps_the_last_of_its_own_selection_is_waited_for(site):
    web = site()
    web.cluster.update_tags("n1", zone="a")
    web.file("n3", tags={"zone": "a"})
    web.file("n4", tags={"zone": "none"})
    with pytest.raises(DrainIncomplete, match=r"for n3 \(.*keeps its old list.*\)\. Main"):
        web.drain("n1", timeout=5).result()


def test_a_file_that_keeps_its_old_list_confirms_the_drain_of_a_member_that_it_lacks(site):
    web = site()
    listed = web.file("n3")
    web.drain("n1").result()
    web.drain("n2", force=True).result(within=2)
    assert listed() == ["n2"]
    assert not web.drain("n1", force=True).result(within=2).unconfirmed


def test_a_last_instance_that_is_broken_can_be_drained_for_its_repair(site):
    web = site(webs=1)
    web.file("n3")
    web.register("n1", check={"ttl": "1h"})
    assert list(web.drain("n1").result(within=3).unconfirmed) == ["n3"]


def test_a_second_instance_on_the_same_node_counts(site):
    web = site(webs=1)
    web.register("n1", "web-2", name="WEB")
    with pytest.raises(LastInstance):
        web.drain("n1", "").result()
    assert outcomes([web.drain("n1"), web.drain("n1", "web-2")]) == [True, False]


@pytest.mark.parametrize(("webs", "keep"), [(2, 1), (3, 1), (5, 3)])
@pytest.mark.parametrize(("loss", "gap"), [(0, 0), (0, 0.01), (0.3, 0)])
def test_drains_at_the_same_time_leave_what_they_must_keep(site, webs, keep, loss, gap):
    web = site(size=webs, webs=webs, gossip={"suspicion_mult": 30})
    drains = []
    with web.cluster.simulation.lossy(loss):
        for name in reversed(web.cluster.names):
            drains.append(web.drain(name, keep=keep))
            web.cluster.run(gap)
        drained = sum(outcomes(drains))
    assert 1 <= drained <= webs - keep
    assert sum("web" in web.maintenance(name) for name in web.cluster.names) == drained


def test_a_peer_that_has_just_died_does_not_count(site):
    web = site()
    web.cluster.simulation.pause("n2", 3)
    with pytest.raises(DrainIncomplete, match=r"n2 .*has not begun"):
        web.drain("n1", timeout=2).result()
    assert web.maintenance("n1") == {}


def test_a_peer_that_knows_no_drains_counts_as_gossip_shows_it(site):
    web = site(webs=1)
    web.cluster.update_tags("n4", role="web")
    assert web.drain("n1").result(within=1).stage == "done"


def test_a_node_with_many_services_is_withdrawn_as_soon_as_the_last_is_granted(site):
    web = site(webs=3)
    for name in ("n2", "n3"):
        for number in range(10):
            web.register(name, f"app{number}")
    web.cluster.run(1)
    drain = web.drain("n2", "")
    web.cluster.run(0.05)
    assert "" in web.maintenance("n2")
    drain.result()
