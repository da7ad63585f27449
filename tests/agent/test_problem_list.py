"""Problems that a node derives from its own state."""

from serfd.protocol.effects import Address


def test_a_bad_health_score_is_a_problem_only_while_another_member_is_alive(serf_cluster):
    cluster = serf_cluster(2)
    awareness = cluster._agent_of("n1")._node.memberlist.awareness
    awareness.apply(5)
    assert [each.kind for each in cluster.problems()] == ["slow"]
    cluster.fail("n2")
    awareness.apply(5)
    assert [each.kind for each in cluster.problems()] == ["isolated"]


def test_a_member_with_another_key_is_named_and_its_alert_keeps_its_subject(serf_cluster):
    cluster = serf_cluster(2)
    other = cluster.member("n2")
    cluster._agent_of("n1")._node.layer.stream_undecryptable(Address(other.ip, other.port))
    [problem] = cluster.problems()
    assert problem.cause == "n2 uses a different encryption key"
    assert problem.subject == "n2 and this node have no key in common"
