"""Lines that wait for a server, and the log of an outage."""

import pytest

from serfd.base.metrics import Metrics
from serfd.system.telemetry.sinks import WAITING_MAX, LineBuffer, OutageLog


def test_lines_are_taken_once_in_order(metrics: Metrics) -> None:
    buffer = LineBuffer(metrics, "agent.statsd.dropped")
    buffer.add([b"a\n", b"b\n"])
    buffer.add([b"c\n"])
    assert buffer.take() == [b"a\n", b"b\n", b"c\n"]
    assert buffer.take() == []
    assert metrics.counters == {}


def test_a_full_buffer_drops_the_oldest_lines_and_counts_them(metrics: Metrics) -> None:
    buffer = LineBuffer(metrics, "agent.statsd.dropped")
    lines = [b"%d\n" % number for number in range(WAITING_MAX + 7)]
    buffer.add(lines[:WAITING_MAX])
    buffer.add(lines[WAITING_MAX:])
    assert metrics.counters == {"agent.statsd.dropped": 7}
    assert buffer.take() == lines[7:]


def test_an_outage_is_logged_at_its_start_and_at_its_end(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    log = OutageLog("statsd at 10.0.0.1:8125")
    log.succeeded()
    log.failed("no such host")
    log.failed("Permission denied")
    log.succeeded()
    log.succeeded()
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [
        ("WARNING", "Cannot send metrics to statsd at 10.0.0.1:8125, retrying: no such host"),
        ("INFO", "Sending metrics to statsd at 10.0.0.1:8125 again"),
    ]
