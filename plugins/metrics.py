"""Serves serfd's metrics to Prometheus, and answers health checks, over HTTP.

    [plugins.metrics]
    listen = "127.0.0.1:9546"

`/metrics` has all metrics of the daemon and its plugins. `/health` reports that the process is
running, and `/ready` whether this node is a working member of its cluster. There are no other
pages, nothing can be changed, and there is no authentication.
"""

import json
import platform
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import ip_address
from itertools import accumulate
from typing import Annotated, Literal, NamedTuple, TypeAlias

from serfd.hooks import (
    METRICS,
    Agent,
    HttpAnswer,
    HttpServer,
    Meta,
    Needs,
    PluginStats,
    Status,
    Struct,
    hookimpl,
    install_command,
    pages,
    readable,
    why_not_ready,
)

try:
    from prometheus_client import ProcessCollector
    from prometheus_client.exposition import choose_encoder
    from prometheus_client.metrics_core import (
        CounterMetricFamily,
        GaugeMetricFamily,
        HistogramMetricFamily,
        Metric,
    )
    from prometheus_client.registry import Collector
except ImportError as error:
    raise ImportError(f"{error}; {install_command('prometheus-client')}") from error

JSON = "application/json"
_PLAIN_TEXT, PROMETHEUS = choose_encoder("")

_LISTEN = re.compile(r"(?:\[([^]]*)\]|([^:\[\]]*)):([0-9]{1,5})")

Kind: TypeAlias = Literal["counter", "gauge", "histogram"]
Labels: TypeAlias = tuple[str, ...]


class Plugin:
    """The HTTP server and its pages."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.metrics]."""

        listen: str = "127.0.0.1:9546"
        """Address and port to serve at; `[::]:9546` for all addresses."""

        members_min: Annotated[int, Meta(ge=1)] = 1
        """`/ready` answers 503 while fewer members are alive, including this node."""

        def __post_init__(self) -> None:
            """Check the address. Raises ValueError."""
            address(self.listen)

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._settings = settings
        self.server = HttpServer(
            agent,
            pages({"/metrics": self.metrics, "/health": self.health, "/ready": self.ready}),
        )

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Listen."""
        needs.listen(settings.listen, "serves at `listen`")

    @hookimpl
    def start(self) -> None:
        """Listen. Raises ConfigError if the address is not available."""
        port = self._agent.listen(self._settings.listen, self.server)
        self._agent.logger.info("serving at %s", port.address)

    # Pages

    async def metrics(self) -> HttpAnswer:
        """Return all metrics in Prometheus's text format, which a thread writes."""
        text = await self._agent.in_thread(_PLAIN_TEXT, self.figures())
        return HttpAnswer(200, PROMETHEUS, text)

    def health(self) -> HttpAnswer:
        """Return the node's name and version, with status 200 as long as the process is running."""
        agent = self._agent
        return _as_json(200, status="ok", name=readable(agent.name), version=agent.version)

    def ready(self) -> HttpAnswer:
        """Return whether this node is ready, and if not, the reason."""
        reason = self.reason()
        alive = self._agent.status_counts()[Status.ALIVE]
        if reason:
            return _as_json(503, ready=False, reason=reason, members_alive=alive)
        return _as_json(200, ready=True, members_alive=alive)

    def reason(self) -> str:
        """Return why this node is not ready; empty if it is."""
        return why_not_ready(self._agent, members_min=self._settings.members_min)

    def figures(self) -> Figures:
        """Return a snapshot of all metrics."""
        return Figures(self._agent, is_ready=not self.reason())


def address(listen: str) -> tuple[str, int]:
    """Split `127.0.0.1:9546` or `[::]:9546` into host and port. Raises ValueError."""
    found = _LISTEN.fullmatch(listen)
    try:
        if found is None or int(found[3]) > 65535:
            raise ValueError
        host = found[1] or found[2]
        if ip_address(host).version != (6 if found[1] else 4):
            raise ValueError
    except ValueError:
        raise ValueError(
            f"listen is {listen!r}, expected an IP address with a port like 127.0.0.1:9546 or "
            "[::1]:9546"
        ) from None
    return host, int(found[3])


def _as_json(code: int, **fields: object) -> HttpAnswer:
    return HttpAnswer(code, JSON, json.dumps(fields).encode() + b"\n")


# Metric families


class Family(NamedTuple):
    """A metric family: all values that Prometheus sees under one name."""

    name: str
    kind: Kind
    labels: Labels
    text: str


def _suffix(unit: str) -> str:
    """Return the end of a family's name; all durations are in seconds for Prometheus."""
    if unit.endswith("seconds"):
        return "_seconds"
    return f"_{unit}" if unit else ""


def _family(name: str) -> Family:
    """Return the family for a name in `METRICS`, such as `memberlist.udp.sent`."""
    kind, unit, text = METRICS[name]
    # A placeholder at the end becomes a label: `serf.events.NAME` is `serfd_events_by_name_total`.
    stem = name.removeprefix("serf.").removesuffix(".PLUGIN").replace(".NAME", "_by_name")
    stem = stem.removesuffix("-ms").removesuffix("_ns")
    stem = re.sub("(?<=[a-z])(?=[A-Z])", "_", stem).lower()
    suffix = _suffix(unit)
    total = "_total" if kind == "counter" else ""
    labels: Labels = ()
    if name.endswith(".NAME"):
        labels = ("name",)
    elif ".PLUGIN" in name:
        labels = ("plugin",)
    return Family(
        f"serfd_{re.sub('[^a-z0-9]', '_', stem).removesuffix(suffix)}{suffix}{total}",
        "histogram" if kind == "sample" else kind,
        labels,
        text,
    )


_OF_METRICS: Mapping[str, Family] = {name: _family(name) for name in METRICS}
_FAMILIES_BY_PREFIX: Mapping[str, Family] = {
    name.removesuffix("NAME"): family
    for name, family in _OF_METRICS.items()
    if name.endswith(".NAME")
}

_OWN = (
    Family(
        "serfd_build_info",
        "gauge",
        ("version", "python"),
        "Always 1; the labels name the versions.",
    ),
    Family("serfd_members", "gauge", ("status",), "Known members by status."),
    Family("serfd_members_version", "gauge", (), "A number that changes whenever a member does."),
    Family("serfd_ready", "gauge", (), "1 if /ready answers 200."),
    Family(
        "serfd_isolated",
        "gauge",
        (),
        "1 if other members are known and none is alive.",
    ),
    Family("serfd_problems", "gauge", ("kind", "severity"), "Current problems by kind."),
    Family("serfd_encrypted", "gauge", (), "1 if gossip is encrypted."),
    Family("serfd_queue_depth", "gauge", ("queue",), "Messages waiting to be gossiped."),
    Family("serfd_lamport_time", "gauge", ("clock",), "The time of Serf's Lamport clocks."),
    Family("serfd_dropped_input_total", "counter", (), "Packets and streams refused."),
    Family("serfd_internal_errors_total", "counter", (), "Bugs of serfd that were caught."),
    Family("serfd_send_errors_total", "counter", (), "Packets that could not be sent."),
    Family(
        "serfd_coordinate_resets_total",
        "counter",
        (),
        "Coordinates reset because they were invalid.",
    ),
    Family("serfd_plugin_state", "gauge", ("plugin", "state"), "1 for the plugin's current state."),
    Family(
        "serfd_plugin_timeouts_total",
        "counter",
        ("plugin",),
        "Hooks cancelled because they took too long.",
    ),
    Family(
        "serfd_plugin_merged_total",
        "counter",
        ("plugin",),
        "Changes of members merged with others.",
    ),
    Family(
        "serfd_plugin_busy_seconds_total", "counter", ("plugin",), "Time a plugin held the daemon."
    ),
    Family("serfd_plugin_counted_total", "counter", ("plugin", "name"), "A plugin's own counters."),
    Family("serfd_plugin_value", "gauge", ("plugin", "name"), "A plugin's own gauges."),
    *(
        Family(f"serfd_plugin_sampled{unit}", "histogram", ("plugin", "name"), text)
        for unit, text in (
            ("_seconds", "A plugin's own samples of durations."),
            ("_bytes", "A plugin's own samples of sizes."),
            ("", "A plugin's own samples of plain numbers."),
        )
    ),
)

FAMILIES: Mapping[str, Family] = {family.name: family for family in (*_OWN, *_OF_METRICS.values())}
"""All families by name, in the order in which they are served."""

_STATS: Mapping[str, tuple[str, Labels]] = {
    "isolated": ("serfd_isolated", ()),
    "encrypted": ("serfd_encrypted", ()),
    "intent_queue": ("serfd_queue_depth", ("intent",)),
    "event_queue": ("serfd_queue_depth", ("event",)),
    "query_queue": ("serfd_queue_depth", ("query",)),
    "gossip_queue": ("serfd_queue_depth", ("gossip",)),
    "member_time": ("serfd_lamport_time", ("member",)),
    "event_time": ("serfd_lamport_time", ("event",)),
    "query_time": ("serfd_lamport_time", ("query",)),
    "dropped_input": ("serfd_dropped_input_total", ()),
    "internal_errors": ("serfd_internal_errors_total", ()),
    "send_errors": ("serfd_send_errors_total", ()),
    "coordinate_resets": ("serfd_coordinate_resets_total", ()),
}
"""The agent's stats that are served, each with its family and labels."""

_SCALES = {"milliseconds": 1e-3, "nanoseconds": 1e-9}
"""Factors to convert these units to Prometheus's; other units stay as they are."""
_PLUGINS = "plugins."


class Histogram(NamedTuple):
    """A snapshot of a sample's values, in the unit of the metric."""

    bounds: Sequence[float]
    buckets: Sequence[int]
    """The number of values in each bucket, not cumulative. There is one bucket more than bounds."""
    sum: float
    unit: str

    def cumulated(self) -> list[tuple[str, float]]:
        """Return each bucket's upper bound for Prometheus, and the number of values up to it."""
        scale = _SCALES.get(self.unit, 1.0)
        bounds = [str(float(f"{scale * bound:.12g}")) for bound in self.bounds]
        return list(zip((*bounds, "+Inf"), accumulate(self.buckets), strict=True))


Figure: TypeAlias = tuple[str, Labels, float]
"""A family's name, labels and a value. Values with the same name and labels are added up."""


class Figures(Collector):
    """A snapshot of all metrics, which a thread can read while the daemon continues to count."""

    def __init__(self, agent: Agent, *, is_ready: bool) -> None:
        metrics = agent.metrics.all()
        self._counters = dict(metrics.counters)
        self._gauges = dict(metrics.gauges)
        self._samples = {
            name: Histogram(sample.bounds, tuple(sample.buckets), sample.sum, sample.unit)
            for name, sample in metrics.samples.items()
        }
        self._plugins = agent.plugins()
        self._state = [*_agent_state(agent, is_ready=is_ready), *_plugin_states(self._plugins)]

    def collect(self) -> Iterator[Metric]:
        """Yield each family with its values, for prometheus_client."""
        found = Found()
        for figure in self._state:
            found.put(*figure)
        self._add_daemon_metrics(found)
        self._add_plugin_metrics(found)
        yield from found.families()
        yield from ProcessCollector(registry=None).collect()

    def _add_daemon_metrics(self, found: Found) -> None:
        """Add the daemon's counters, gauges and samples that `METRICS` lists."""
        numbers = {**self._counters, **self._gauges}
        for name, family in _OF_METRICS.items():
            if name in self._samples:
                found.put_histogram(family.name, (), self._samples[name])
            elif name in numbers:
                scale = _SCALES.get(METRICS[name].unit, 1.0)
                found.put(family.name, (), scale * numbers[name])
            elif name.endswith(".PLUGIN"):
                for plugin in self._plugins:
                    value = numbers.get(name.removesuffix("PLUGIN") + plugin.name, 0)
                    found.put(family.name, (plugin.name,), value)
            elif family.kind == "counter" and not family.labels:
                # Start at 0: Prometheus would miss the increase from no value to the first one.
                found.put(family.name, (), 0)
        for name, value in self._counters.items():
            for prefix, family in _FAMILIES_BY_PREFIX.items():
                if name.startswith(prefix):
                    found.put(family.name, (name.removeprefix(prefix),), value)

    def _add_plugin_metrics(self, found: Found) -> None:
        """Add the metrics that plugins have recorded under names of their own."""
        for name, value in self._counters.items():
            if name.startswith(_PLUGINS):
                found.put("serfd_plugin_counted_total", _plugin_and_metric(name), value)
        for name, value in self._gauges.items():
            if name.startswith(_PLUGINS):
                found.put("serfd_plugin_value", _plugin_and_metric(name), value)
        for name, histogram in self._samples.items():
            if name.startswith(_PLUGINS):
                family = f"serfd_plugin_sampled{_suffix(histogram.unit)}"
                found.put_histogram(family, _plugin_and_metric(name), histogram)


def _agent_state(agent: Agent, *, is_ready: bool) -> Iterator[Figure]:
    """Yield the figures that come from the agent's state: members, problems and stats."""
    yield "serfd_build_info", (agent.version, platform.python_version()), 1
    counts = Counter(agent.status_counts())
    for member in agent.missing_members():
        # A restart takes the failed members out of the list. One that reboots had left, not failed.
        if not member.unattended and agent.member(member.name) is None:
            counts[Status.FAILED] += 1
    for status in (Status.ALIVE, Status.LEAVING, Status.LEFT, Status.FAILED):
        yield "serfd_members", (status.text,), counts[status]
    yield "serfd_members_version", (), agent.members_version
    yield "serfd_ready", (), is_ready
    for problem in agent.problems():
        yield "serfd_problems", (problem.kind, problem.severity), 1
    stats = agent.stats()["serf"]
    for key, (name, labels) in _STATS.items():
        text = stats.get(key)
        if text is not None:
            yield name, labels, text == "true" if text in ("true", "false") else float(text)


def _plugin_states(plugins: Sequence[PluginStats]) -> Iterator[Figure]:
    for plugin in plugins:
        yield "serfd_plugin_state", (plugin.name, plugin.state), 1
        yield "serfd_plugin_timeouts_total", (plugin.name,), plugin.timeouts
        yield "serfd_plugin_merged_total", (plugin.name,), plugin.merged
        yield "serfd_plugin_busy_seconds_total", (plugin.name,), plugin.seconds


def _plugin_and_metric(name: str) -> Labels:
    """Split `plugins.webhook.posted` into `webhook` and `posted`."""
    plugin, _, own = name.removeprefix(_PLUGINS).partition(".")
    return plugin, own


class Found:
    """Values by family and labels."""

    def __init__(self) -> None:
        self._numbers: defaultdict[str, dict[Labels, float]] = defaultdict(dict)
        self._histograms: defaultdict[str, dict[Labels, Histogram]] = defaultdict(dict)

    def put(self, family: str, labels: Labels, value: float) -> None:
        """Add a value. Values whose labels look the same are summed up."""
        key = tuple(map(readable, labels))
        values = self._numbers[family]
        values[key] = values.get(key, 0) + value

    def put_histogram(self, family: str, labels: Labels, value: Histogram) -> None:
        """Set a histogram."""
        self._histograms[family][tuple(map(readable, labels))] = value

    def families(self) -> Iterator[Metric]:
        """Yield the families that have values, as objects of prometheus_client."""
        for name, kind, labels, text in FAMILIES.values():
            if name in self._histograms:
                histograms = HistogramMetricFamily(name, text, labels=labels)
                for key, value in self._histograms[name].items():
                    scale = _SCALES.get(value.unit, 1.0)
                    histograms.add_metric(key, value.cumulated(), value.sum * scale)
                yield histograms
            elif name in self._numbers:
                make = CounterMetricFamily if kind == "counter" else GaugeMetricFamily
                numbers = make(name, text, labels=labels)
                for key, number in self._numbers[name].items():
                    numbers.add_metric(key, number)
                yield numbers
