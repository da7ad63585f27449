"""While an outage lasts, a receiver that answers has an open alert that covers it."""

import pytest

from plugins.webhook.formats.sentences import PLACES_MAX
from plugins.webhook.timing import END_DELAY, EVENT_WAIT_MAX, RECONCILE_INTERVAL
from serfd.hooks import PASSING_TIME

pytestmark = pytest.mark.slow

SOON = 8
LATE = EVENT_WAIT_MAX + 2 * RECONCILE_INTERVAL
"""Seconds in which an outage is posted although no event has told of it."""
REPORTERS = ["n1", "n2", "n3"]


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(4)
    cluster.set_service("n4", "shop", port=80)
    return cluster


@pytest.fixture
def table(receiver):
    def table(*events, once=True):
        return {"url": f"http://{receiver.address}", "events": ["problems", *events], "once": once}

    return table


@pytest.fixture
def told(cluster, receiver):
    """Let time pass, and return the events, and the state and kind of the problems."""

    def told(seconds):
        cluster.run(seconds)
        found = []
        for post in receiver.posts():
            problems = [
                f"{problem['state']} {problem['kind']}" for problem in post.get("problems", ())
            ]
            found += problems or [post["event"]]
        # The warnings about the refused posts themselves are left out.
        return sorted(text for text in found if not text.endswith(("webhook", "plugin")))

    return told


def lose_post(cluster, receiver, happen):
    """Let the receiver fail until the post of what happens has been given up."""
    receiver.refuses, receiver.refusal = lambda post: True, (500, {})
    with cluster.errors_allowed():
        happen()
        cluster.run(35)
    receiver.refuses = lambda post: False


# A wave of failures


def set_health(cluster, numbers, health):
    for number in numbers:
        cluster.set_service("n4", f"shop-{number}", health, name="shop", port=8000 + number)


@pytest.mark.parametrize(("held", "released"), [(1, 1), (12, PLACES_MAX)])
def test_further_instances_are_posted_when_the_first_five_end(cluster, table, told, held, released):
    first, further = range(PLACES_MAX), range(PLACES_MAX, PLACES_MAX + held)
    set_health(cluster, [*first, *further], "passing")
    cluster.load("webhook", on=REPORTERS, **table())
    set_health(cluster, first, "critical")
    assert told(SOON) == ["firing instance"] * PLACES_MAX
    set_health(cluster, further, "critical")
    assert told(3 * PASSING_TIME) == []
    set_health(cluster, first, "passing")
    assert told(END_DELAY - 5) == []
    assert told(15) == ["firing instance"] * released + ["resolved instance"] * PLACES_MAX
    assert told(3 * PASSING_TIME) == []
    set_health(cluster, further, "passing")
    assert told(2 * END_DELAY) == ["resolved instance"] * released


def test_a_held_instance_has_its_grace_when_its_host_returns(cluster, table, told):
    set_health(cluster, range(PLACES_MAX), "passing")
    cluster.set_service("n3", "shop")
    cluster.load("webhook", on="n1", **table())
    set_health(cluster, range(PLACES_MAX), "critical")
    told(SOON)
    cluster.set_service("n3", "shop", "critical")
    assert told(PASSING_TIME) == []
    set_health(cluster, range(PLACES_MAX), "passing")
    cluster.fail("n3")
    assert "firing instance" not in told(2 * END_DELAY)
    cluster.restart("n3")
    cluster.set_service("n3", "shop", "critical")
    assert told(20) == []
    assert "firing instance" in told(20)


# Events beside problems


@pytest.mark.parametrize("once", [True, False])
@pytest.mark.parametrize("events", [["member-failed"], ["member-failed", "member-join"]])
def test_a_dead_host_is_posted_although_its_event_was_given_up(
    cluster, receiver, table, told, events, once
):
    cluster.set_service("n4", "shop", None)
    cluster.load("webhook", on=REPORTERS if once else "n1", **table(*events, once=once))
    told(SOON)
    lose_post(cluster, receiver, lambda: cluster.fail("n4"))
    assert told(LATE) == ["firing member"]
    cluster.restart("n4")
    assert told(2 * END_DELAY) == [*events[1:], "resolved member"]


@pytest.mark.parametrize("is_relapse", [False, True])
def test_an_instance_is_posted_although_its_event_was_given_up(
    cluster, receiver, table, told, is_relapse
):
    cluster.load("webhook", on=REPORTERS, **table("service-changed"))
    told(SOON)
    for health in ("critical", "passing") if is_relapse else ():
        cluster.set_service("n4", "shop", health)
        assert told(SOON) == ["service-changed"]
    lose_post(cluster, receiver, lambda: cluster.set_service("n4", "shop", "critical"))
    assert told(LATE) == ["firing instance", "firing service"]


def test_an_outage_is_posted_although_a_restart_has_lost_its_event(cluster, receiver, table, told):
    cluster.load("webhook", on="n1", **table("service-changed"), durable=False)
    told(SOON)
    receiver.refuses = lambda post: True
    cluster.set_service("n4", "shop", "critical")
    cluster.run(SOON)
    with cluster.errors_allowed():
        cluster.fail("n1")
    receiver.refuses = lambda post: False
    cluster.restart("n1")
    assert told(LATE) == ["firing instance", "firing service"]


def test_an_accepted_event_is_not_repeated_even_if_a_later_one_is_given_up(
    cluster, receiver, table, told
):
    cluster.load("webhook", on=REPORTERS, **table("service-changed", "member-join"))
    told(SOON)
    cluster.set_service("n4", "shop", "critical")
    assert told(2 * LATE) == ["service-changed"]
    lose_post(cluster, receiver, lambda: cluster.join("n5"))
    assert told(2 * LATE) == []
    cluster.set_service("n4", "shop", "passing")
    assert told(2 * END_DELAY) == ["service-changed"]


@pytest.mark.parametrize("healths", [(), ("passing", None), ("passing", "critical", None)])
def test_an_expected_service_without_an_instance_is_posted_beside_service_changed(
    serf_cluster, receiver, table, healths
):
    cluster = serf_cluster(2, expected_instances={"worker": 1})
    cluster.load("webhook", **table("service-changed"))
    for health in healths:
        cluster.set_service("n2", "worker", health)
        cluster.run(SOON)
    cluster.run(3 * PASSING_TIME)
    problems = [problem for post in receiver.posts() for problem in post.get("problems", ())]
    assert [(problem["state"], problem["subject"]) for problem in problems] == [
        ("firing", "worker")
    ]


def test_the_end_is_posted_after_a_reload_has_removed_service_changed(cluster, table, told):
    cluster.load("webhook", on=REPORTERS, **table("service-changed"))
    told(SOON)
    cluster.set_service("n4", "shop", "critical")
    assert told(SOON) == ["service-changed"]
    cluster.reload("webhook", on=REPORTERS, **table())
    assert told(LATE) == []
    cluster.set_service("n4", "shop", "passing")
    assert told(2 * END_DELAY) == ["resolved instance", "resolved service"]
