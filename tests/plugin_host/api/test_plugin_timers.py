"""The timers of one plugin."""

import pytest

from tests.plugin_host.idle import Idle


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(1)


def test_timers_start_and_end_with_the_plugin(cluster):
    called = []

    class Timed(Idle):
        def __init__(self, agent):
            super().__init__(agent)
            agent.every(10, called.append, "every")
            end = agent.every(1, called.append, "ended")
            agent.later(5, called.append, "later")
            end()

    agent = cluster.load(Timed).agent
    cluster.run(21)
    assert called == ["later", "every", "every"]
    agent.later(20, called.append, "never")
    cluster.unload()
    cluster.run(30)
    assert called == ["later", "every", "every"]


def test_a_subscription_may_end_others_and_set_timers_when_the_plugin_stops(cluster):
    agent, called = cluster.load(Idle).agent, []
    agent.at_stop(lambda: (end(), agent.later(1, called.append, "never")))
    end = agent.at_stop(lambda: called.append("second"))
    cluster.unload()
    cluster.run(2)
    assert called == ["second"]


def test_an_interval_must_be_longer_than_0(cluster):
    with pytest.raises(ValueError, match="an interval of 0 s, expected more than 0"):
        cluster.load(Idle).agent.every(0, lambda: None)


def test_the_arguments_of_a_timer_are_passed_to_its_function_which_keeps_its_name(cluster):
    def report(number, word=""):
        raise ValueError(number, word)

    agent = cluster.load(Idle).agent
    agent.later(1, report, 1)
    end = agent.every(2, report, 2, word="two")
    with cluster.errors_allowed():
        cluster.run(1.5)
        assert cluster.stats().last_error == "report(): ValueError: (1, '')"
        cluster.run(1)
        assert cluster.stats().last_error == "report(): ValueError: (2, 'two')"
    end()


class Backup:
    def __init__(self, agent):
        self.agent, self.error = agent, OSError("the disk is full")

    async def back_up(self):
        if self.error:
            raise self.error

    async def hang(self):
        await self.agent.sleep(1000)


@pytest.mark.slow
@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(("interval", "failures"), [(10, 3), (1800, 2), (3600, 1)])
def test_a_repeated_function_that_keeps_failing_is_a_problem_until_it_succeeds(
    cluster, own_process, interval, failures
):
    plugin = cluster.load(Backup, own_process=own_process)
    plugin.agent.every(interval, plugin.back_up)
    plugin.agent.every(interval / 2, lambda: None)
    with cluster.errors_allowed():
        cluster.run(failures * interval - 1)
        assert not cluster.problems()
        cluster.run(2)
    [problem] = cluster.problems()
    assert problem.cause == "plugin backup is failing: back_up(): OSError: the disk is full"
    assert (cluster.stats().state, problem.is_outage) == ("failing", False)
    plugin.error = None
    cluster.run(interval)
    assert not cluster.problems()


def test_the_problem_of_a_function_that_hangs_ends_with_its_timer(cluster):
    plugin = cluster.load(Backup, hook_timeout="1s")
    cancel = plugin.agent.every(1, plugin.hang)
    with cluster.errors_allowed():
        cluster.run(6.5)
    assert "hang() did not finish in time" in cluster.problems()[0].cause
    cancel()
    assert not cluster.problems()


def test_the_problem_of_a_timer_ends_with_the_plugins_process(cluster):
    plugin = cluster.load(Backup, own_process=True)
    plugin.agent.every(1, plugin.back_up)
    with cluster.errors_allowed():
        cluster.run(4)
        cluster._hosts["n1"].daemon.plugins[0].child.kill("crashed")
        cluster.run(4)
    assert not cluster.problems()
