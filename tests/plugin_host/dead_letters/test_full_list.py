"""Failures for which the list has no room stay counted."""

import pytest

from serfd.events import UserEvent
from serfd.plugin_host.delivery import failed_list, superseding, table
from serfd.plugin_host.delivery.row import identity_of
from tests.plugin_host.dead_letters.operating import notes

ORDERS = [f"order{number}" for number in range(5)]


@pytest.fixture
def op(operate, monkeypatch):
    monkeypatch.setattr(failed_list, "FAILED_MAX", 3)
    op = operate()
    op.broken = set(ORDERS)
    return op


def test_they_stay_counted_until_an_operator_skips_all(op):
    op.send(*ORDERS, wait=10)
    op.broken.clear()
    op.retry("all", wait=30)
    op.cluster.reload("job")
    op.cluster.restart("n1")
    (note,) = notes(op)
    assert "has 2 more failed event(s)" in note
    assert op.skip("all")["Notes"] == [
        "2 failed event(s) that were no longer listed are skipped too"
    ]
    op.cluster.fail("n1")
    op.cluster.restart("n1")
    assert notes(op) == []


def test_a_failure_that_was_replaced_makes_room_first_and_is_not_counted(op):
    op.send(*ORDERS[:2], name="invoice", wait=10)
    op.send(ORDERS[2], "good", wait=10)
    op.send(ORDERS[3], name="invoice", wait=10)
    failed = [what for what, state in op.states().items() if state == "failed"]
    assert (failed, notes(op)) == ([*ORDERS[:2], ORDERS[3]], [])


def test_a_success_does_not_search_the_backlog_for_each_failure(op, monkeypatch):
    """Lamport times have begun anew, and the retries of the old failures wait behind new events."""

    def publish(first_time, payloads):
        agent = op.cluster._hosts["n1"].daemon.agent
        for ltime, payload in enumerate(payloads, first_time):
            agent.publish(UserEvent(ltime, "deploy", payload.encode(), coalesce=False))
        op.wait(10)

    backlog = [f"new{number}" for number in range(100)]
    publish(1000, ORDERS[:3])
    op.broken, op.slow = set(), {backlog[0]}
    publish(1, backlog)
    op.retry("all", force=True)
    looks = []
    for module in table, failed_list, superseding:
        monkeypatch.setattr(module, "identity_of", lambda it: looks.append(it) or identity_of(it))
    op.slow.clear()
    op.wait(10)
    assert op.done == [*backlog, *ORDERS[:3]]
    assert len(looks) < 30 * len(backlog)
