"""A table knows the order of its results although the clock is set back."""

from types import SimpleNamespace

import pytest

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import MemberEvent, MemberEventKind
from serfd.plugin_host.delivery.row import Row
from tests.plugin_host.tables import new_table


@pytest.mark.parametrize("fails_first", [False, True])
def test_only_a_later_success_makes_up_for_a_failed_change(serf_cluster, fails_first):
    cluster = serf_cluster(3)
    clock = SimpleNamespace(date=10_000.0)
    table = new_table(date=lambda: clock.date, find_member=cluster.member)

    def join_of(*names):
        return Row(MemberEvent(MemberEventKind.JOIN, tuple(map(cluster.member, names))))

    failure = join_of("n1", "n2")
    steps = [lambda: table.end(join_of("n1"), OutcomeState.HANDLED), lambda: table.fail(failure)]
    for step in reversed(steps) if fails_first else steps:
        step()
        clock.date -= 600
    table.end(join_of("n2"), OutcomeState.HANDLED)
    assert failure.listing.is_superseded == fails_first
