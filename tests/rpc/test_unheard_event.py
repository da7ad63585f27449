"""`event` tells a client that asks if no other member can have got the event."""

import pytest

from serfd.base.unheard import ALONE, CUT_OFF
from serfd.client.envelopes import envelope
from serfd.rpc.unheard_event import why_unheard
from tests.rpc.cluster import agent_of


@pytest.mark.parametrize("size", [1, 3])
def test_a_lone_host_and_a_whole_cluster_have_nothing_to_tell(serf_cluster, size):
    cluster = serf_cluster(size)
    agent = agent_of(cluster)
    cluster.user_event("deploy")
    assert why_unheard(agent, "deploy") == ""
    assert agent.event_intake.kept_for_others() == []


def test_a_member_that_is_cut_off_says_so_unless_it_is_the_only_chosen_one(serf_cluster):
    cluster = serf_cluster(3)
    agent = agent_of(cluster)
    with cluster.partition("n1"):
        assert why_unheard(agent, "deploy") == CUT_OFF
        assert why_unheard(agent, envelope("deploy", ["n1", "n2"], None)) == CUT_OFF
        assert why_unheard(agent, envelope("deploy", ["n1"], None)) == ""
    assert why_unheard(agent, "deploy") == ""


def test_the_survivor_of_a_pair_is_only_alone(serf_cluster):
    cluster = serf_cluster(2)
    cluster.fail("n2")
    assert why_unheard(agent_of(cluster), "deploy") == ALONE


def test_a_stop_names_the_events_that_nobody_has_got(serf_cluster, caplog):
    cluster = serf_cluster(3)
    agent = agent_of(cluster)
    cluster.user_event("heard")
    with cluster.partition("n1"):
        agent.user_event("deploy", b"v1", coalesce=False)
        cluster.run(1)
    assert agent.event_intake.kept_for_others() == []
    cluster.fail("n2")
    cluster.fail("n3")
    agent.user_event("migrate", b"", coalesce=False)
    cluster.run(1)
    agent.stop()
    assert "may have reached nobody: 'migrate'\n" in caplog.text


@pytest.mark.parametrize(("size", "why"), [(2, ALONE), (3, CUT_OFF)])
def test_a_restart_does_not_hide_that_the_others_are_missing(serf_cluster, tmp_path, size, why):
    cluster = serf_cluster(size, state_dir=str(tmp_path))
    agent_of(cluster)  # starts its daemon, which stores the members
    cluster.run(10)
    with cluster.partition("n1"):
        cluster.restart("n1")
        cluster.run(10)
        assert why_unheard(agent_of(cluster), "deploy") == why


def test_a_restarted_member_that_saw_the_others_die_one_by_one_is_only_alone(
    serf_cluster, tmp_path
):
    cluster = serf_cluster(3, state_dir=str(tmp_path))
    agent_of(cluster)
    for name in ("n2", "n3"):
        cluster.run(10)
        cluster.fail(name)
    cluster.run(10)
    assert why_unheard(agent_of(cluster), "deploy") == ALONE
    cluster.restart("n1")
    assert why_unheard(agent_of(cluster), "deploy") == ALONE
