"""`deliveries -all` sends the row of a script in the background in a form that 0.15.0 reads."""

import pytest

from tests.plugins.script.test_runs import HANGS, deploys

__all__ = ["deploys"]

pytestmark = pytest.mark.slow


def test_the_asker_keeps_the_mark_and_reports_no_unknown_part(deploys):
    fleet = deploys(HANGS, waits=False)
    fleet.deploy()
    (row,) = fleet.rows_of_all()
    assert fleet.agent("n1").problems() == []
    assert row["in_background"] is True
