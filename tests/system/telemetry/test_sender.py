"""What is sent to sinks, and when; time is virtual."""

import gc
import re
from collections.abc import Iterator, Sequence

import pytest
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from serfd.base.metrics import Metrics
from serfd.system.telemetry.sender import FLUSH_INTERVAL, Telemetry


class RecordingSink:
    """A sink that keeps the lines it is given."""

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.is_stopped = False
        self.fails = False

    def send(self, lines: Sequence[bytes]) -> None:
        if self.fails:
            raise OSError(24, "Too many open files")
        assert lines
        self.lines += lines

    def stop(self) -> Deferred[None]:
        self.is_stopped = True
        return succeed(None)

    def take(self) -> list[str]:
        """Lines since the last call, without Serf's prefix, and without those of this process."""
        lines, self.lines = self.lines, []
        shown = [line.removeprefix("serf-agent.") for line in b"".join(lines).decode().splitlines()]
        return [line for line in shown if "runtime." not in line]


@pytest.fixture
def sink() -> RecordingSink:
    return RecordingSink()


@pytest.fixture
def telemetry(metrics: Metrics, sink: RecordingSink, clock: Clock) -> Iterator[Telemetry]:
    made = Telemetry(metrics, [sink], clock, host="vm.example.org")
    made.start()
    sink.take()
    yield made
    made.stop()


@pytest.mark.usefixtures("telemetry")
def test_counters_that_have_grown_are_sent_each_time_and_nothing_else(
    metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    metrics.count("serf.member.join")
    metrics.count("memberlist.udp.sent", 178)
    clock.advance(FLUSH_INTERVAL)
    assert sink.take() == ["serf.member.join:1.000000|c", "memberlist.udp.sent:178.000000|c"]
    metrics.count("memberlist.udp.sent", 2)
    metrics.count("memberlist.udp.sent", 3)
    clock.advance(FLUSH_INTERVAL)
    assert sink.take() == ["memberlist.udp.sent:5.000000|c"]
    clock.advance(FLUSH_INTERVAL)
    assert sink.take() == []


@pytest.mark.usefixtures("telemetry")
def test_sending_goes_on_after_a_failure(
    metrics: Metrics, sink: RecordingSink, clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    sink.fails = True
    for _ in range(20):
        metrics.count("serf.member.join")
        clock.advance(FLUSH_INTERVAL)
    assert 1 <= caplog.text.count("Sending metrics failed") <= 3
    sink.fails = False
    metrics.count("serf.member.leave")
    clock.advance(FLUSH_INTERVAL)
    assert "serf.member.leave:1.000000|c" in sink.take()


def test_what_was_counted_before_the_start_is_sent_too(
    metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    metrics.count("serf.member.join")
    telemetry = Telemetry(metrics, [sink], clock, host="vm")
    telemetry.start()
    assert sink.take() == ["serf.member.join:1.000000|c"]
    telemetry.stop()


@pytest.mark.usefixtures("telemetry")
def test_samples_are_sent_one_by_one_and_durations_in_milliseconds(
    metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    metrics.sample("memberlist.probeNode", 0.000469931)
    metrics.sample("serf.msgs.sent", 17)
    metrics.sample("memberlist.probeNode", 1.5)
    clock.advance(FLUSH_INTERVAL)
    assert sink.take() == [
        "memberlist.probeNode:0.469931|ms",
        "serf.msgs.sent:17.000000|ms",
        "memberlist.probeNode:1500.000000|ms",
    ]


@pytest.mark.usefixtures("telemetry")
def test_gauges_are_sent_every_second_with_the_hosts_name(
    metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    metrics.gauge("memberlist.health.score", 2)
    clock.pump([FLUSH_INTERVAL] * 9)
    assert sink.take() == []
    clock.pump([FLUSH_INTERVAL] * 11)
    assert sink.take() == ["vm.example.org.memberlist.health.score:2.000000|g"] * 2


def test_the_process_is_measured_every_second(
    metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    telemetry = Telemetry(metrics, [sink], clock, host="vm.example.org")
    telemetry.start()
    gc.collect()
    clock.advance(1.0)
    telemetry.stop()
    sent = b"".join(sink.lines).decode()
    for name in (
        "num_goroutines", "alloc_bytes", "sys_bytes", "heap_objects", "total_gc_runs",
        "total_gc_pause_ns",
    ):  # fmt: skip
        found = re.findall(rf"serf-agent\.vm\.example\.org\.runtime\.{name}:(.*)\|g\n", sent)
        assert float(found[-1]) > 0, name
    pauses = re.findall(r"serf-agent\.runtime\.gc_pause_ns:(.*)\|ms\n", sent)
    assert sum(map(float, pauses)) >= metrics.gauges["runtime.total_gc_pause_ns"]


def test_stop_sends_the_rest_and_stops_the_sinks(
    telemetry: Telemetry, metrics: Metrics, sink: RecordingSink, clock: Clock
) -> None:
    metrics.count("serf.member.left")
    done: list[object] = []
    telemetry.stop().addCallback(done.append)
    assert sink.take() == ["serf.member.left:1.000000|c"]
    assert sink.is_stopped
    assert done
    assert clock.getDelayedCalls() == []
    callbacks = len(gc.callbacks)
    telemetry.stop()
    assert len(gc.callbacks) == callbacks
