"""Problems that a node derives from its own state."""


def test_a_bad_health_score_is_a_problem_only_while_another_member_is_alive(serf_cluster):
    cluster = serf_cluster(2)
    awareness = cluster._agent_of("n1")._node.memberlist.awareness
    awareness.apply(5)
    assert [each.kind for each in cluster.problems()] == ["slow"]
    cluster.fail("n2")
    awareness.apply(5)
    assert [each.kind for each in cluster.problems()] == ["isolated"]
