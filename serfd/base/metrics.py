"""The metrics of one node, as plain values (spec/agent 10).

Names are Serf's, without the prefix `serf-agent.`. Only the reactor's thread may use a `Metrics`.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf, sqrt
from typing import Literal, NamedTuple, TypeAlias

PREFIX = "serf-agent."
"""Serf's prefix for each name that is sent or shown."""
NAMES_MAX = 1024
"""Names that are kept in addition to those in `METRICS`; plugins and event names add them."""
STRANGERS_NAMES_MAX = 512
"""Once this many names are kept, names from the network, such as those of user events, are refused.
The rest is reserved for plugins."""
NAME_LENGTH_MAX = 200
"""The maximum length of a name, in characters."""
RAW_MAX = 4096
"""Sample values that may wait to be sent, as many as in Serf."""

Kind: TypeAlias = Literal["counter", "gauge", "sample"]
Unit: TypeAlias = Literal["", "bytes", "milliseconds", "nanoseconds", "seconds"]

_SECONDS = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0,
)  # fmt: skip
BOUNDS: Mapping[Unit, Sequence[float]] = {
    "": (0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000),
    "bytes": (16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384, 65536),
    "milliseconds": tuple(1e3 * bound for bound in _SECONDS),
    "nanoseconds": tuple(1e9 * bound for bound in _SECONDS),
    "seconds": _SECONDS,
}
"""Upper bounds of a histogram's buckets, by unit. One more bucket has no bound."""

_UNSAFE = re.compile("[\0-\x20:|\x7f-\xa0\ud800-\udfff]")


class Description(NamedTuple):
    """The kind, unit and meaning of a metric."""

    kind: Kind
    unit: Unit
    """Empty for a plain number."""
    text: str


METRICS: Mapping[str, Description] = {
    "serf.member.join": Description("counter", "", "Members that joined or came back."),
    "serf.member.left": Description("counter", "", "Members that left."),
    "serf.member.failed": Description("counter", "", "Members that failed."),
    "serf.member.update": Description("counter", "", "Changes of members' tags."),
    "serf.member.flap": Description(
        "counter", "", "Members that came back within 60 s of their failure."
    ),
    "serf.events": Description("counter", "", "User events received, including this node's."),
    "serf.events.NAME": Description("counter", "", "User events received, by name."),
    "serf.queries": Description(
        "counter", "", "Queries received, including this node's and internal ones."
    ),
    "serf.queries.NAME": Description("counter", "", "Queries received, by name."),
    "serf.query_acks": Description("counter", "", "Acknowledgements of this node's queries."),
    "serf.query_responses": Description("counter", "", "Answers to this node's queries."),
    "serf.query_duplicate_acks": Description("counter", "", "Acknowledgements received twice."),
    "serf.query_duplicate_responses": Description("counter", "", "Answers received twice."),
    "serf.msgs.received": Description("sample", "bytes", "Serf messages received."),
    "serf.msgs.sent": Description("sample", "bytes", "Serf messages gossiped."),
    "serf.queue.Intent": Description("sample", "", "Joins and leaves waiting to be gossiped."),
    "serf.queue.Event": Description("sample", "", "User events waiting to be gossiped."),
    "serf.queue.Query": Description("sample", "", "Queries waiting to be gossiped."),
    "serf.queue.dropped": Description("counter", "", "Messages dropped from the queues."),
    "serf.snapshot.appendLine": Description("sample", "seconds", "Time to write new lines."),
    "serf.snapshot.compact": Description("sample", "seconds", "Time to replace the snapshot."),
    "serf.coordinate.adjustment-ms": Description(
        "sample", "milliseconds", "How far a round trip moved this node's coordinate."
    ),
    "serf.coordinate.rejected": Description("counter", "", "Coordinates rejected as invalid."),
    "serf.coordinate.zero-rtt": Description("counter", "", "Round trips too short for the clock."),
    "memberlist.msg.alive": Description("counter", "", "Alive messages accepted."),
    "memberlist.msg.suspect": Description("counter", "", "Suspect messages accepted."),
    "memberlist.msg.dead": Description("counter", "", "Dead messages accepted."),
    "memberlist.udp.received": Description("counter", "bytes", "Packets received."),
    "memberlist.udp.sent": Description("counter", "bytes", "Packets sent."),
    "memberlist.tcp.accept": Description("counter", "", "Streams opened by peers."),
    "memberlist.tcp.connect": Description("counter", "", "Streams opened by this node."),
    "memberlist.tcp.sent": Description("counter", "bytes", "Bytes written to streams."),
    "memberlist.probeNode": Description("sample", "seconds", "Time from a probe to its result."),
    "memberlist.pushPullNode": Description(
        "sample", "seconds", "Time from opening a state exchange to its answer."
    ),
    "memberlist.node.instances.alive": Description(
        "gauge", "", "Members that are alive for gossip."
    ),
    "memberlist.node.instances.suspect": Description("gauge", "", "Suspected members."),
    "memberlist.node.instances.dead": Description("gauge", "", "Failed members still remembered."),
    "memberlist.node.instances.left": Description(
        "gauge", "", "Members that left, still remembered."
    ),
    "memberlist.size.local": Description(
        "gauge", "bytes", "Size of the state sent last, uncompressed."
    ),
    "memberlist.size.remote": Description("sample", "bytes", "Size of states received from peers."),
    "memberlist.degraded.probe": Description("counter", "", "Probes started in bad health."),
    "memberlist.degraded.timeout": Description(
        "counter", "", "Members declared dead with too few confirmations."
    ),
    "memberlist.health.score": Description(
        "gauge", "", "This node's health: 0 is healthy, higher is worse."
    ),
    "memberlist.queue.broadcasts": Description(
        "sample", "", "Member updates waiting to be gossiped."
    ),
    "agent.problems": Description("gauge", "", "Problems that `serfctl status` lists."),
    "agent.ipc.accept": Description("counter", "", "RPC clients that connected."),
    "agent.ipc.command": Description("counter", "", "Requests of RPC clients."),
    "services.fetches.served": Description("counter", "", "Requests of peers for definitions."),
    "services.checks": Description("counter", "", "Runs of the checks of services."),
    "services.failed": Description("counter", "", "Runs of these checks that did not pass."),
    "services.duration": Description("sample", "seconds", "Time that such a check took."),
    "plugin.calls.PLUGIN": Description("counter", "", "Calls of a plugin's hooks."),
    "plugin.errors.PLUGIN": Description("counter", "", "Failed calls of a plugin's hooks."),
    "plugin.lost.PLUGIN": Description(
        "counter", "", "Events dropped because a plugin was too slow, or its hook failed."
    ),
    "plugin.waiting.PLUGIN": Description("gauge", "", "Events waiting for a plugin."),
    "agent.metrics.refused": Description(
        "counter", "", "Values dropped because there are too many names."
    ),
    "agent.metrics.dropped": Description(
        "counter", "", "Values of samples dropped before they were sent."
    ),
    "agent.log.dropped": Description(
        "counter", "", "Lines dropped instead of written to stdout or stderr."
    ),
    "agent.statsd.dropped": Description("counter", "", "Lines dropped instead of sent to statsd."),
    "agent.statsite.dropped": Description(
        "counter", "", "Lines dropped instead of sent to statsite."
    ),
    "runtime.num_goroutines": Description("gauge", "", "Threads."),
    "runtime.alloc_bytes": Description("gauge", "bytes", "Memory not shared with other processes."),
    "runtime.sys_bytes": Description("gauge", "bytes", "Memory in use, including shared memory."),
    "runtime.heap_objects": Description("gauge", "", "Memory blocks allocated by Python."),
    "runtime.total_gc_runs": Description("gauge", "", "Garbage collections since the start."),
    "runtime.total_gc_pause_ns": Description(
        "gauge", "nanoseconds", "Total time of garbage collections."
    ),
    "runtime.gc_pause_ns": Description("sample", "nanoseconds", "Time of a garbage collection."),
}
"""All names that serfd itself uses. NAME and PLUGIN are placeholders."""


class Series:
    """A summary of all values of one sample."""

    __slots__ = ("bounds", "buckets", "count", "last", "max", "min", "squares", "sum", "unit")

    def __init__(self, unit: Unit, bounds: Sequence[float]) -> None:
        self.unit = unit
        self.bounds = bounds
        """Upper bounds of the buckets, ascending and inclusive."""
        self.buckets = [0] * (len(bounds) + 1)
        """The number of values in each bucket, not cumulative. The last bucket has no bound."""
        self.count = 0
        self.sum = 0.0
        self.squares = 0.0
        """The sum of the values' squares."""
        self.min = inf
        self.max = -inf
        self.last = 0.0

    def add(self, value: float) -> None:
        """Record one value."""
        self.count += 1
        self.sum += value
        self.squares += value * value
        if value < self.min:
            self.min = value
        if value > self.max:
            self.max = value
        self.last = value
        self.buckets[bisect_left(self.bounds, value)] += 1

    @property
    def deviation(self) -> float:
        """The standard deviation; 0 for fewer than two values."""
        if self.count < 2:
            return 0.0
        # If all values are equal, rounding may make the difference negative.
        rest = max(0.0, self.count * self.squares - self.sum * self.sum)
        return sqrt(rest / (self.count * (self.count - 1)))


class Metrics:
    """Counters, gauges and samples by name, with totals since the start."""

    __slots__ = ("_names", "_raw", "counters", "gauges", "samples", "sources")

    def __init__(self) -> None:
        self.counters: dict[str, float] = {}
        """Totals that only grow. Read them here, but change them only by `count`."""
        self.gauges: dict[str, float] = {}
        """Current values."""
        self.sources: dict[str, Callable[[], float]] = {}
        """Gauges that are only measured when somebody is about to read them."""
        self.samples: dict[str, Series] = {}
        self._names = 0
        """The number of kept names that are not in `METRICS`."""
        self._raw: list[tuple[str, float]] | None = None

    def count(self, name: str, by: float = 1) -> None:
        """Add `by` to a counter."""
        try:
            self.counters[name] += by
        except KeyError:
            if self._has_room(name):
                self.counters[name] = by

    def count_one_of(self, name: str, kind: str) -> None:
        """Add 1 to the counters `name` and, if there is room for it, `name.kind`.

        A stranger may choose `kind`: when there are too many names, only the total is counted.
        """
        self.count(name)
        full = f"{name}.{kind}"
        if full in self.counters or self._names < STRANGERS_NAMES_MAX:
            self.count(full)
        else:
            self.count("agent.metrics.refused")

    def gauge(self, name: str, value: float) -> None:
        """Set a gauge."""
        if name in self.gauges or self._has_room(name):
            self.gauges[name] = value

    def sample(
        self, name: str, value: float, *, unit: Unit = "seconds", bounds: Sequence[float] = ()
    ) -> None:
        """Record one value of a sample.

        `unit` only applies to a name that is not in `METRICS`. `bounds` are the ascending upper
        bounds of the histogram's buckets, by default those in `BOUNDS`. The first call for a name
        determines both.
        """
        series = self.samples.get(name)
        if series is None:
            if not self._has_room(name):
                return
            unit = METRICS[name].unit if name in METRICS else unit
            series = self.samples[name] = Series(unit, bounds or BOUNDS[unit])
        series.add(value)
        if self._raw is not None:
            if len(self._raw) < RAW_MAX:
                self._raw.append((name, value))
            else:
                self.count("agent.metrics.dropped")

    def keep_raw(self) -> None:
        """Keep each sample value from now on. The caller must collect them with `take_raw`."""
        self._raw = []

    def take_raw(self) -> list[tuple[str, float]]:
        """Return the names and values of all samples since the last call, in order."""
        assert self._raw is not None, "call keep_raw first"
        raw, self._raw = self._raw, []
        return raw

    def _has_room(self, name: str) -> bool:
        """Return whether a new name may be kept, and count it as kept or as refused."""
        if name in METRICS:
            return True
        if self._names >= NAMES_MAX or len(name) > NAME_LENGTH_MAX:
            self.count("agent.metrics.refused")
            return False
        self._names += 1
        return True


def line_name(name: str, host: str = "") -> str:
    """Return a name as it is sent and shown: with prefix and host, and `_` for separators."""
    full = f"{host}.{name}" if host else name
    return PREFIX + _UNSAFE.sub("_", full)


def factor(unit: Unit) -> float:
    """Return the factor for sample values that are sent or shown: Serf's durations are in ms."""
    return 1000.0 if unit == "seconds" else 1.0


def report(metrics: Metrics, time: str) -> Iterator[str]:
    """Yield all totals since the start, as lines in the format of a real agent (spec/agent 10).

    `time` appears in brackets. Counters of bytes have no `Count`, since additions are not counted.
    """
    for name, value in sorted(metrics.gauges.items()):
        yield f"[{time}][G] '{line_name(name)}': {value:.3f}"
    for name, value in sorted(metrics.counters.items()):
        is_bytes = name in METRICS and METRICS[name].unit == "bytes"
        count = "" if is_bytes else f"Count: {value:.0f} "
        yield f"[{time}][C] '{line_name(name)}': {count}Sum: {value:.3f}"
    for name, series in sorted(metrics.samples.items()):
        by = factor(series.unit)
        text = f"Count: {series.count}"
        if series.deviation:
            text += (
                f" Min: {by * series.min:.3f} Mean: {by * series.sum / series.count:.3f}"
                f" Max: {by * series.max:.3f} Stddev: {by * series.deviation:.3f}"
            )
        yield f"[{time}][S] '{line_name(name)}': {text} Sum: {by * series.sum:.3f}"
