"""A hook that keeps raising `RetryLater` is a problem until it goes on."""

import pytest

from serfd.hooks import RetryLater, hookimpl


class History:
    def __init__(self, agent):
        self.agent, self.pause, self.postpones, self.names = agent, 2, {"a", "b"}, []

    @hookimpl
    def user_event(self, event):
        if event.name in self.postpones:
            raise RetryLater(self.pause)
        self.names.append(event.name)


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("pause", [2, 100])
def test_an_event_that_is_postponed_for_a_minute(serf_cluster, caplog, own_process, pause):
    cluster = serf_cluster(2)
    history = cluster.load(History, own_process=own_process)
    history.pause = pause
    for name in "acd":
        cluster.user_event(name)
    cluster.run(45)
    assert not history.agent.problems()
    cluster.run(20)
    [problem] = history.agent.problems()
    assert (problem.subject, problem.severity) == ("history queue", "warning")
    assert "user_event has postponed an event" in problem.cause
    cluster.run(70)
    assert caplog.text.count("its events are held up") == 1
    history.postpones.clear()
    cluster.run(pause + 1)
    assert (history.names, history.agent.problems()) == (["a", "c", "d"], [])


def test_each_event_has_a_minute_of_its_own(serf_cluster, caplog):
    cluster = serf_cluster(1)
    history = cluster.load(History)
    for name in "ab":
        cluster.user_event(name)
    cluster.run(40)
    history.postpones.remove("a")
    cluster.run(40)
    assert (history.names, history.agent.problems()) == (["a"], [])
    cluster.unload("history")
    cluster.run(60)
    assert "held up" not in caplog.text
