"""A node that is isolated logs it: once, then every ten minutes, and when it is over."""

import logging
from collections.abc import Callable
from typing import TypeAlias

import pytest

from serfd.config.durations import Seconds
from serfd.protocol.serf.trust import LOG_INTERVAL
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode

REMEMBERED = ("alive: n2 10.0.0.2:7946", "alive: n3 10.0.0.3:7946")


Lines: TypeAlias = Callable[[], list[tuple[str, str]]]


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture) -> Lines:
    """Return the log lines about isolation since the last call, each with its level."""
    logging.getLogger("serfd").propagate = True
    caplog.set_level(logging.INFO, "serfd")

    def logged() -> list[tuple[str, str]]:
        records = [(r.levelname, r.getMessage()) for r in caplog.records]
        caplog.clear()
        return [(level, text) for level, text in records if "solated" in text]

    return logged


def isolated(one: OneNode) -> str:
    return one.node.stats()["isolated"]


def test_a_node_that_never_had_another_member_is_alone_but_not_isolated(logged: Lines) -> None:
    one = OneNode()
    one.run_until(3600)
    assert isolated(one) == "false"
    assert logged() == []


def test_a_node_is_isolated_from_the_last_failure_until_a_member_is_back(logged: Lines) -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n9"))
    assert isolated(one) == "false"
    assert logged() == []
    one.hear(Dead(1, "n3", "n9"))
    assert isolated(one) == "true"
    assert logged() == [("WARNING", "Isolated: no other member is alive; looking for 2")]
    one.now = 90.0
    one.hear(OneNode.alive("n3", 2), source="n3")
    assert isolated(one) == "false"
    assert logged() == [("INFO", "No longer isolated, after 90 s")]
    one.run_until(3600, answering=["n3"])
    assert logged() == []


def test_isolation_is_logged_every_ten_minutes_and_counts_members_that_were_reaped(
    logged: Lines,
) -> None:
    one = OneNode("n2", reconnect_timeout=Seconds(60.0))
    one.hear(Dead(1, "n2", "n9"))
    one.run_until(3.5 * LOG_INTERVAL)
    assert one.statuses() == {"n1": "alive"}
    assert isolated(one) == "true"
    line = ("WARNING", "Isolated: no other member is alive; looking for 1")
    assert logged() == [line] * 4


def test_a_node_that_all_others_have_left_is_alone_but_not_isolated(logged: Lines) -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n2"))
    one.hear(Dead(1, "n3", "n3"))
    one.run_until(3 * LOG_INTERVAL)
    assert isolated(one) == "false"
    assert logged() == []


def test_a_node_is_isolated_if_some_left_and_some_failed(logged: Lines) -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n2"))
    one.hear(Dead(1, "n3", "n9"))
    assert isolated(one) == "true"


def test_a_node_is_no_longer_isolated_when_the_failed_members_are_forced_to_leave(
    logged: Lines,
) -> None:
    one = OneNode("n2")
    one.hear(Dead(1, "n2", "n9"))
    assert isolated(one) == "true"
    one.node.force_leave(one.now, "n2", prune=False)
    assert isolated(one) == "false"
    logged()
    one.run_until(2 * LOG_INTERVAL)
    assert [text for _, text in logged()] == ["No longer isolated, after 600 s"]


def test_a_restarted_node_is_isolated_and_logs_it_when_no_member_answers(logged: Lines) -> None:
    one = OneNode(remembered=REMEMBERED)
    one.run_until(0.0)
    assert isolated(one) == "true"
    for _ in REMEMBERED:
        [(stream, _)] = one.connects()
        assert logged() == []
        one.node.stream_closed(one.now, stream, "connection refused")
    assert [level for level, _ in logged()] == ["WARNING"]
    one.hear(OneNode.alive("n2"))
    assert isolated(one) == "false"


@pytest.mark.slow
def test_a_restarted_node_that_rejoins_logs_nothing(logged: Lines) -> None:
    one = OneNode(remembered=REMEMBERED)
    one.hear(OneNode.alive("n2"))
    one.run_until(3600, answering=["n2"])
    assert isolated(one) == "false"
    assert logged() == []


def test_a_node_that_leaves_is_not_isolated(logged: Lines) -> None:
    one = OneNode("n2")
    one.node.leave(one.now)
    one.hear(Dead(1, "n2", "n9"))
    one.run_until(2 * LOG_INTERVAL)
    assert isolated(one) == "false"
    assert logged() == []


def test_a_node_that_leaves_while_isolated_does_not_log_it_again(logged: Lines) -> None:
    one = OneNode("n2")
    one.hear(Dead(1, "n2", "n9"))
    one.node.leave(one.now)
    logged()
    one.run_until(2 * LOG_INTERVAL)
    assert isolated(one) == "false"
    assert logged() == []


def test_each_isolation_is_measured_from_its_own_start(logged: Lines) -> None:
    one = OneNode("n2")
    for life, start in ((1, 100.0), (2, 200.0)):
        one.now = start
        one.hear(Dead(life, "n2", "n9"))
        one.now = start + 30.0
        one.hear(OneNode.alive("n2", life + 1))
    lines = [line for level, line in logged() if level == "INFO"]
    assert lines == ["No longer isolated, after 30 s"] * 2
