"""A `Table` alone, without a plugin or a disk."""

import ast
from pathlib import Path

import pytest

from serfd import plugin_host
from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import RunRecord
from serfd.events import UserEvent
from serfd.plugin_host.delivery.phases import FAILED, Clearance, Dropped, Pacing, Waiting
from serfd.plugin_host.delivery.row import Row
from tests.plugin_host.tables import new_table

NAMESAKES = {
    ("change_history.py", "item"),
    ("change_history.py", "last"),
    ("listing.py", "listed"),
    ("notices.py", "change.item"),
}
"""By file, the variables that are no rows, but have a field with the name of one of theirs."""


@pytest.fixture
def table():
    return new_table()


def deploy(ltime):
    return UserEvent(ltime, "deploy", b"v1", coalesce=False)


def test_a_retry_that_finds_no_handler_leaves_its_failure_listed(table):
    table.fail(Row(deploy(1), error="exit status 3"))
    retry = table.put_apart(deploy(1), is_retry=True)
    table.begin(retry)
    table.end(retry, OutcomeState.NONE)
    listed = table.row_of_failed(deploy(1))
    assert (listed.state, listed.error, table.open) == (OutcomeState.FAILED, "exit status 3", {})


def running(table, event):
    row = table.put_apart(event)
    table.begin(row)
    return row


def test_only_the_table_changes_a_row():
    """The parts of a row are frozen, so any change is an assignment to one of its own fields."""
    writers = set()
    for path in Path(plugin_host.__file__).parent.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            is_write = isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)
            if is_write and node.attr in Row.__struct_fields__:
                writers.add((path.name, ast.unparse(node.value)))
    others = {(file, name) for file, name in writers if file != "table.py" and name != "self"}
    assert ("table.py", "row") in writers
    assert others == NAMESAKES


def test_a_change_of_phase_that_is_not_listed_is_refused(table):
    row = running(table, deploy(1))
    with pytest.raises(AssertionError, match=r"Running\(.* → Running\("):
        table.begin(row)
    table.end(row, OutcomeState.HANDLED)
    with pytest.raises(AssertionError, match=r"Ended\(.* → Detached\("):
        table.detach(row, "a member to post it")
    assert row.state is OutcomeState.HANDLED


def test_a_dropped_row_is_a_failure_only_if_it_has_failed_before(table):
    table.fail(Row(deploy(1)))
    retry = table.put_apart(deploy(1), is_retry=True)
    new = table.put_apart(deploy(2))
    table.drop([retry, new])
    assert (retry.phase, new.phase) == (FAILED, Dropped())


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_a_row_that_waits_again_counts_as_begun_only_if_it_was_cut_off(table, is_cut_off):
    row = running(table, deploy(1))
    table.allow(row, "boot")
    table.mark_begun(row, "ticket")
    table.put_back(row, is_cut_off=is_cut_off)
    assert row.clearance == Clearance("boot", is_begun=is_cut_off)


def test_a_retry_inherits_nothing_from_the_time_before_its_failure(table):
    row = running(table, deploy(1))
    table.mark_begun(row)
    table.put_back(row, Pacing(due=5.0, repeats=2), is_cut_off=True)
    table.drop_from_queue(row, "audit")
    table.fail(row)
    assert table.put_apart(deploy(1), is_retry=True) is row
    assert (row.phase, row.opening.dropped_from) == (Waiting(row.key), frozenset())


@pytest.mark.parametrize(("has_started", "state"), [(False, "waiting"), (True, "running")])
def test_the_records_of_work_hold_only_once_it_has_started(table, has_started, state):
    row = running(table, deploy(1))
    table.take_for_work(row, {"a": RunRecord("deploy", "waiting")})
    table.stage_runs(row, {"a": RunRecord("deploy", "running")})
    if has_started:
        table.confirm_runs(row)
    table.put_back(row)
    assert row.runs["a"].state == state
