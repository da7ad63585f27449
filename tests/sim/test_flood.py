"""A burst of user events in a small cluster."""

import pytest

from serfd.events import UserEvent
from tests.sim.clusters import make


@pytest.mark.slow
@pytest.mark.parametrize(("size", "loss", "unlinked"), [(10, 0, ["n1", "n5"]), (5, 0.25, [])])
def test_a_thousand_events_reach_all_in_order_within_a_second_and_a_half(size, loss, unlinked):
    cluster = make(size, 1, loss=loss)
    cluster.run(5)
    with cluster.cut(["n0"], unlinked):
        for number in range(1000):
            cluster.user_event("n0", str(number), bytes(100))
        cluster.run(1.5)
    for process in cluster.running:
        heard = [int(event.name) for _, event in process.events if isinstance(event, UserEvent)]
        assert heard == list(range(1000))
