"""A success from before a cold start supersedes no new failure, although its time is higher."""

import pytest

from serfd.agent.event_intake import SKIP_MAX
from serfd.plugin_host.delivery.row import SUPERSEDED
from tests.plugin_host.dead_letters.operating import warned


def start_all_anew(cluster):
    for name in reversed(cluster.names):
        cluster.leave(name)  # which empties its snapshot
    for name in "n1", "n2", "n3":
        cluster.restart(name)


def failures(op):
    rows = op.listing()["Deliveries"]
    return [(row["payload"], row["outdated"]) for row in rows if row["state"] == "failed"]


def send_from_n2(op, payload):
    op.cluster.simulation.user_event("n2", "deploy", payload.encode(), coalesce=False)
    op.wait(3)


@pytest.mark.parametrize("earlier_events", [5, SKIP_MAX])
def test_a_deploy_that_fails_after_the_retry_of_an_old_one_is_a_warning(operate, earlier_events):
    op = operate()
    op.send(*["tick"] * earlier_events, name="other", wait=0.2)
    op.broken = {"v1"}
    op.send("v1")
    start_all_anew(op.cluster)
    op.broken = {"v2"}
    op.retry("all")
    assert op.done[-1] == "v1"
    send_from_n2(op, "v2")
    assert failures(op) == [("v2", "")]
    assert warned(op) == ["job user"]


def test_an_older_deploy_that_arrives_late_and_fails_is_still_superseded(operate):
    op = operate()
    op.broken = {"v1"}
    with op.cluster.partition("n2"):
        send_from_n2(op, "v1")
        op.send("tick", "tick", name="other")
        op.send("v2")
    op.wait(60)
    assert op.begun[-2:] == ["v2", "v1"]
    assert failures(op) == [("v1", SUPERSEDED)]
    assert warned(op) == []
