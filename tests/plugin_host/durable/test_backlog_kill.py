"""A kill during a backlog interrupts only the event that is under way."""

import pytest

from serfd.plugin_host.child.position import FILE
from tests.plugin_host.dead_letters.conftest import operate, snapshots

__all__ = ["operate", "snapshots"]

NUMBERS = [str(number) for number in range(220)]


def killed_in_a_backlog(op, at, before_restart=lambda: None):
    op.slow = {"0", at}
    op.send(*NUMBERS, wait=0)
    op.wait(5)
    op.slow.remove("0")
    while op.begun[-1] != at:  # so that the ends of the last events are not yet stored
        op.wait(0.005)
    op.cluster.simulation.kill("n1")
    op.cluster._hosts["n1"].end()
    op.slow.clear()
    before_restart()
    op.cluster.restart("n1")
    op.wait(10)
    return [what for what, state in op.states().items() if state == "failed"]


@pytest.mark.parametrize("at", ["1", "2", "41", "45", "56"])
def test_the_events_behind_it_run_and_none_runs_twice(operate, at):
    op = operate()
    assert killed_in_a_backlog(op, at) == [at]
    assert op.begun == NUMBERS


def test_without_the_position_no_event_runs_twice(operate, tmp_path):
    op = operate()
    failed = killed_in_a_backlog(op, "45", (tmp_path / "job" / FILE).unlink)
    assert len(failed) > 1
    assert sorted(op.begun) == sorted(set(op.begun))
    assert {*op.begun, *failed} == set(NUMBERS)
