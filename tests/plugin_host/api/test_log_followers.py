"""A plugin that reads the log while it is written."""

import logging

import pytest
from twisted.internet.defer import Deferred

from serfd.plugin_host.api.subscriptions import LOG_INTERVAL
from serfd.system.logs.ring import LINES_KEPT
from tests.plugin_host.idle import Idle
from tests.system.logs.records import without_time

log = logging.getLogger("serfd.serf.n1")
ONE_POLL = 1.1 * LOG_INTERVAL


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(1)


@pytest.fixture
def agent(cluster):
    return cluster.load(Idle).agent


def test_a_follower_gets_the_last_lines_and_then_new_ones_together(cluster, agent):
    received = []

    def listen(lines):
        received.append([without_time(line) for line in lines])
        log.error("not heard")

    log.error("old")
    end = agent.follow_log(listen, "WARN")
    log.error("new")
    cluster.run(4 * ONE_POLL)
    assert received == [["[ERR] serf.n1: old", "[ERR] serf.n1: new"]]
    log.warning("third")
    log.info("not important")
    cluster.run(ONE_POLL)
    assert received[1:] == [["[WARN] serf.n1: third"]]
    end()
    log.error("late")
    cluster.run(3 * ONE_POLL)
    assert len(received) == 2


def test_a_slow_follower_gets_the_newest_lines(cluster, agent):
    received, gate = [], Deferred()

    async def listen(lines):
        received.append(lines)
        await gate

    agent.follow_log(listen, "WARN")
    log.error("first")
    cluster.run(ONE_POLL)
    for number in range(LINES_KEPT + 5):
        log.error("line %d", number)
    cluster.run(3 * ONE_POLL)
    assert len(received) == 1
    gate.callback(None)
    cluster.run(ONE_POLL)
    assert len(received[1]) == LINES_KEPT
    assert received[1][0].endswith("line 5")


def test_a_follower_that_fails_does_not_get_the_log_of_its_own_error(cluster, agent):
    def listen(lines):
        raise ValueError("no such luck")

    agent.follow_log(listen, "TRACE")
    with cluster.errors_allowed():
        for _ in range(3):
            log.error("one")
            cluster.run(ONE_POLL)
    found = cluster.stats()
    assert (found.errors, found.last_error) == (1, "listen(): ValueError: no such luck")


def test_all_followers_end_with_the_plugin(cluster, agent):
    received = []
    agent.follow_log(received.append, "WARN")
    cluster.unload()
    log.error("late")
    cluster.run(3 * ONE_POLL)
    assert received == []
