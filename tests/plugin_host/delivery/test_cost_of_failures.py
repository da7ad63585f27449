"""An event does not cost more because many others are listed as failed."""

from unittest.mock import Mock

import pytest

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import UserEvent
from serfd.plugin_host.delivery import failed_list
from serfd.plugin_host.delivery.row import SUPERSEDED, Row
from serfd.plugin_host.delivery.table import Handlers
from tests.plugin_host.tables import new_table


@pytest.fixture
def table():
    return new_table()


def deploy(ltime):
    return Row(UserEvent(ltime, "deploy", b"v1", coalesce=False))


def spy_on(monkeypatch, owner, name):
    spy = Mock(wraps=getattr(owner, name))
    monkeypatch.setattr(owner, name, spy)
    return spy


def test_a_failure_measures_no_other_event(table, monkeypatch):
    size_of = spy_on(monkeypatch, failed_list, "size_of")
    for ltime in range(200):
        table.fail(deploy(ltime))
    assert len(table.failed) == size_of.call_count == 200


def test_the_limit_of_bytes_counts_exactly_the_listed_events(table, monkeypatch):
    monkeypatch.setattr(failed_list, "FAILED_SIZE_MAX", 3 * failed_list.size_of(deploy(0).event))
    table.fail(deploy(2))
    table.failed.restore([deploy(1), deploy(2)])
    table.fail(deploy(3))
    table.fail(deploy(3))
    table.unlist(deploy(2).event)
    table.fail(deploy(4))
    assert [event.ltime for event in table.failed_user_events()] == [1, 3, 4]
    table.fail(deploy(5))
    table.fail(deploy(6))
    assert [event.ltime for event in table.failed_user_events()] == [4, 5, 6]
    assert table.failed.forgotten == 2


def test_a_failure_is_superseded_only_once(table, monkeypatch):
    for ltime in range(100, 200):
        table.fail(deploy(ltime))
    handled_at = spy_on(monkeypatch, handlers := Handlers(), "handled_at")
    table.serve(handlers)
    for ltime in range(10):  # the times have begun anew
        table.end(deploy(ltime), OutcomeState.HANDLED)
    assert [row.listing.outdated for row in table.failed.values()] == [SUPERSEDED] * 100
    assert handled_at.call_count == 100
