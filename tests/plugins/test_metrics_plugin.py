"""The plugin `metrics` in a simulated cluster: its pages, its HTTP server and its settings."""

import gc
import json
import re
import sys
from pathlib import Path
from typing import Any, cast

import pytest
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.logger import ILogObserver, LogEvent, globalLogPublisher
from twisted.python.failure import Failure

import serfd
from serfd.base.errors import ConfigError
from serfd.base.metrics import BOUNDS, METRICS, NAMES_MAX
from serfd.hooks import HttpAnswer, HttpLimits, HttpServer, NodeProblem, hookimpl, pages
from serfd.system.http import server as http_connection
from tests.plugins.agents import built
from tests.plugins.values import bundled

metrics = bundled("metrics")
LIMITS = HttpLimits()
PAGE = (Path(__file__).parents[2] / "docs/plugins/metrics.md").read_text()
REFERENCE = (Path(__file__).parents[2] / "docs/reference/metrics.md").read_text()


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


@pytest.fixture
def plugin(cluster):
    return cluster.load("metrics")


class Client:
    """A connection to the plugin's server."""

    def __init__(self, server, host: str = "127.0.0.1") -> None:
        self.transport = StringTransport()
        self.connection = server.buildProtocol(IPv4Address("TCP", host, 1))
        assert self.connection is not None
        self.connection.makeConnection(self.transport)

    def send(self, data: bytes) -> None:
        self.connection.dataReceived(data)

    def answer(self) -> tuple[int, dict[str, str], str]:
        """Return status, headers and body of the answer since the last call."""
        head, _, body = self.transport.value().decode().partition("\r\n\r\n")
        self.transport.clear()
        status, *lines = head.split("\r\n")
        return int(status.split()[1]), dict(line.split(": ", 1) for line in lines), body

    def lose(self) -> None:
        self.connection.connectionLost(Failure(ConnectionDone()))


def ask(plugin, path: str, method: str = "GET") -> tuple[int, dict[str, str], str]:
    client = Client(plugin.server)
    client.send(f"{method} {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    plugin._agent.reactor._cluster.pass_time(0)  # a thread writes the metrics
    return client.answer()


def ready(plugin) -> tuple[int, dict[str, Any]]:
    status, headers, body = ask(plugin, "/ready")
    assert headers["Content-Type"] == "application/json"
    return status, json.loads(body)


def families(plugin):
    """Return the served families by their names in Prometheus."""
    status, headers, body = ask(plugin, "/metrics")
    assert status == 200
    assert headers["Content-Type"].startswith("text/plain; version=0.0.4")
    found = {}
    for family in text_string_to_metric_families(body):
        found[family.name + "_total" * (family.type == "counter")] = family
    return found


def values(plugin, name: str) -> dict[tuple[str, ...], float]:
    """Return the values of one family by labels."""
    labels = metrics.FAMILIES[name].labels
    return {
        tuple(sample.labels[label] for label in labels): sample.value
        for sample in families(plugin)[name].samples
    }


# /health and /ready


def test_health_reports_name_and_version(plugin):
    status, headers, body = ask(plugin, "/health")
    assert (status, headers["Content-Type"]) == (200, "application/json")
    assert json.loads(body) == {"status": "ok", "name": "n1", "version": serfd.__version__}


def test_a_node_is_ready_while_another_member_is_alive(cluster, plugin):
    assert ready(plugin) == (200, {"ready": True, "members_alive": 3})
    cluster.fail("n2")
    assert ready(plugin) == (200, {"ready": True, "members_alive": 2})
    with cluster.partition("n1"):
        status, answer = ready(plugin)
        assert (status, answer["ready"], answer["members_alive"]) == (503, False, 1)
        assert "isolated" in answer["reason"]
        assert values(plugin, "serfd_isolated") == {(): 1}
        assert values(plugin, "serfd_ready") == {(): 0}
    assert ready(plugin) == (200, {"ready": True, "members_alive": 2})
    assert values(plugin, "serfd_isolated") == {(): 0}
    assert values(plugin, "serfd_ready") == {(): 1}


def test_the_first_node_of_a_cluster_is_ready_alone(serf_cluster):
    plugin = serf_cluster(1).load("metrics")
    assert ready(plugin) == (200, {"ready": True, "members_alive": 1})


def test_a_node_may_have_to_see_more_members(cluster):
    plugin = cluster.load("metrics", members_min=3)
    assert ready(plugin)[0] == 200
    cluster.leave("n3")
    reason = "2 members are alive, expected at least 3"
    assert ready(plugin) == (503, {"ready": False, "reason": reason, "members_alive": 2})


def test_a_leaving_node_is_not_ready(cluster, plugin):
    agent = plugin._agent
    left = agent.leave()
    _, answer = ready(plugin)
    assert answer["reason"] == "this node is leaving"
    cluster.run(10)
    assert left.called
    _, answer = ready(plugin)
    assert answer["reason"] == "this node is left"


# /metrics


def test_members_are_counted_by_status(cluster, plugin):
    version = values(plugin, "serfd_members_version")
    assert values(plugin, "serfd_members") == {
        ("alive",): 3, ("leaving",): 0, ("left",): 0, ("failed",): 0,
    }  # fmt: skip
    cluster.fail("n2")
    cluster.leave("n3")
    assert values(plugin, "serfd_members") == {
        ("alive",): 1, ("leaving",): 0, ("left",): 1, ("failed",): 1,
    }  # fmt: skip
    assert values(plugin, "serfd_members_version") != version


def failed_after_restart(cluster):
    cluster.stop("n1")
    cluster.restart("n1")
    cluster.run(30)
    return values(cluster.plugin("metrics"), "serfd_members")["failed",]


@pytest.mark.slow
def test_a_dead_member_is_counted_across_a_restart_until_it_is_back(serf_cluster, tmp_path):
    cluster = serf_cluster(3, state_dir=tmp_path)
    cluster.load("metrics")
    assert failed_after_restart(cluster) == 0
    cluster.fail("n3")
    assert failed_after_restart(cluster) == 1
    cluster.restart("n3")
    cluster.run(30)
    assert values(cluster.plugin("metrics"), "serfd_members")["failed",] == 0


@pytest.mark.slow
def test_a_member_that_reboots_is_not_counted_as_failed_after_a_restart(serf_cluster, tmp_path):
    cluster = serf_cluster(3, state_dir=tmp_path)
    cluster.load("metrics", on=["n1", "n3"])
    registry = cluster.plugin("metrics", on="n3")._agent.registry
    registry.set_maintenance("", enable=True, until_restart=True)
    cluster.run(2)
    cluster.leave("n3")
    assert failed_after_restart(cluster) == 0
    assert [member.name for member in cluster.plugin("metrics")._agent.missing_members()] == ["n3"]


@pytest.mark.parametrize(
    ("name", "served"),
    [
        ("serf.member.join", "serfd_member_join_total"),
        ("serf.events", "serfd_events_total"),
        ("serf.events.NAME", "serfd_events_by_name_total"),
        ("serf.queue.Intent", "serfd_queue_intent"),
        ("serf.snapshot.appendLine", "serfd_snapshot_append_line_seconds"),
        ("serf.coordinate.adjustment-ms", "serfd_coordinate_adjustment_seconds"),
        ("serf.coordinate.zero-rtt", "serfd_coordinate_zero_rtt_total"),
        ("memberlist.udp.sent", "serfd_memberlist_udp_sent_bytes_total"),
        ("memberlist.pushPullNode", "serfd_memberlist_push_pull_node_seconds"),
        ("plugin.calls.PLUGIN", "serfd_plugin_calls_total"),
        ("plugin.waiting.PLUGIN", "serfd_plugin_waiting"),
        ("runtime.alloc_bytes", "serfd_runtime_alloc_bytes"),
        ("runtime.total_gc_pause_ns", "serfd_runtime_total_gc_pause_seconds"),
    ],
)
def test_names_follow_the_conventions_of_prometheus(name, served):
    assert metrics._OF_METRICS[name].name == served


def test_every_family_has_a_name_of_its_own():
    expected = len(metrics._OWN) + len(METRICS)
    assert len(metrics.FAMILIES) == expected
    # Also without the suffix that Prometheus requires.
    assert len({name.removesuffix("_total") for name in metrics.FAMILIES}) == expected


def fill(cluster) -> None:
    """Record a value of every metric."""
    for name, metric in METRICS.items():
        key = name.replace("NAME", "deploy").replace("PLUGIN", "metrics")
        if metric.kind == "counter":
            cluster.metrics.count(key)
        elif metric.kind == "gauge":
            cluster.metrics.gauge(key, 1)
        else:
            cluster.metrics.sample(key, 1)
    plugins_own = cluster.plugin()._agent.metrics
    plugins_own.count("posted", 3)
    plugins_own.gauge("posted", 4)
    for unit in BOUNDS:
        plugins_own.sample(f"took {unit}", 0.5, unit=unit)


def test_the_documentation_lists_every_metric_with_type_labels_and_description(cluster, plugin):
    fill(cluster)
    plugin._agent.report_problem(NodeProblem("mine", "a cause", "a remedy"))
    row = r"\| `(serfd_\w+)(\{.*?\})?` \| (\w+).*? \| (.*) \|"
    documented = [
        metrics.Family(
            name, kind.replace("sample", "histogram"), tuple(re.findall(r"\w+", labels)), text
        )
        for name, labels, kind, text in re.findall(row, REFERENCE)
    ]
    served = families(plugin)
    assert set(re.findall(r"`(process_\w+)`", REFERENCE)) >= served.keys() - metrics.FAMILIES.keys()
    shown = []
    for name, family in served.items():
        labels = {label for each in family.samples for label in each.labels} - {"le"}
        if name in metrics.FAMILIES:
            order = metrics.FAMILIES[name].labels
            assert labels == set(order)
            shown.append(metrics.Family(name, family.type, order, family.documentation))
    assert sorted(shown, key=repr) == sorted(documented, key=repr)
    assert len(documented) > 70


def test_all_counters_are_served_from_the_start(plugin):
    served = families(plugin)
    for name, (_, kind, labels, _) in metrics.FAMILIES.items():
        if kind == "counter" and "name" not in labels:
            assert name in served, name
    assert values(plugin, "serfd_plugin_errors_total") == {("metrics",): 0}


def test_counters_and_gauges_have_the_recorded_values(cluster, plugin):
    fill(cluster)
    assert values(plugin, "serfd_plugin_counted_total") == {("metrics", "posted"): 3}
    assert values(plugin, "serfd_plugin_value") == {("metrics", "posted"): 4}
    cluster.user_event("deploy", source="n2", times=2)
    assert values(plugin, "serfd_events_by_name_total") == {("deploy",): 3}
    cluster.metrics.gauge("runtime.total_gc_pause_ns", 5e8)
    assert values(plugin, "serfd_runtime_total_gc_pause_seconds") == {(): 0.5}


@pytest.mark.parametrize(
    ("unit", "served", "scale"),
    [
        ("", "serfd_plugin_sampled", 1),
        ("bytes", "serfd_plugin_sampled_bytes", 1),
        ("seconds", "serfd_plugin_sampled_seconds", 1),
        ("milliseconds", "serfd_plugin_sampled_seconds", 1e-3),
        ("nanoseconds", "serfd_plugin_sampled_seconds", 1e-9),
    ],
)
def test_a_sample_is_served_as_a_histogram_in_base_units(plugin, unit, served, scale):
    bounds = BOUNDS[unit]
    for value in (bounds[2], bounds[2], bounds[4], 10 * bounds[-1]):
        plugin._agent.metrics.sample("x", value, unit=unit)
    samples = families(plugin)[served].samples
    buckets = {s.labels["le"]: s.value for s in samples if s.name.endswith("_bucket")}
    assert [float(bound) for bound in buckets] == [
        *(pytest.approx(scale * bound, rel=1e-12) for bound in bounds), float("inf"),
    ]  # fmt: skip
    assert list(buckets.values()) == [0, 0, 2, 2, *([3] * (len(bounds) - 4)), 4]
    assert all(len(bound) < 8 for bound in buckets)
    sums = {s.name.removeprefix(served): s.value for s in samples}
    assert sums["_count"] == 4
    total = 2 * bounds[2] + bounds[4] + 10 * bounds[-1]
    assert sums["_sum"] == pytest.approx(scale * total)


def test_any_event_name_is_a_valid_label(cluster, plugin):
    names = ['a"b', "a\\b", "a\nb", 'x"} 1\nserfd_ready 0', "é", "", "a.b", "{", "\udcff", "\udcfe"]
    for name in names:
        cluster.metrics.count_one_of("serf.events", name)
    # Invalid bytes are replaced, so the last two names are the same label.
    expected = {(name,): 1 for name in names[:-2]} | {("�",): 2}
    assert values(plugin, "serfd_events_by_name_total") == expected


def test_the_largest_number_of_names_is_served(cluster, plugin):
    for number in range(NAMES_MAX):
        plugin._agent.metrics.count(str(number))
    assert len(values(plugin, "serfd_plugin_counted_total")) > 0.9 * NAMES_MAX


class Failing:
    """Fails at its start."""

    def __init__(self, agent):
        pass

    @hookimpl
    def start(self):
        raise OSError("no such luck")


def test_the_state_of_each_plugin_is_served(cluster, plugin):
    with cluster.errors_allowed():
        cluster.load(Failing)
    assert values(plugin, "serfd_plugin_state") == {
        ("metrics", "running"): 1, ("failing", "failing"): 1,
    }  # fmt: skip
    errors = values(plugin, "serfd_plugin_errors_total")
    assert errors[("metrics",)] == 0
    assert errors[("failing",)] >= 1
    cluster.unload("failing")
    assert values(plugin, "serfd_plugin_state") == {("metrics", "running"): 1}


class Slow:
    def __init__(self, agent):
        pass

    @hookimpl
    def user_event(self, event):
        pass


def test_the_number_of_waiting_events_is_served(cluster, plugin):
    cluster.load(Slow)
    with cluster.hold():
        cluster.user_event("deploy", source="n2", times=3)
        assert values(plugin, "serfd_plugin_waiting") == {("metrics",): 0, ("slow",): 3}
    assert values(plugin, "serfd_plugin_waiting") == {("metrics",): 0, ("slow",): 0}


# HTTP


@pytest.mark.parametrize(
    ("method", "path", "status", "text"),
    [
        ("GET", "/", 404, "there are only /metrics, /health, /ready\n"),
        ("GET", "/metrics/", 404, "there are only /metrics, /health, /ready\n"),
        ("GET", "/../metrics", 404, "there are only /metrics, /health, /ready\n"),
        ("POST", "/metrics", 405, "only GET and HEAD\n"),
        ("DELETE", "/", 405, "only GET and HEAD\n"),
        ("get", "/metrics", 405, "only GET and HEAD\n"),
    ],
)
def test_other_paths_and_methods_are_refused_in_plain_text(plugin, method, path, status, text):
    found, headers, body = ask(plugin, path, method)
    assert (found, body) == (status, text)
    assert headers["Content-Type"] == "text/plain; charset=utf-8"
    assert headers.get("Allow") == ("GET, HEAD" if status == 405 else None)


def test_head_returns_only_the_headers(plugin):
    get, head = ask(plugin, "/health"), ask(plugin, "/health", "HEAD")
    assert head == (200, get[1], "")
    assert int(get[1]["Content-Length"]) == len(get[2])


def test_the_query_string_is_ignored(plugin):
    assert ask(plugin, "/ready?verbose=1&name[]=x")[0] == 200


def test_a_connection_can_be_used_for_several_requests(cluster, plugin):
    client = Client(plugin.server)
    for path in (b"/health", b"/ready", b"/none", b"/metrics"):
        client.send(b"GET " + path + b" HTTP/1.1\r\n\r\n")
        cluster.run(0)
        status, headers, body = client.answer()
        assert (status, len(body.encode())) == (
            404 if path == b"/none" else 200, int(headers["Content-Length"]),
        )  # fmt: skip
        assert not client.transport.disconnecting


@pytest.mark.parametrize(
    ("request_text", "status"),
    [
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 99999999999\r\n\r\n", 413),
        (b"GET /metrics HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello", 413),
        (b"GET /metrics HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n", 413),
        (b"nonsense\r\n", 400),
        (b"GET /metrics HTTP/1.1\r\nnonsense\r\n\r\n", 400),
        (b"GET /" + b"x" * http_connection.HEAD_MAX + b" HTTP/1.1\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\n" + b"X: 1234567\r\n" * (http_connection.HEAD_MAX // 10), 400),
    ],
)
def test_an_invalid_request_is_refused_and_its_connection_closed(plugin, request_text, status):
    client = Client(plugin.server)
    client.send(request_text)
    assert client.answer()[0] == status
    assert client.transport.disconnecting


def test_a_request_that_arrives_too_slowly_is_cut_off(cluster, plugin):
    client = Client(plugin.server)
    for _ in range(http_connection.REQUEST_TIME_MAX):
        assert not client.transport.disconnected
        client.send(b"G")
        cluster.run(1)
    assert client.transport.disconnected


def test_an_idle_connection_stays_open_between_scrapes(cluster, plugin):
    client = Client(plugin.server)
    for _ in range(3):
        client.send(b"GET /health HTTP/1.1\r\n\r\n")
        assert client.answer()[0] == 200
        cluster.run(60)
    assert not client.transport.disconnected
    # The time limit of a request starts with its first byte.
    client.send(b"G")
    cluster.run(http_connection.REQUEST_TIME_MAX)
    assert client.transport.disconnected


def test_a_connection_that_is_idle_for_too_long_is_closed(cluster, plugin):
    client = Client(plugin.server)
    client.send(b"GET /health HTTP/1.1\r\n\r\n")
    cluster.run(http_connection.IDLE_TIME_MAX)
    assert client.transport.disconnected


def test_silent_clients_do_not_block_others(cluster, plugin):
    clients = [
        Client(plugin.server, f"10.0.0.{number // LIMITS.connections_of_one}")
        for number in range(LIMITS.connections)
    ]
    assert len(plugin.server.connections) == LIMITS.connections
    for _ in range(3):
        assert ask(plugin, "/health")[0] == 200
    # The clients that were silent for longest are disconnected.
    assert [client.transport.disconnected for client in clients] == [True] * 3 + [False] * 29
    assert len(plugin.server.connections) == LIMITS.connections
    assert cluster.log.count("limit of 32 clients from all addresses reached") == 1


def test_an_address_at_its_limit_loses_its_own_silent_clients_first(cluster, plugin):
    other = Client(plugin.server, "10.0.0.9")
    clients = [Client(plugin.server) for _ in range(LIMITS.connections_of_one + 3)]
    assert not other.transport.disconnected
    gone = [client.transport.disconnected for client in clients]
    assert gone == [True] * 3 + [False] * LIMITS.connections_of_one
    assert ask(plugin, "/health")[0] == 200
    assert cluster.metrics.counters["plugins.metrics.refused"] == 4


def test_a_client_that_is_being_answered_is_not_cut_off(cluster, plugin):
    answers: list[Deferred[HttpAnswer]] = [Deferred() for _ in range(LIMITS.connections_of_one)]
    waiting = iter(answers)

    async def page():
        return await next(waiting)

    server = server_of(cluster, page)
    clients = [Client(server) for _ in answers]
    for client in clients:
        client.send(b"GET /x HTTP/1.1\r\n\r\n")
    assert server.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1)) is None
    for answer in answers:
        answer.callback(HttpAnswer(200, "text/plain", b"well"))
    assert [client.answer()[0] for client in clients] == [200] * len(clients)
    assert server.buildProtocol(IPv4Address("TCP", "127.0.0.1", 1)) is not None


def server_of(cluster, page):
    return HttpServer(cluster.plugin()._agent, pages({"/x": page}))


def test_an_error_in_a_page_is_logged_and_answered_with_status_500(cluster, plugin):
    async def page():
        raise ValueError("no such luck")

    client = Client(server_of(cluster, page))
    for _ in range(2):
        client.send(b"GET /x HTTP/1.1\r\n\r\n")
        assert client.answer()[0] == 500
    assert cluster.log.count("ValueError: no such luck") == 2


def test_a_client_that_disconnects_before_the_answer_causes_no_error(cluster, plugin):
    answer: Deferred[HttpAnswer] = Deferred()

    async def page():
        return await answer

    client = Client(server_of(cluster, page))
    client.send(b"GET /x HTTP/1.1\r\n\r\n")
    client.lose()
    unhandled: list[LogEvent] = []
    observer = cast(ILogObserver, unhandled.append)
    globalLogPublisher.addObserver(observer)
    try:
        answer.callback(HttpAnswer(200, "text/plain", b"late"))
        # A Deferred reports an unhandled failure when it is collected.
        gc.collect()
    finally:
        globalLogPublisher.removeObserver(observer)
    assert unhandled == []
    assert client.transport.value() == b""


def test_stop_closes_all_connections(cluster, plugin):
    client = cluster.connect("127.0.0.1:9546")
    cluster.stop()
    assert client.is_closed


# The port


def test_it_listens_where_the_settings_say(cluster):
    cluster.load("metrics", listen="[::1]:9999")
    client = cluster.connect("[::1]:9999")
    client.send(b"GET /health HTTP/1.1\r\n\r\n")
    assert client.received.startswith(b"HTTP/1.1 200 OK\r\n")
    assert "serving at [::1]:9999" in cluster.log


def test_a_port_in_use_is_an_error_that_names_it(cluster):
    cluster.load("metrics")
    with cluster.errors_allowed() as errors:
        cluster.load("metrics", "figures")
    assert "cannot listen on 127.0.0.1:9546 ([plugins.figures])" in str(errors[0])


@pytest.mark.parametrize(
    ("table", "error"),
    [
        ({"listen": "9546"}, "listen is '9546', expected an IP address with a port like"),
        ({"listen": ":9546"}, "listen is ':9546'"),
        ({"listen": "localhost:9546"}, "listen is 'localhost:9546'"),
        ({"listen": "127.0.0.1"}, "listen is '127.0.0.1'"),
        ({"listen": "127.0.0.1:65536"}, "listen is '127.0.0.1:65536'"),
        ({"listen": "::1:9546"}, "listen is '::1:9546'"),
        ({"listen": "[127.0.0.1]:9546"}, "listen is '[127.0.0.1]:9546'"),
        ({"members_min": 0}, "key 'members_min' in [plugins.metrics]"),
    ],
)
def test_invalid_settings_are_reported_before_the_plugin_starts(table, error):
    with pytest.raises(ConfigError) as caught:
        built({"metrics": table})
    assert error in str(caught.value)


def test_without_prometheus_client_the_error_says_what_to_install(monkeypatch):
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    with pytest.raises(ConfigError, match=r"install .*prometheus-client"):
        built({"metrics": {}})


# The documentation


def test_the_limits_in_the_docs_are_the_real_ones():
    of_one = LIMITS.connections_of_one
    assert f"At most {LIMITS.connections} clients may be connected, at most {of_one}" in PAGE
    assert f"completely within {http_connection.REQUEST_TIME_MAX} s of" in PAGE
    assert f"stays open for {http_connection.IDLE_TIME_MAX} s" in PAGE
    assert f"in at most {http_connection.HEAD_MAX // 1024} KB" in PAGE
    assert f"at most {NAMES_MAX:,} names" in REFERENCE
    assert metrics.Plugin.Settings().listen in PAGE
