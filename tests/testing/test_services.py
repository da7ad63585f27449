"""The services in the settings of a simulated cluster."""

WEB = {"web": {"port": 80}}


def offering(cluster):
    return [name for name in cluster.names if cluster.member(name).services]


def test_every_node_has_the_services_also_one_that_joins_or_restarts(serf_cluster):
    cluster = serf_cluster(3, services=WEB)
    assert offering(cluster) == ["n1", "n2", "n3"]
    cluster.join("n4", tags={"zone": "b"})
    cluster.fail("n2")
    cluster.restart("n2")
    cluster.restart("n3")
    assert sorted(offering(cluster)) == ["n1", "n2", "n3", "n4"]
    assert cluster.member("n4").tags["zone"] == "b"
    cluster.leave("n4")
    assert "n4" not in cluster.names


def test_a_node_that_only_has_services_still_gives_the_answers_of_the_test(serf_cluster):
    cluster = serf_cluster(2, services=WEB)
    cluster.answer("load", {"n2": "0.5"})
    cluster.restart("n2")
    assert cluster.query("load", source="n1", nodes=["n2"]) == {"n2": b"0.5"}
