"""The account of events and queries notices what is missing, repeated or invented."""

from random import Random

from serfd.sim.traffic import Traffic
from tests.sim.clusters import make


def test_an_event_is_undelivered_until_the_last_node_has_it() -> None:
    cluster = make(3, 1)
    traffic = Traffic(cluster, Random(1))
    with cluster.partition(["n2"]):
        traffic.send_event("n0")
        cluster.run(0.5)
        assert "n2 has not delivered 'event 0'" in str(traffic.undelivered)
    cluster.run_until(lambda: traffic.undelivered is None, limit=120)


def test_an_answer_that_arrives_twice_or_was_never_given_is_wrong() -> None:
    cluster = make(3, 1)
    traffic = Traffic(cluster, Random(1))
    asked = traffic.ask()
    cluster.run(1.0)
    assert asked is not None
    assert (len(asked.answers), traffic.wrong_answer) == (3, None)
    asked.answers.append(asked.answers[0])
    assert "twice" in str(traffic.wrong_answer)
    asked.answers[-1] = asked.answers[0]._replace(payload=b"other")
    assert "nobody gave" in str(traffic.wrong_answer)
