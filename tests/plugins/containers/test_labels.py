"""What the labels of serfd, registrator and Traefik mean."""

import pytest

from tests.plugins.containers.mock_engine import SOCKET

WEB = {"serfd.service": "web"}
WORKER = {"serfd.service": "mailer", "serfd.port": "none"}
TWO = {"80/tcp": 8000, "443/tcp": 4443}
SERVER_PORT = "traefik.http.services.web.loadbalancer.server.port"
TCP_PORT = "traefik.tcp.services.shell.loadbalancer.server.port"
BRIDGE, LAN = {"bridge": "172.17.0.2"}, {"lan": "192.0.2.9"}


def described(host):
    return {key: (it.name, it.address, it.port) for key, it in host.instances().items()}


@pytest.mark.parametrize("is_docker", [False, True])
@pytest.mark.parametrize(
    ("labels", "container", "expected"),
    [
        ({}, {"ports": {"80/tcp": 8080, "81/tcp": None}}, ("", 8080)),
        ({}, {"ports": {"53/udp": 5300, "53/tcp": 5353}}, ("", 5353)),
        ({"serfd.port": "53/udp"}, {"ports": {"53/udp": 5300, "53/tcp": 5353}}, ("", 5300)),
        ({"serfd.port": "443"}, {"ports": TWO}, ("", 4443)),
        ({SERVER_PORT: "443"}, {"ports": TWO}, ("", 4443)),
        ({}, {"ports": {"80/tcp": ("192.0.2.7", 8080)}}, ("192.0.2.7", 8080)),
        ({}, {"network": "host", "ports": {"80/tcp": None}}, ("", 80)),
        ({"serfd.port": "none"}, {"network": "none", "ports": {}}, ("", 0)),
        ({"serfd.port": "None"}, {"network": "host", "ports": {}}, ("", 0)),
        ({"serfd.port": "none"}, {"ports": TWO}, ("", 0)),
        ({"serfd.port": "none", "serfd.address": "192.0.2.9"}, {"ports": {}}, ("192.0.2.9", 0)),
        ({"serfd.port": "90"}, {"network": "host", "ports": {}}, ("", 90)),
        ({"serfd.address": "web.example.org"}, {}, ("web.example.org", 8080)),
        ({"serfd.address": "192.0.2.9", "serfd.port": "90"}, {"ports": {}}, ("192.0.2.9", 90)),
        ({"serfd.address": "192.0.2.9"}, {"networks": BRIDGE | LAN}, ("192.0.2.9", 80)),
        ({}, {"networks": LAN | BRIDGE}, ("", 8080)),
        ({SERVER_PORT: "4443"}, {"ports": TWO}, ("", 4443)),
        ({SERVER_PORT: "80"}, {"ports": {"80/tcp": 81, "81/tcp": 80}}, ("", 81)),
        ({TCP_PORT: "80", SERVER_PORT: "443"}, {"ports": TWO}, ("", 4443)),
        ({"serfd.service": '"web"', "serfd.port": " '443' "}, {"ports": TWO}, ("", 4443)),
        (dict.fromkeys(("serfd.port", "serfd.address", "serfd.weight"), ""), {}, ("", 8080)),
    ],
)
def test_where_an_instance_is(host, engine, is_docker, labels, container, expected):
    engine.is_docker = is_docker
    engine.run("c", WEB | labels, **container)
    assert described(host) == {"c": ("web", *expected)}


def test_a_worker_gets_no_check_of_a_port_while_the_engine_is_away(host, engine):
    engine.run("plain", WORKER, ports={})
    engine.run("reporting", {**WORKER, "serfd.check.ttl": "1h"}, ports={})
    assert host.health() == {"plain": "passing", "reporting": "critical"}
    engine.crash()
    assert host.health(after=20) == {"plain": "passing", "reporting": "critical"}
    assert host.instances()["plain"].checks == ()


def test_traefiks_labels_pass_over_an_instance_without_a_port(host, engine):
    engine.run("c", {**WORKER, "serfd.80.service": "web", "traefik.enable": "true"})
    tags = {key: each.tags for key, each in host.instances().items()}
    assert tags == {"c": (), "c:80": ("traefik.enable=true",)}


def test_a_container_in_the_network_of_another_has_its_ports(host, engine):
    engine.run("pod")
    engine.run("c", WEB, ports={}, network=f"container:{engine.containers['pod']['id']}")
    assert described(host) == {"c": ("web", "", 8080)}


def test_a_command_that_compose_runs_once_is_no_instance_and_no_problem(host, engine):
    engine.run("c", {**WEB, "com.docker.compose.oneoff": "True"}, ports={})
    assert (described(host), host.agent.problems()) == ({}, [])


@pytest.mark.parametrize(
    ("labels", "service", "tls"),
    [
        ({**WEB, "serfd.check.grpc": "true"}, "", False),
        ({**WEB, "serfd.check.grpc": "shop.Cart", "serfd.check.tls": "true"}, "/shop.Cart", True),
        ({**WEB, "serfd.check.grpc": "yes", "serfd.check.tls": "On"}, "", True),
        ({"SERVICE_CHECK_GRPC": "true", "SERVICE_CHECK_GRPC_USE_TLS": "no"}, "", False),
        ({"SERVICE_CHECK_GRPC": "true"}, "", False),
        ({"SERVICE_CHECK_GRPC": "true", "SERVICE_CHECK_GRPC_USE_TLS": "true"}, "", True),
    ],
)
def test_a_grpc_check_asks_the_published_port(host, engine, labels, service, tls):
    pytest.importorskip("h2")
    engine.run("c", labels)
    assert len(host.instances()) == 1
    (check,) = host.agent.registry._registrations.defined.checks.values()
    assert (check.settings.grpc, check.settings.tls) == (f"{host.ip}:8080{service}", tls)


def test_an_empty_service_declines_the_labels_of_the_image(host, engine):
    image = {"serfd.tags": "shop", "serfd.443.service": "admin", "SERVICE_NAME": "old"}
    engine.run("some", image | {"serfd.service": ""}, ports=TWO)
    engine.run("all", image | {"serfd.service": "", "serfd.443.service": '""'}, ports=TWO)
    assert (described(host), host.agent.problems()) == ({"some:443": ("admin", "", 4443)}, [])


@pytest.mark.parametrize(("kind", "value"), [("http", ""), ("tcp", "false"), ("grpc", "no")])
def test_a_check_of_the_image_can_be_declined(host, engine, kind, value):
    engine.run("c", {**WEB, f"serfd.check.{kind}": value, "serfd.check.interval": "2s"})
    assert host.instances()["c"].checks == ()


@pytest.mark.parametrize("tags", ['"a,b"', "'a', 'b'", '["a", "b"]'])
def test_quotes_belong_only_to_free_text(host, engine, tags):
    engine.run("c", {**WEB, "serfd.tags": tags, "serfd.meta.motto": '"x"'})
    engine.run("d", {"SERVICE_MOTTO": '"x"'}, env=['SERVICE_NAME="web"', f"SERVICE_TAGS={tags}"])
    found = [(it.name, it.tags, it.meta) for it in host.instances().values()]
    assert found == [("web", ("a", "b"), {"motto": '"x"'})] * 2


@pytest.mark.parametrize(("security", "expected"), [([], []), (["name=rootless"], ["c"])])
def test_only_a_podman_without_root_publishes_from_an_internal_network(
    host, engine, security, expected
):
    engine.answers["/info"] = 200, {"SecurityOptions": security}
    engine.run("c", WEB, networks={"internal": "172.18.0.2"})
    assert [*host.instances()] == expected


def test_an_outage_of_the_engine_does_not_check_an_address_that_the_host_cannot_reach(host, engine):
    engine.run("c", {**WEB, "serfd.address": LAN["lan"], "serfd.port": "80"}, networks=LAN)
    host.instances()
    engine.is_listening_to_checks = False
    engine.crash()
    assert host.health(after=20) == {"c": "passing"}


def test_labels_give_id_tags_meta_weight_and_further_services(host, engine):
    labels = {
        "serfd.id": "main", "serfd.port": "80", "serfd.tags": r"a, b\,c", "serfd.weight": "3",
        "serfd.meta.git.sha": "ü", "serfd.443.service": "admin", "SERVICE_NAME": "unused",
    }  # fmt: skip
    engine.run("c", WEB | labels, ports=TWO)
    assert described(host) == {"main": ("web", "", 8000), "c:443": ("admin", "", 4443)}
    main = host.instances()["main"]
    assert (main.tags, main.meta, main.weight) == (("a", "b,c"), {"git.sha": "ü"}, 3)


@pytest.mark.parametrize(
    "labels",
    [
        {**WEB, "serfd.check.http": "/health?deep", "serfd.check.statuses": "200, 204"},
        {"SERVICE_80_CHECK_HTTP": "/health?deep", "SERVICE_80_CHECK_INTERVAL": "15s"},
    ],
)
def test_an_http_check_asks_the_published_port(host, engine, labels):
    engine.answers["/health?deep"] = 503, b""
    engine.run("c", labels)
    assert [*host.health(after=2).values()] == ["critical"]
    assert engine.requests[engine.requests.index(f"{host.ip}:8080") + 1] == "/health?deep"
    engine.answers["/health?deep"] = 204, b""
    assert [*host.health(after=16).values()] == ["passing"]


def test_a_label_puts_the_bodys_first_line_into_the_problem(host, engine):
    engine.answers["/health"] = 503, b"no database\nsecond line"
    engine.run("c", {**WEB, "serfd.check.http": "/health", "serfd.check.show_body": "true"})
    assert [*host.health(after=2).values()] == ["critical"]
    assert [it.cause for it in host.agent.problems() if it.cause.endswith(": no database")]


@pytest.mark.parametrize(
    "labels", [{**WEB, "serfd.check.ttl": "30s"}, {"SERVICE_CHECK_TTL": "30s", "SERVICE_ID": "c"}]
)
def test_a_program_reports_for_a_ttl(host, engine, labels):
    engine.run("c", labels, health="healthy")
    assert host.health() == {"c": "critical"}
    host.agent.registry.report("c")
    assert host.health() == {"c": "passing"}


@pytest.mark.parametrize(
    ("labels", "container", "why"),
    [
        ({"serfd.tags": "a"}, {}, "it has the label serfd.tags, but no name in serfd.service"),
        ({"serfd.servcie": "web"}, {}, "the label 'serfd.servcie' is unknown"),
        ({"serfd.service": "a\nb"}, {}, "'serfd.service' contains a line break"),
        ({"serfd.service": "x" * 300}, {}, "expected 1 to 255 printable characters"),
        (WEB, {"ports": {"80/tcp": None}}, "it publishes no port"),
        (WEB, {"ports": TWO}, "it has the ports 80, 443: choose one with the label serfd.port"),
        (WEB, {"ports": {}, "network": "host"}, "name its port with the label serfd.port"),
        (WEB, {"ports": {"80/tcp": ("127.0.0.1", 8080)}}, "published only at 127.0.0.1"),
        (WEB, {"ports": {"80/tcp": ("172.17.0.1", 8080)}}, "only at 172.17.0.1, for this host"),
        (WEB, {"ports": {"80/tcp": ("::", 8080)}}, "only at ::, but this node's address is"),
        (WEB, {"ports": {}}, "if it needs none, set serfd.port=none"),
        ({**WORKER, "serfd.check.tcp": "true"}, {}, "its check needs a port"),
        ({**WORKER, "serfd.check.https": "/"}, {}, "its check needs a port"),
        ({**WORKER, "serfd.check.grpc": ""}, {}, "its check needs a port"),
        (WEB, {"networks": LAN}, "it publishes no port (a macvlan"),
        ({**WEB, "com.docker.swarm.task.id": "x"}, {"ports": {}}, "only ports with mode=host"),
        ({"serfd.service": "web,api"}, {}, "serfd.service has a comma, expected one name"),
        ({"serfd.service": '["web"]'}, {}, "begins with a quote or a bracket"),
        ({}, {"env": ["SERVICE_NAME=web,api"]}, "SERVICE_NAME has a comma"),
        ({**WEB, "serfd.port": "8080"}, {}, "that port: name the port in the container, 80"),
        ({**WEB, SERVER_PORT: "81"}, {"ports": {"80/tcp": 81, "81/tcp": None}}, "not publish"),
        ({**WEB, "serfd.port": "99999"}, {}, "serfd.port is '99999', expected a port"),
        ({"serfd.0.service": "web"}, {}, "expected a port"),
        ({**WEB, "serfd.weight": "²"}, {}, "serfd.weight is '²', expected a number"),
        ({**WEB, "serfd.address": "a b"}, {}, "expected an IP address or a host name"),
        ({**WEB, "serfd.id": "good"}, {}, "the id 'good' is taken by 'good'"),
        ({**WEB, "serfd.tags": "x" * 70_000}, {}, "shorten their tags"),
        ({**WEB, "serfd.check.http": "@example.org/"}, {}, "serfd.check.http is not a path"),
        ({**WEB, "serfd.check.tcp": "example.org:22"}, {}, "expected 'true' or 'false'"),
        ({**WEB, "serfd.check.ttl": "soon"}, {}, "soon"),
        ({**WEB, "serfd.check.interval": "5s"}, {}, "found none of them"),
        ({**WEB, "serfd.check.command": "true"}, {}, "'serfd.check.command' is not allowed"),
        ({**WEB, "serfd.check.systemd": "a.service"}, {}, "'serfd.check.systemd' is not allowed"),
        ({**WEB, "serfd.check.ca_file": "ca.pem"}, {}, "'serfd.check.ca_file' is not allowed"),
        ({"SERVICE_CHECK_SCRIPT": "true"}, {}, "labels never run a command"),
        ({}, {"env": ["SERVICE_80_CHECK_CMD=true"]}, "labels never run a command"),
        ({**WEB, "serfd.port": "80", SERVER_PORT: "81"}, {}, f"{SERVER_PORT} is '81', but"),
    ],
)
def test_a_bad_label_is_reported_and_affects_no_other_container(
    host, engine, labels, container, why
):
    engine.run("good", WEB)
    host.instances()
    engine.run("bad", labels, **container)
    engine.run("later", WEB)
    assert host.health() == {"good": "passing", "later": "passing"}
    (problem,) = host.problems("container")
    assert problem.startswith("container 'bad': ")
    assert why in problem
    engine.end("later")
    host.instances()
    assert host.cluster.log.count("container 'bad'") == 1
    engine.end("bad")
    host.instances()
    assert not host.agent.problems()


# registrator


@pytest.mark.parametrize(
    ("env", "ports", "expected"),
    [
        (["SERVICE_NAME=db"], {"6379/tcp": 10000}, {"c:6379": ("db", "", 10000)}),
        (["SERVICE_TAGS=a"], {"53/udp": 5300}, {"c:53:udp": ("busybox", "", 5300)}),
        (["SERVICE_NAME=a"], TWO, {"c:80": ("a-80", "", 8000), "c:443": ("a-443", "", 4443)}),
        (["SERVICE_443_NAME=tls", "SERVICE_443_ID=x"], TWO, {"x": ("tls", "", 4443)}),
        (["SERVICE_NAME=a", "SERVICE_443_IGNORE=true"], TWO, {"c:80": ("a-80", "", 8000)}),
        (["SERVICE_NAME=a", "SERVICE_IGNORE=1"], TWO, {}),
        (["SERVICE_NAME=a"], {"80/tcp": None}, {}),
        (["SERVICE_URL=http://example.org"], TWO, {}),
    ],
)
def test_registrators_names(host, engine, env, ports, expected):
    engine.run("c", env=env, ports=ports)
    assert (described(host), host.agent.problems()) == (expected, [])


def test_a_label_replaces_a_variable_and_only_labels_become_meta(host, engine):
    env = [
        "SERVICE_NAME=old", r"SERVICE_TAGS=a,b\,c", "SERVICE_REGION=us2", "SERVICE_80_REGION=eu",
        "SERVICE_PASSWORD=hunter2", "SERVICE_DB=postgres://app:hunter2@db/app", "OTHER=hunter2",
    ]  # fmt: skip
    engine.run("c", {"SERVICE_NAME": "new", "SERVICE_AUTH": "oidc"}, env=env)
    found = host.instances()["c:80"]
    assert (found.name, found.tags) == ("new", ("a", "b,c"))
    assert found.meta == {"auth": "oidc"}
    engine.run("d", env=["SERVICE_NAME=hidden", "SERVICE_IGNORE=1"])
    assert host.instances().keys() == {"c:80"}
    names = "'SERVICE_80_REGION', 'SERVICE_DB', 'SERVICE_PASSWORD', 'SERVICE_REGION'"
    assert host.cluster.log.count(f"ignoring the variables {names}") == 1
    assert "hunter2" not in host.cluster.log


def test_registrators_labels_can_be_switched_off(host, engine):
    engine.run("c", {"SERVICE_NAME": "a"})
    assert host.instances().keys() == {"c:80"}
    host.cluster.reload(socket=SOCKET, registrator=False)
    assert host.instances() == {}


# Traefik


@pytest.mark.parametrize(
    ("labels", "routed"), [({**WEB, "serfd.80.service": "a"}, "c"), ({}, "c:443")]
)
def test_traefiks_labels_are_tags_of_one_instance_with_the_published_port(
    host, engine, labels, routed
):
    rule = "traefik.http.routers.web.rule"
    traefik = {"traefik.enable": "true", rule: "Host(`a`,`b`)\n|| Path(`/`)\n", SERVER_PORT: "443"}
    engine.run("c", labels | traefik, ports=TWO, env=["SERVICE_NAME=web"])
    engine.run("only-traefik", traefik, ports=TWO)
    assert {key: it.tags for key, it in host.instances().items() if it.tags} == {
        routed: ("traefik.enable=true", f"{rule}=Host(`a`,`b`) || Path(`/`)", f"{SERVER_PORT}=4443")
    }


def test_each_of_traefiks_ports_becomes_the_published_one(host, engine):
    udp_port = TCP_PORT.replace("tcp", "udp")
    labels = {SERVER_PORT: "443", TCP_PORT: "8000", udp_port: "5300"}
    engine.run("c", WEB | labels, ports={**TWO, "53/udp": 5300})
    assert host.instances()["c"].tags == (
        f"{SERVER_PORT}=4443", f"{TCP_PORT}=8000", f"{udp_port}=5300",
    )  # fmt: skip


@pytest.mark.parametrize(
    ("addresses", "ip", "is_reached"),
    [
        ({"Subnet": "10.0.0.0/8", "Gateway": "10.0.0.50"}, "10.0.0.50", True),
        ({"Subnet": "10.0.0.0/8"}, "10.0.0.50", True),
        ({"Subnet": "192.168.7.0/24", "Gateway": "192.168.7.1"}, "192.168.7.50", True),
        ({"Subnet": "192.168.7.0/24", "Gateway": "192.168.7.50"}, "192.168.7.50", False),
        ({"Subnet": "192.168.7.0/24"}, "192.168.7.1", False),
        ({"Subnet": "192.168.7.0/24", "IPRange": "192.168.7.128/25"}, "192.168.7.128", False),
    ],
)
def test_a_port_on_a_bridge_counts_if_that_bridge_is_a_lan(host, engine, addresses, ip, is_reached):
    assert host.ip.startswith("10.")
    engine.answers["/networks"] = 200, [{"Driver": "bridge", "IPAM": {"Config": [addresses]}}]
    host.use_docker()
    engine.run("web-1", WEB, ports={"80/tcp": (ip, 8080)})
    assert [each.address for each in host.instances().values()] == ([ip] if is_reached else [])
    assert bool(host.problems("container")) != is_reached
