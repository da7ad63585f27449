"""Instances of a node: declared in its configuration, or registered over HTTP."""

import json
import re
import sys
import tomllib
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from plugins.http.consul.definitions import Fields, check_table
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.features.services.checks.plan import CheckPlan
from serfd.features.services.feature import ServicesFeature
from serfd.hooks import ConfigError
from tests.plugins.http.http_clients import TOKENS, ask, get

ROOT = Path(__file__).parents[3]
TTL = {"ttl": "1h"}
REGISTER = "agent/service/register"


@pytest.fixture
def start(serf_cluster, tmp_path):
    def start(**services):
        cluster = serf_cluster(2, services=services, state_dir=str(tmp_path))
        cluster.load("http", anonymous="write", consul={})
        return cluster

    return start


def put(cluster, path, body=None, *, status=200, method="PUT"):
    reply = ask(cluster, method, f"/v1/{path}", body)
    assert reply.status == status, reply
    return reply


def health(cluster):
    return {each.id: each.health for each in cluster.member("n1").services}


def tag(cluster):
    return cluster.member("n1", seen_by="n2").tags.get("health")


# The configuration


def test_the_table_is_all_that_a_host_needs_and_a_check_withdraws_only_its_instance(
    serf_cluster, tmp_path, caplog
):
    (up := tmp_path / "up").touch()
    check = {"command": f"test -e {up} || {{ echo it is gone; exit 2; }}", "interval": "1s"}
    cluster = serf_cluster(1, services={"web": {"port": 80}, "api": {"check": check}})
    assert health(cluster) == {"web": "passing", "api": "passing"}
    up.unlink()
    cluster.run(3.1)
    assert health(cluster) == {"web": "passing", "api": "critical"}
    assert "health" not in cluster.member("n1").tags
    assert "check 'service:api' is critical: it is gone" in caplog.text


def test_the_worst_check_counts(start):
    cluster = start(db={"checks": {"lag": TTL, "disk": TTL}})
    for check, status, expected in (
        ("lag", "passing", "critical"), ("disk", "warning", "warning"),
        ("disk", "passing", "passing"),
    ):  # fmt: skip
        put(cluster, f"checks/service:db:{check}", {"status": status})
        assert health(cluster) == {"db": expected}


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({"prot": 80}, "unknown key 'prot' in [services.web]; did you mean 'port'?"),
        ({"check": {"htp": ""}}, "in [services.web.check]; did you mean 'http'?"),
        ({"port": 70_000}, "services.web.port must be at most 65535, not 70000"),
        ({"address": "db:80"}, "address is 'db:80'"),
        ({"tags": ["a\nb"]}, "tags contains 'a\\nb'"),
        ({"check": {"tcp": "db"}}, "[services.web]: check 'service:web': tcp is 'db'"),
        ({"check": {"grpc": "db/a.B"}}, "grpc is 'db', expected an address and port"),
        ({"check": {"grpc": "db:1/" + "a" * 256}}, "expected at most 255 printable"),
        ({"check": {"http": "http://db", "tls": True}}, "for http, write https://"),
        ({"check": {"grpc": "db:1", "server_name": "db"}}, "grpc and tcp with tls"),
        ({"check": {"http": "http://db", "expect": "a", "complete_body": False}}, "needs the body"),
        ({"check": TTL | {"deregister_after": "1m"}}, "only for an instance that a program"),
        ({"checks": [TTL | {"id": "a"}] * 2}, "two checks have the same id"),
        ({"checks": [{"tcp": "db:1", "interval": "1s"}] * 257}, "at most 256 are possible"),
        ({"checks": [TTL] * 1025}, "at most 1,024 checks"),
        ({"check": {"http": "http://db", "headers": {"Key": ["sesame"]}}}, "headers.Key"),
    ],
)
def test_a_wrong_table_is_explained(start, table, message):
    with pytest.raises(ConfigError, match=re.escape(message)) as caught:
        start(web=table)
    assert "sesame" not in str(caught.value)


@pytest.mark.slow
def test_what_is_configured_can_only_be_put_into_maintenance(start):
    cluster = start(web={"check": {"command": "true"}})
    put(cluster, "instances/web", {"port": 1}, status=409)
    put(cluster, "instances/web", method="DELETE", status=409)
    put(cluster, "instances/other", {"check": TTL | {"id": "service:web"}}, status=409)
    put(cluster, "agent/check/deregister/service:web", status=409)
    put(cluster, "checks/web", status=409)
    put(cluster, "maintenance/", status=400)
    put(cluster, "maintenance/web")
    cluster.restart("n1")
    assert health(cluster) == {"web": "maint"}
    put(cluster, "maintenance/web", method="DELETE")
    assert health(cluster) == {"web": "passing"}


@pytest.mark.slow
def test_a_new_table_replaces_the_registered_instance_of_its_id(start):
    cluster = start()
    put(cluster, "instances/web", {"check": TTL})
    put(cluster, "instances/app")
    cluster.stop()
    assert health(start(web={})) == {"web": "passing", "app": "passing"}


def test_the_page_has_a_valid_example_and_every_key():
    from serfd.config.load import load
    from serfd.features.services.definitions import Definitions

    page = (ROOT / "docs/concepts/services.md").read_text()
    example = tomllib.loads(re.search(r"```toml\n(.*?)```", page, re.DOTALL)[1])
    assert [*Definitions.configured(load([], flags=example).services).checks] == [
        "service:web", "service:api-2:port", "service:api-2:queue",
    ]  # fmt: skip
    pages = page + (ROOT / "docs/plugins/health.md").read_text()
    for key in (*ServiceSettings.__struct_fields__, *ServiceCheck.__struct_fields__):
        assert f"`{key}`" in pages


# Registration


@pytest.mark.slow
def test_instances_reports_and_removals_survive_a_crash(start):
    cluster = start()
    table = {"name": "api", "port": 1, "address": "::1", "tags": ["ü"], "meta": {"v": "2"}}
    put(cluster, "instances/a", table | {"weight": 3, "check": {"ttl": "1m40s"}})
    put(cluster, "checks/a", {"status": "warning", "note": "slow"})
    put(cluster, "instances/b")
    put(cluster, "instances/b", method="DELETE")
    before = cluster.member("n1").services, get(cluster, "/v1/checks")
    cluster.fail("n1")
    cluster.restart("n1")
    assert (cluster.member("n1").services, get(cluster, "/v1/checks")) == before
    assert health(cluster) == {"a": "warning"}
    cluster.run(150)
    assert health(cluster) == {"a": "critical"}


@pytest.mark.parametrize("text", ["", "{", '{"version": 2}', '{"version": 1, "state": [1]}'])
def test_a_file_that_cannot_be_read_is_kept(start, tmp_path, text, caplog):
    (tmp_path / "services.json").write_text(text)
    cluster = start()
    put(cluster, "instances/a")
    assert (tmp_path / "services.unreadable").read_text() == text
    assert "keeping it as services.unreadable" in caplog.text


def test_a_client_learns_that_its_change_was_not_stored(start, tmp_path):
    cluster = start()
    (tmp_path / "services.json.new").mkdir()
    assert "a restart would undo it" in put(cluster, "instances/a", status=409).json["detail"]
    (tmp_path / "services.json.new").rmdir()
    put(cluster, "instances/a")
    cluster.restart("n1")
    assert health(cluster) == {"a": "passing"}


def test_every_change_needs_the_write_right_which_only_local_clients_get_without_a_token(start):
    cluster = start()
    paths = get(cluster, "/openapi.json")["paths"]
    changes = [path.replace("{id}", "a") for path in paths if "put" in paths[path]]
    assert len(changes) >= 13
    for path in changes:
        assert ask(cluster, "PUT", path, client="10.0.0.9").status == 401
        assert ask(cluster, "PUT", path, origin="http://other.example").status == 403
    assert ask(cluster, "POST", "/v1/leave").status == 401
    cluster.reload(tokens=TOKENS, consul={})
    for path in changes:
        assert ask(cluster, "PUT", path).status == 401
        assert ask(cluster, "PUT", path, token="read").status == 403
    assert ask(cluster, "PUT", f"/v1/{REGISTER}?token=write", {"Name": "a"}).status == 200


@pytest.mark.parametrize(
    "check", [{"command": "true"}, {"systemd": "a.service"}, TTL | {"ca_file": "ca.pem"}]
)
def test_a_registered_check_runs_no_program_and_reads_no_file(start, check):
    cluster = start()
    for table in ({"check": check}, {"checks": [TTL, check]}, {"checks": {"a": check}}):
        reply = put(cluster, "instances/a", table, status=400)
        assert "only in serfd's configuration" in reply.json["detail"]
    assert health(cluster) == {}


KEYS = "name id port address tags meta weights check checks ttl status header serviceid grace"
OBJECTS = st.recursive(
    st.sampled_from([None, True, -1, 1, 2**70, 0.5, "", "a", "1h", "\0", "\ud800", "passing"]),
    lambda inner: (
        st.lists(inner, max_size=2)
        | st.dictionaries(st.sampled_from(KEYS.split()), inner, max_size=3)
    ),
    max_leaves=5,
)


@pytest.mark.slow
def test_no_body_causes_an_internal_error(start):
    cluster = start()

    @settings(max_examples=20, deadline=None, suppress_health_check=list(HealthCheck))
    @given(st.sampled_from(KEYS.split()), OBJECTS)
    def send(key, value):
        for body in ({key: value}, TTL | {key: value}, {"check": TTL | {key: value}}):
            for path in ("instances/a", REGISTER, "agent/check/register"):
                assert ask(cluster, "PUT", f"/v1/{path}", {"name": "a"} | body).status < 500

    send()


# Consul's paths


@pytest.mark.slow
def test_each_request_has_the_effect_that_it_had_on_consul(start):
    """The steps were recorded with Consul 1.7.3, which answers some faults of clients with 500."""
    cluster = start()
    columns = ("Name", "Status", "Notes", "Output", "ServiceID", "Type")
    for step in json.loads((ROOT / "tests/golden/consul-registration.json").read_text()):
        reply = ask(cluster, "PUT", f"/v1/agent/{step['path']}", step["body"], content_type="")
        assert reply.status in ((403, 404) if step["status"] == 500 else (step["status"],)), step
        checks = get(cluster, "/v1/agent/checks")
        assert {k: [v[each] for each in columns] for k, v in checks.items()} == step["checks"]
        assert step["services"] == {
            it.id: [it.name, it.port, list(it.tags), it.meta, it.weight]
            for it in cluster.member("n1").services
        }


def test_an_instance_is_removed_after_it_has_been_critical_without_a_break(start):
    cluster = start()
    check = {"TTL": "20s", "DeregisterCriticalServiceAfter": "1s"}
    put(cluster, REGISTER, {"Name": "a", "Check": check})
    cluster.run(50)
    put(cluster, "agent/check/pass/service:a")
    for seconds, expected in ((17, "passing"), (4, "critical"), (55, "critical"), (5, None)):
        cluster.run(seconds)
        assert health(cluster).get("a") == expected


@pytest.mark.parametrize(
    "fields",
    [
        {"Connect": {"Native": True}},
        {"Connect": {"SidecarService": {}}},
        {"Proxy": {"DestinationServiceName": "web"}},
        {"Kind": "connect-proxy"},
        {"Check": {"UDP": "localhost:1", "Interval": "1s"}},
    ],
)
def test_what_serfd_lacks_is_refused(start, fields):
    put(start(), REGISTER, {"Name": "a", **fields}, status=501)


def test_fields_of_the_mesh_that_ask_for_nothing_are_accepted(start):
    cluster = start()
    connect, proxy = {"Native": False, "SidecarService": None}, {"MeshGateway": {"Mode": ""}}
    put(cluster, REGISTER, {"Name": "a", "Kind": "typical", "Connect": connect, "Proxy": proxy})
    assert health(cluster) == {"a": "passing"}


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"HTTP": "http://:5000/a"}, {"http": "http://localhost:5000/a", "complete_body": False}),
        ({"HTTP": "https://u:p@:1"}, {"http": "https://u:p@localhost:1"}),
        ({"HTTP": "http://db/a b/ü?to=%2F@:"}, {"http": "http://db/a%20b/%C3%BC?to=%2F@:"}),
        ({"HTTP": "http://db", "GRPCUseTLS": True, "TCPUseTLS": True}, {"tls": False}),
        ({"TCP": ":1", "TCPUseTLS": True}, {"tcp": "localhost:1", "tls": True}),
        ({"GRPC": ":1/a.B", "TLSServerName": "db"}, {"grpc": "localhost:1/a.B", "tls": False}),
        (
            {"GRPC": "[::1]:1/", "GRPCUseTLS": True, "TLSServerName": "db", "TLSSkipVerify": True},
            {"grpc": "[::1]:1/", "tls": True, "server_name": "db", "verify": False},
        ),
    ],
)
def test_the_target_of_a_check_is_read_as_consul_reads_it(fields, expected):
    table = check_table(Fields(fields | {"Interval": "1s"}))
    check = convert(table, ServiceCheck)
    assert {key: getattr(check, key) for key in expected} == expected
    CheckPlan.of(check, interval=1, timeout=1, failures=1, successes=1, needs_extras=False)


def test_the_checks_of_the_node_can_be_filtered(start):
    cluster = start(web={"check": TTL}, db={"check": TTL, "tags": ["main"]})
    put(cluster, "checks/web")
    for text, expected in (("Status==passing", "web"), ("main+in+ServiceTags", "db")):
        assert [*get(cluster, f"/v1/agent/checks?filter={text}")] == [f"service:{expected}"]
    assert ask(cluster, "GET", "/v1/agent/checks?filter=Colour==red").status == 400


@pytest.mark.slow
def test_on_consuls_paths_the_id_of_a_check_moves_to_the_instance_that_names_it_last(start):
    def owner():
        return get(cluster, "/v1/agent/checks")["beat"]["ServiceID"]

    cluster = start(web={"check": TTL})
    check = TTL | {"id": "beat"}
    put(cluster, REGISTER, {"Name": "app", "ID": "old", "Check": check})
    put(cluster, "checks/beat", {"status": "warning"})
    put(cluster, "instances/new", {"check": check}, status=409)
    put(cluster, REGISTER, {"Name": "app", "ID": "new", "Port": -1, "Check": check}, status=400)
    assert owner() == "old"
    put(cluster, REGISTER, {"Name": "app", "ID": "new", "Check": check})
    cluster.restart("n1")
    assert (owner(), health(cluster)["new"], health(cluster)["old"]) == (
        "new",
        "warning",
        "passing",
    )
    put(cluster, "agent/check/register", check | {"Name": "beat", "ServiceID": "old"})
    assert owner() == "old"
    put(cluster, REGISTER, {"Name": "app", "Check": TTL | {"id": "service:web"}}, status=409)


@pytest.mark.slow
def test_without_its_extra_a_grpc_check_is_refused_and_a_stored_one_fails(start, monkeypatch):
    pytest.importorskip("h2")
    cluster = start()
    table = {"check": {"grpc": "127.0.0.1:1/a.B", "tls": True, "status": "passing"}}
    put(cluster, "instances/a", table)
    put(cluster, "instances/other")
    monkeypatch.delitem(sys.modules, "serfd.features.services.checks.grpc")
    monkeypatch.setitem(sys.modules, "h2", None)
    advice = "grpc needs serfd's extra `grpc`"
    assert advice in put(cluster, "instances/b", table, status=400).json["detail"]
    cluster.restart("n1")
    cluster.run(1)
    assert health(cluster) == {"a": "critical", "other": "passing"}
    assert advice in get(cluster, "/v1/checks")["checks"][0]["output"]
    cluster.stop()
    with pytest.raises(ConfigError, match=f"{advice}.* h2$"):
        start(web=table)


@pytest.mark.slow
@pytest.mark.parametrize("has_plugin", [False, True])
def test_checks_and_maintenance_of_the_node_set_its_tag(start, has_plugin):
    cluster = start()
    if has_plugin:
        cluster.load("health", checks={"own": {"command": "true", "interval": "1h"}}, hold="0s")
    put(cluster, "agent/check/register", {"Name": "disk", "TTL": "1h"})
    assert tag(cluster) == "critical"
    put(cluster, "agent/maintenance?enable=true")
    put(cluster, "agent/check/warn/disk")
    cluster.restart("n1")
    assert tag(cluster) == "maint"
    put(cluster, "agent/maintenance?enable=false")
    assert tag(cluster) == "warning"
    put(cluster, "agent/maintenance?enable=true")
    cluster.update_tags("n1", health=None)
    assert tag(cluster) == "warning"
    cluster.restart("n1")
    assert tag(cluster) == "warning"
    put(cluster, "agent/check/deregister/disk")
    assert tag(cluster) == ("passing" if has_plugin else None)


def test_maintenance_by_a_client_of_consul_has_the_name_of_its_token(serf_cluster):
    cluster = serf_cluster(1)
    cluster.load("http", tokens=TOKENS, consul={})
    assert ask(cluster, "PUT", "/v1/agent/maintenance?enable=true", token="write").status == 200
    registry = ServicesFeature.of(cluster._agent_of("n1")).registry
    assert [each.by for each in registry.withdrawals()] == ["write on n1"]


def test_both_apis_take_a_path_alone_only_for_an_instance_with_a_port(start):
    cluster = start()
    own, consul = {"check": {"http": "/health"}}, {"HTTP": "/health", "Interval": "1h"}
    put(cluster, "instances/own", own, status=400)
    put(cluster, REGISTER, {"Name": "other", "Check": consul}, status=400)
    put(cluster, "agent/check/register", {"Name": "node", **consul}, status=400)
    assert health(cluster) == {}
    ask(cluster, "PUT", "/v1/instances/own", {**own, "port": 8080})
    put(cluster, REGISTER, {"Name": "other", "Port": 8080, "Check": consul})
    put(cluster, "agent/check/register", {"Name": "more", "ServiceID": "other", **consul})
    checks = {each.id: each.checks for each in cluster.member("n1").services}
    assert checks == {"own": ("service:own",), "other": ("more", "service:other")}
