"""`members-filtered` has the members that failed before the agent's restart, beside Serf's list."""

import pytest

from serfd.features.services.feature import ServicesFeature
from tests.rpc.client import Client
from tests.rpc.cluster import agent_of


def test_a_filter_for_failed_members_finds_those_of_before_a_restart(serf_cluster, serve):
    cluster = serf_cluster(3)
    cluster.update_tags("n3", role="db")
    cluster.fail("n3")
    cluster.restart("n1")
    client = Client(serve(agent=agent_of(cluster)), cluster).shake_hands()

    def missing(**filters):
        _, body = client.ask("members-filtered", filters)
        assert "n3" not in [each["Name"] for each in body["Members"]]
        return [(each["Name"], each["Status"]) for each in body.get("Missing", ())]

    assert missing(Status="alive|failed", Tags={"role": "db"}) == [("n3", "failed")]
    assert missing(Status="failed", Tags={"role": "web"}) == missing(Status="alive") == []


def test_a_member_that_has_left_for_a_reboot_is_named_until_it_is_removed(serf_cluster, serve):
    cluster = serf_cluster(3)
    for name, until_restart in ("n2", True), ("n3", False):
        registry = ServicesFeature.of(cluster._agent_of(name)).registry
        registry.set_maintenance("", enable=True, until_restart=until_restart)
        cluster.run(2)
        cluster.leave(name)
    client = Client(serve(agent=agent_of(cluster)), cluster).shake_hands()
    _, body = client.ask("members")
    assert [each["Status"] for each in body["Members"]].count("left") == 2
    assert body["ExpectedBack"] == ["n2"]
    agent_of(cluster).force_leave("n2")
    cluster.run(5)
    assert client.ask("members")[1].keys() == {"Members"}


def test_a_filter_for_failed_members_tells_of_a_reboot_and_of_its_end(serf_cluster, serve):
    cluster = serf_cluster(3, return_timeout="60s")
    registry = ServicesFeature.of(cluster._agent_of("n2")).registry
    registry.set_maintenance("", enable=True, until_restart=True)
    cluster.run(2)
    cluster.leave("n2")
    cluster.restart("n1")
    client = Client(serve(agent=agent_of(cluster)), cluster).shake_hands()
    _, body = client.ask("members-filtered", {"Status": "failed"})
    assert body == {"Members": body["Members"], "ExpectedBack": ["n2"]}
    cluster.run(60)
    _, body = client.ask("members-filtered", {"Status": "failed"})
    assert body.keys() == {"Members", "Missing"}
    assert [each["Name"] for each in body["Missing"]] == ["n2"]


@pytest.mark.parametrize(("size", "has_doubt"), [(2, False), (3, True)])
def test_a_member_that_is_cut_off_has_a_doubt_but_a_survivor_has_none(
    serf_cluster, serve, size, has_doubt
):
    cluster = serf_cluster(size)
    client = Client(serve(agent=agent_of(cluster)), cluster).shake_hands()
    with cluster.partition("n1"):
        assert ("Doubts" in client.ask("members-filtered", {"Status": "failed"})[1]) is has_doubt
        assert client.ask("members-filtered", {"Status": "alive"})[1].keys() == {"Members"}
