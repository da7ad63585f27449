"""What becomes of an event whose hook fails, and of an answer that cannot be sent."""

import json

import pytest

from serfd.base.errors import ConfigError
from serfd.hooks import Struct, hookimpl

pytestmark = pytest.mark.usefixtures("both_modes")


class Recorder:
    """Its database is away for the first `failures` calls."""

    failures = 0

    def __init__(self, agent):
        self.agent, self.rows, self.times = agent, [], []

    @hookimpl
    async def user_event(self, event):
        self.times.append(self.agent.uptime)
        if self.failures:
            self.failures -= 1
            if event.name == "hang":
                await self.agent.sleep(1000)  # hangs, on virtual time, until `hook_timeout`
            raise OSError("the database is locked")
        self.rows.append(event.name)

    @hookimpl
    def query(self, query):
        return "x" * int(query.name)


def send(cluster, *names):
    with cluster.errors_allowed():
        with cluster.hold():
            for name in names:
                cluster.user_event(name, coalesce=False)
        cluster.run(100)


@pytest.mark.parametrize("first", ["raise", "hang"])
def test_an_event_whose_hook_fails_counts_as_lost(serf_cluster, first):
    cluster = serf_cluster(2)
    recorder = cluster.load(Recorder)
    recorder.failures = 1
    send(cluster, first, "next")
    assert (recorder.rows, cluster.stats().lost) == (["next"], 1)


@pytest.mark.parametrize("first", ["raise", "hang"])
def test_event_retries_repeats_an_event_before_later_ones(serf_cluster, first):
    cluster = serf_cluster(2)
    recorder = cluster.load(Recorder, event_retries=3, hook_timeout="1ms")
    recorder.failures = 3
    send(cluster, first, "next")
    assert (recorder.rows, cluster.stats().lost) == ([first, "next"], 0)
    assert [round(time - recorder.times[0]) for time in recorder.times] == [0, 1, 3, 7, 7]
    assert cluster.stats().state == "running"


@pytest.mark.parametrize(("table", "attempts"), [({"durable": True}, 1), ({"event_retries": 2}, 3)])
def test_after_its_last_attempt_an_event_is_set_aside(serf_cluster, table, attempts):
    cluster = serf_cluster(2)
    recorder = cluster.load(Recorder, **table)
    recorder.failures = 2 * attempts - 1  # the next event has all its attempts again
    send(cluster, "poison", "next")
    assert (recorder.rows, cluster.stats().lost) == (["next"], 1)
    stored = json.loads((recorder.agent.state_dir / "set-aside.jsonl").read_text())
    assert stored["event"]["name"] == "poison"
    assert "is not repeated, with event_retries = " in cluster.log


def test_an_event_that_waits_for_its_retry_reaches_the_corrected_plugin(serf_cluster):
    cluster = serf_cluster(2)
    recorder = cluster.load(Recorder, event_retries=100)
    recorder.failures = 1000
    send(cluster, "kept")
    assert cluster.stats().state == "failing"
    assert cluster.reload(event_retries=100) is recorder
    assert cluster.reload(event_retries=1).rows == ["kept"]


@pytest.mark.parametrize("value", [-1, True, "3", 1.5])
def test_event_retries_must_be_a_count(serf_cluster, value):
    with pytest.raises(ConfigError, match=r"'event_retries' .* expected a whole number"):
        serf_cluster(1).load(Recorder, event_retries=value)


def test_a_plugin_keeps_its_own_setting_of_that_name(serf_cluster):
    class Own(Recorder):
        class Settings(Struct):
            event_retries: int

        def __init__(self, agent, settings):
            super().__init__(agent)

    cluster = serf_cluster(2)
    own = cluster.load(Own, event_retries=5)
    own.failures = 1
    send(cluster, "once")
    assert len(own.times) == 1


def test_an_answer_that_is_too_long_is_an_error_of_the_plugin(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(Recorder)
    assert cluster.query("10")
    assert cluster.stats().errors == 0
    assert not cluster.query("2000")
    assert cluster.stats().errors == 1
    assert "has 2000 bytes, more than query_response_size_limit" in cluster.stats().last_error
