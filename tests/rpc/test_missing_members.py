"""`members-filtered` has the members that failed before the agent's restart, beside Serf's list."""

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
