"""Sends a node's metrics to statsd and statsite, in Serf's form (spec/agent 10).

A *sink* is one such server. It gets lines of the form `NAME:VALUE|KIND`: gauges with their current
values, counters with their increase, and each single sample.
"""

import logging
from collections.abc import Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import LoopingCall

from serfd.base.limits import LimitedLog
from serfd.base.metrics import Metrics, factor, line_name
from serfd.system.telemetry.process_figures import GarbagePauses, measure_process
from serfd.system.telemetry.sinks import Reactor, Sink

FLUSH_INTERVAL: Final = 0.1
"""Seconds between two searches for new values."""
GAUGE_INTERVAL: Final = 1.0
"""Seconds after which all gauges are sent again."""

_log = logging.getLogger("serfd.agent")


@dataclass(eq=False, repr=False)
class Telemetry:
    """Sends what is new in a node's metrics to the sinks, from `start` to `stop`."""

    _metrics: Metrics
    _sinks: Sequence[Sink]
    _reactor: Reactor
    _: KW_ONLY
    host: str
    """This machine's name, which becomes a part of the gauges' names."""

    def __post_init__(self) -> None:
        self._sent: dict[str, float] = {}
        """Each counter's value when it was last sent."""
        self._gauges_due = 0.0
        self._pauses = GarbagePauses()
        self._loop = LoopingCall(self._flush_due)
        self._limited_log = LimitedLog(_log, rate=0.1)
        self._loop.clock = self._reactor

    def start(self) -> None:
        """Start sending; the first lines include what was counted before."""
        self._metrics.keep_raw()
        self._pauses.start()
        _ = self._loop.start(FLUSH_INTERVAL)

    def stop(self) -> Deferred[Any]:
        """Send the rest. Fires when the sinks have sent it."""
        if self._loop.running:
            self._loop.stop()
            self._flush()
        self._pauses.stop()
        return DeferredList([sink.stop() for sink in self._sinks])

    def _flush_due(self) -> None:
        try:
            self._flush()
        except Exception:  # noqa: BLE001 - logged; an exception would end the loop for good
            self._limited_log(
                logging.ERROR,
                "flush",
                self._reactor.seconds(),
                "Sending metrics failed",
                exc_info=True,
            )

    def _flush(self) -> None:
        lines = [*self._gauge_lines(), *self._counter_lines(), *self._sample_lines()]
        if lines:
            for sink in self._sinks:
                sink.send(lines)

    def _gauge_lines(self) -> Iterator[bytes]:
        now = self._reactor.seconds()
        if now < self._gauges_due:
            return
        # The gauges go with every tenth flush. They are due half a flush interval before that one,
        # so that it sends them even if it comes slightly early.
        self._gauges_due = now + GAUGE_INTERVAL - FLUSH_INTERVAL / 2
        measure_process(self._metrics)
        self._metrics.gauge("runtime.total_gc_pause_ns", self._pauses.total)
        for name, value in self._metrics.gauges.items():
            yield _line(line_name(name, self.host), value, "g")

    def _counter_lines(self) -> Iterator[bytes]:
        for name, value in self._metrics.counters.items():
            new = value - self._sent.get(name, 0)
            if new:
                self._sent[name] = value
                yield _line(line_name(name), new, "c")

    def _sample_lines(self) -> Iterator[bytes]:
        for pause in self._pauses.take():
            self._metrics.sample("runtime.gc_pause_ns", pause)
        for name, value in self._metrics.take_raw():
            yield _line(line_name(name), value * factor(self._metrics.samples[name].unit), "ms")


def _line(name: str, value: float, kind: str) -> bytes:
    return f"{name}:{value:.6f}|{kind}\n".encode("utf-8", "replace")
