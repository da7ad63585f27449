"""Log lines that strangers can cause: at most one of each kind a second, and names are cut."""

import logging
from collections.abc import Callable

import pytest

from serfd.base.limits import EVENT_LINES_BURST, EVENT_LINES_RATE
from serfd.protocol.context import Context, Log
from serfd.protocol.wire.serf_messages import Relay, SerfMessage
from tests.contexts import new_context
from tests.one_node import OneNode
from tests.protocol.serf.messages import query

FLOODS: dict[str, Callable[[int], SerfMessage]] = {
    "relays": lambda n: Relay(bytes(4), n, f"stranger {n}", b"\x05"),
    "filters": lambda n: query(id=n, filters=(b"\x07",)),
    "internal queries": lambda n: query(id=n, name="_serf_" + "\x00" * 9000),
    "names of queries": lambda n: query(id=n, name="q" * 9000, filters=(b"\x07",)),
}


@pytest.mark.parametrize("flood", FLOODS)
def test_a_flood_is_one_line_a_second(flood: str, caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2", "n3")
    caplog.clear()
    for now in (0.0, 1.1):
        one.now = now
        for number in range(50):
            one.hear_serf(FLOODS[flood](number + int(now) * 100))
    lines = [record.getMessage() for record in caplog.records]
    assert len(lines) == 2
    assert lines[1].endswith("(49 more suppressed)")
    assert max(map(len, lines)) < 1000


def serf_log() -> tuple[Log, Context]:
    context = new_context(log="test")
    return context.log, context


@pytest.mark.parametrize("level", ["WARNING", "ERROR"])
def test_lines_of_different_kinds_do_not_displace_each_other(
    level: str, caplog: pytest.LogCaptureFixture
) -> None:
    log, context = serf_log()
    limited = log.warn_limited if level == "WARNING" else log.error_limited
    for _ in range(2):
        limited("a", "line of %s", "a")
        limited("b", "line of %s", "b")
    context.now = 1.0
    limited("a", "line of %s", "a")
    found = [(record.levelname, record.getMessage()) for record in caplog.records]
    assert found == [
        (level, "line of a"),
        (level, "line of b"),
        (level, "line of a (1 more suppressed)"),
    ]


@pytest.mark.slow
def test_a_mass_join_is_logged_completely_and_endless_changes_are_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    log, context = serf_log()
    for number in range(int(EVENT_LINES_BURST) + 100):
        log.member("join", "EventMemberJoin: m%d", number)
        log.member("failed", "EventMemberFailed: m%d", number)
    assert caplog.text.count("EventMemberJoin") == EVENT_LINES_BURST
    assert caplog.text.count("EventMemberFailed") == EVENT_LINES_BURST
    caplog.clear()
    context.now = 10.0
    for number in range(1000):
        log.member("join", "EventMemberJoin: m%d", number)
    assert caplog.text.count("EventMemberJoin") == 10 * EVENT_LINES_RATE
