"""A problem that is over in a moment stays listed for a while, but grows no older meanwhile."""

import pytest

from serfd.hooks import PASSING_TIME
from serfd.plugin_host.hook_calls import START
from tests.agent.problem_plugins import Listener, Part, read

pytestmark = pytest.mark.slow


def stall(daemon):
    caller = daemon.host._runners["part"]._caller
    caller._seconds = iter([0.0, 0.12]).__next__
    caller._run_timed(START, lambda: None)
    caller._seconds = None


def accuse(daemon):
    for _ in range(3):
        daemon.agent.problem_list.symptoms.accused("n1", "suspected")


@pytest.mark.parametrize("happen", [stall, accuse])
def test_it_is_due_only_when_it_has_recurred_for_a_minute(serf_cluster, happen):
    cluster = serf_cluster(2)
    listener, _ = cluster.load(Listener), cluster.load(Part, on="n2", own_process=False)
    daemon = cluster._hosts["n2"].daemon
    for pause in (10, 2 * PASSING_TIME):
        happen(daemon)
        cluster.run(pause)
        assert (len(cluster.problems(on="n2")), read(cluster, listener).problems) == (1, [])
    happen(daemon)
    for pause in (3, 2 * PASSING_TIME):
        cluster.run(pause)
        assert [each.due_in for each in read(cluster, listener).problems] == [0]
