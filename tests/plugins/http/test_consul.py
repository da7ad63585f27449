"""Consul's paths in the plugin `http`."""

from random import Random
from uuid import UUID

import pytest

import serfd
from plugins.http.consul.filters import Filter
from serfd.testing import SerfCluster
from tests.plugins.http.http_clients import TOKENS, Client, Reply, ask, get

WEB = "/v1/health/service/web"


@pytest.fixture
def cluster(serf_cluster):
    """Five nodes. n2 and n3 are web servers, n4 was one and has failed, n5 has left."""
    cluster: SerfCluster = serf_cluster(5)
    cluster.update_tags("n2", role="web", port="8080", zone="a")
    cluster.update_tags("n3", role="web", port="no", zone="b", health="passing")
    cluster.update_tags("n4", role="web")
    cluster.update_tags("n5", role="web")
    cluster.fail("n4")
    cluster.leave("n5")
    cluster.load("http", consul={"datacenter": "eu1"}, tokens=TOKENS)
    return cluster


def nodes(entries) -> list[str]:
    return [entry["Node"]["Node"] for entry in entries]


def wait(cluster: SerfCluster, path: str) -> tuple[Client, Reply]:
    """Ask for a path twice, the second time until the answer differs from the first."""
    first = ask(cluster, "GET", path)
    client = Client(cluster)
    joined = "&" if "?" in path else "?"
    client.send("GET", f"{path}{joined}index={first.headers['X-Consul-Index']}&wait=60s")
    return client, first


def test_a_node_that_failed_is_in_the_catalog_and_one_that_left_is_not(cluster):
    found = get(cluster, "/v1/catalog/nodes")
    assert [(node["Node"], node["Address"]) for node in found] == [
        ("n1", "10.0.0.1"), ("n2", "10.0.0.2"), ("n3", "fd00::3"), ("n4", "10.0.0.4"),
    ]  # fmt: skip
    assert found[1]["Meta"]["zone"] == "a"
    assert {node["Datacenter"] for node in found} == {"eu1"}


@pytest.mark.slow
def test_each_node_has_its_own_id_which_is_the_same_in_all_answers(cluster):
    ids = {node["Node"]: node["ID"] for node in get(cluster, "/v1/catalog/nodes")}
    assert len({UUID(each) for each in ids.values()}) == 4
    assert get(cluster, "/v1/agent/self")["Config"]["NodeID"] == ids.pop("n1")
    cluster.update_tags("n2", role="web", port="81")
    assert {it["Node"]["Node"]: it["Node"]["ID"] for it in get(cluster, WEB)} == ids
    assert {it["Node"]: it["ID"] for it in get(cluster, "/v1/catalog/service/web")} == ids


@pytest.mark.slow
def test_a_service_is_named_by_the_members_tag_and_has_the_other_tags(cluster):
    assert get(cluster, "/v1/catalog/services") == {"web": ["zone=a", "zone=b"]}


def test_a_members_service_has_its_address_port_and_checks(cluster):
    n2, n3, n4 = get(cluster, WEB)
    assert (n2["Service"]["Service"], n2["Service"]["Port"]) == ("web", 8080)
    assert (n2["Service"]["Address"], n2["Service"]["Tags"]) == ("10.0.0.2", ["zone=a"])
    assert n3["Service"]["Port"] == 0, "its tag is not a port"
    statuses = [{check["CheckID"]: check["Status"] for check in e["Checks"]} for e in (n2, n3, n4)]
    assert statuses == [
        {"serfHealth": "passing"},
        {"serfHealth": "passing", "health": "passing"},
        {"serfHealth": "critical"},
    ]


def test_the_catalog_has_the_members_of_a_service_whatever_their_checks_say(cluster):
    n2, n3, n4 = get(cluster, "/v1/catalog/service/web")
    assert [each["Node"] for each in (n2, n3, n4)] == ["n2", "n3", "n4"]
    assert (n2["Address"], n2["ServiceAddress"], n2["ServicePort"]) == (
        "10.0.0.2",
        "10.0.0.2",
        8080,
    )
    assert (n2["ServiceName"], n2["ServiceTags"]) == ("web", ["zone=a"])
    assert n2["NodeMeta"]["port"] == "8080"
    assert [each["Node"] for each in get(cluster, "/v1/catalog/service/web?tag=zone=b")] == ["n3"]


@pytest.mark.slow
def test_checks_can_be_listed_by_their_status(cluster):
    def found(state):
        return [
            (each["Node"], each["CheckID"]) for each in get(cluster, f"/v1/health/state/{state}")
        ]

    assert found("critical") == [("n4", "serfHealth")]
    assert len(found("any")) == 5
    client, _ = wait(cluster, "/v1/health/state/any")
    cluster.update_tags("n2", role="web", health="warning")
    assert client.reply().status == 200
    assert found("warning") == [("n2", "health")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("?passing", ["n2", "n3"]),
        ("?passing=1&stale&dc=eu1", ["n2", "n3"]),
        ("?passing=yes&index=x", ["n2", "n3"]),
        ("?passing=false", ["n2", "n3", "n4"]),
        ("?tag=zone=b", ["n3"]),
        ("?tag=zone=a&tag=zone=b", []),
        ("?near=n3&passing", ["n3", "n2"]),
    ],
)
def test_a_client_can_choose_and_sort(cluster, options, expected):
    cluster.run(30)  # until round trips are known
    assert nodes(get(cluster, WEB + options)) == expected


@pytest.mark.parametrize(
    ("health", "is_listed"),
    [("passing", True), ("warning", False), ("critical", False), ("maint", False), ("?", False)],
)
def test_a_member_is_passing_only_if_its_health_checks_say_so(cluster, health, is_listed):
    cluster.update_tags("n2", role="web", health=health)
    assert ("n2" in nodes(get(cluster, f"{WEB}?passing"))) == is_listed


def test_a_request_waits_until_its_own_answer_changes(cluster):
    client, first = wait(cluster, f"{WEB}?passing")
    cluster.update_tags("n1", colour="red")
    assert client.received() == b"", "n1 has another role"
    cluster.fail("n3")
    reply = client.reply()
    assert nodes(reply.json) == ["n2"]
    assert int(reply.headers["X-Consul-Index"]) > int(first.headers["X-Consul-Index"])


@pytest.mark.slow
def test_a_request_waits_no_longer_than_it_asked_for(cluster):
    client, first = wait(cluster, "/v1/catalog/services")
    cluster.run(59)
    assert client.received() == b""
    cluster.run(2)
    assert client.reply().json == first.json


def test_an_old_index_is_answered_immediately(cluster):
    assert ask(cluster, "GET", "/v1/catalog/nodes?index=7&wait=60s").status == 200


def test_a_client_finds_out_where_it_is(cluster):
    assert get(cluster, "/v1/agent/self")["Config"]["NodeName"] == "n1"
    assert get(cluster, "/v1/status/leader") == "10.0.0.1:8300"


def test_the_version_is_one_of_consul_that_nomad_accepts_and_serfds_own_is_beside_it(cluster):
    config = get(cluster, "/v1/agent/self")["Config"]
    assert (config["Version"], config["SerfdVersion"]) == ("1.8.0", serfd.__version__)


def test_consuls_header_for_tokens_is_accepted(cluster):
    path = "/v1/catalog/nodes"
    assert ask(cluster, "GET", path, client="10.0.0.9").status == 401
    assert ask(cluster, "GET", path, client="10.0.0.9", x_consul_token="read").status == 200
    assert ask(cluster, "GET", path, client="10.0.0.9", x_consul_token="no").status == 401


def test_an_unknown_service_has_no_members_and_an_unknown_option_is_refused(cluster):
    assert get(cluster, "/v1/health/service/nothing") == []
    assert ask(cluster, "GET", f"{WEB}?filter=x").status == 400
    assert ask(cluster, "GET", f"{WEB}?peer=other").status == 400


@pytest.mark.slow
def test_without_its_table_the_paths_do_not_exist(cluster):
    cluster.reload(consul=None)
    assert ask(cluster, "GET", "/v1/catalog/nodes").status == 404


@pytest.mark.slow
def test_any_filter_is_either_refused_or_evaluated(cluster):
    entries, rng, accepted = get(cluster, WEB), Random(1), 0
    for entry in entries:
        entry["Service"]["Tags"] = tuple(entry["Service"]["Tags"])
    fields = ["Node", "Node.Meta", "Node.Meta.zone", "Service.Port", "Service.Tags", "Checks"]
    fields += ["Checks.Status", "Service.Tags.a", "Meta.a", "Node.Meta.a.b", "1", '"("', '"\\x"']
    signs = ["==", "!=", "in", "not in", "matches", "is empty and Node.Node ==", "[", ")", "`"]
    for _ in range(2000):
        text = " ".join(map(rng.choice, (["", "not", "("], fields, signs, fields)))
        try:
            parsed = Filter(text, entries[0])
        except ValueError:
            continue
        accepted += 1
        assert {parsed.matches(each) for each in entries} <= {True, False}
    assert 100 < accepted < 1000


@pytest.mark.slow
def test_a_name_with_a_slash_can_be_looked_up_without_escaping_it(cluster):
    cluster.update_tags("n2", role="db/primary")
    assert "db/primary" in get(cluster, "/v1/catalog/services")
    for name in "db/primary", "db%2Fprimary":
        assert nodes(get(cluster, f"/v1/health/service/{name}")) == ["n2"]
        assert len(get(cluster, f"/v1/catalog/service/{name}")) == 1
        assert get(cluster, f"/v1/health/checks/{name}") == []
    assert get(cluster, "/v1/health/node/rack/7") == []


@pytest.mark.slow
def test_an_odd_health_tag_is_a_warning_as_for_every_other_reader(cluster):
    cluster.update_tags("n3", health="ok")
    (n3,) = (entry for entry in get(cluster, WEB) if entry["Node"]["Node"] == "n3")
    assert [check["Status"] for check in n3["Checks"]] == ["passing", "warning"]


@pytest.mark.slow
def test_a_last_resort_keeps_its_own_address(serf_cluster):
    cluster = serf_cluster(1, serve_when_all_fail=True)
    cluster.load("http", consul={}, tokens=TOKENS)
    cluster.set_service("n1", "web", "critical", address="10.9.0.77", port=8080)
    cluster.run(2)
    assert get(cluster, f"{WEB}?passing")[0]["Service"]["Address"] == "10.9.0.77"
    assert get(cluster, "/v1/catalog/service/web")[0]["ServiceAddress"] == "10.9.0.77"
    assert get(cluster, "/v1/agent/service/web")["Address"] == "10.9.0.77"
