"""A `Table` alone, without a plugin or a disk."""

import pytest

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import UserEvent
from serfd.plugin_host.delivery.row import Row
from serfd.plugin_host.delivery.table import Table


@pytest.fixture
def table():
    return Table(date=lambda: 1000.0, seconds=lambda: 0.0, gauge=lambda waiting: None)


def deploy(ltime):
    return UserEvent(ltime, "deploy", b"v1", coalesce=False)


def test_a_retry_that_finds_no_handler_leaves_its_failure_listed(table):
    table.fail(Row(deploy(1), error="exit status 3"))
    retry = table.put_apart(deploy(1), is_retry=True)
    table.begin(retry)
    table.end(retry, OutcomeState.NONE)
    listed = table.row_of_failed(deploy(1))
    assert (listed.state, listed.error, table.open) == (OutcomeState.FAILED, "exit status 3", {})
