"""A failed function of `watch` or `Owners.on_change` is called again."""

import pytest

from serfd.hooks import Owners, RetryLater, Selection

KINDS = pytest.mark.parametrize("kind", ["watch", "async watch", "on_change"])


def follower(kind, times, errors):
    class Follower:
        def __init__(self, agent):
            self.agent = agent
            if kind == "on_change":
                self.source = Owners(agent, settle=0)
                self.source.on_change(self.later)
            else:
                self.source = agent.watch(Selection(), self.now if kind == "watch" else self.later)

        def now(self, _=None):
            times.append(self.agent.reactor.seconds())
            if errors:
                raise errors.pop()

        async def later(self, _=None):
            if errors[-1:] == ["hang"]:
                times.append(self.agent.reactor.seconds())
                errors.pop()
                await self.agent.sleep(1000)  # hangs, on virtual time, until `hook_timeout`
            self.now()

    return Follower


def offsets(times):
    return [round(each - times[0]) for each in times]


@KINDS
def test_the_pauses_double_until_a_call_succeeds(serf_cluster, kind):
    cluster, times = serf_cluster(1), []
    with cluster.errors_allowed():
        cluster.load(follower(kind, times, [OSError("503")] * 4))
        cluster.run(200)
    assert (offsets(times), cluster.stats().errors) == ([0, 1, 3, 7, 15], 4)


@KINDS
def test_retry_later_sets_the_pause_and_is_no_error(serf_cluster, kind):
    cluster, times = serf_cluster(1), []
    cluster.load(follower(kind, times, [RetryLater(50)]))
    cluster.run(200)
    assert offsets(times) == [0, 50]


@pytest.mark.parametrize("kind", ["async watch", "on_change"])
def test_a_call_that_has_timed_out_is_repeated(serf_cluster, kind):
    cluster, times = serf_cluster(1), []
    with cluster.errors_allowed():
        cluster.load(follower(kind, times, ["hang"]), hook_timeout="5s")
        cluster.run(200)
    assert offsets(times) == [0, 6]


@KINDS
def test_nothing_is_repeated_after_close(serf_cluster, kind):
    cluster, times = serf_cluster(1), []
    cluster.load(follower(kind, times, [RetryLater(50)])).source.close()
    cluster.run(200)
    assert len(times) == 1


@KINDS
@pytest.mark.parametrize("ends_by", ["success", "close"])
def test_three_failures_in_a_row_are_a_problem(serf_cluster, kind, ends_by):
    cluster = serf_cluster(1)
    with cluster.errors_allowed():
        plugin = cluster.load(follower(kind, [], [OSError("503")] * 4))
        cluster.run(2)
        assert not cluster.problems()
        cluster.run(2)
        assert [each.cause.endswith("OSError: 503") for each in cluster.problems()] == [True]
        if ends_by == "close":
            plugin.source.close()
        else:
            cluster.run(20)
    assert not cluster.problems()


@KINDS
def test_retry_later_is_no_problem(serf_cluster, kind):
    cluster = serf_cluster(1)
    cluster.load(follower(kind, [], [RetryLater(1)] * 20))
    cluster.run(10)
    assert not cluster.problems()
