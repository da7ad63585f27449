"""An HTTP check with only a path asks the address and the port that its instance announces."""

import json
from ipaddress import ip_address

import pytest

from serfd.base.errors import ConfigError
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.features.services.checks import check
from serfd.features.services.definitions import CHECK_SIZE_MAX
from serfd.features.services.feature import ServicesFeature
from serfd.features.services.provisions import ProvidedInstance
from serfd.features.services.registry import Registry
from tests.plugins.agents import agent_in

PATH = {"http": "/health?deep", "interval": "1s"}
WEB = {"port": 8080, "check": PATH}


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    cluster = serf_cluster(2, state_dir=tmp_path)
    cluster.agent = agent_in(cluster)
    return cluster


@pytest.fixture
def asked(cluster, monkeypatch):
    """Return a function that lists the `Host` and the path of the next seconds' requests."""
    requests = set()

    async def fetch(reactor, request, **options):
        requests.add(request.url.headers["Host"] + request.url.target)
        raise ConnectionRefusedError

    def asked():
        cluster.run(3)
        requests.clear()
        cluster.run(3)
        return sorted(requests)

    monkeypatch.setattr(check, "fetch", fetch)
    return asked


def registry(cluster):
    return cluster.agent.registry


def configure(cluster, **keys):
    registry(cluster).prepare({"web": ServiceSettings(**keys)})()


def move(cluster, ip):
    agent = cluster.agent._agent
    agent._driver.run(agent._node.move, ip_address(ip).packed)


def stored(folder):
    return json.loads((folder / "services.json").read_text())["state"]["checks"]["service:web"]


DECLARATIONS = {
    "configuration": lambda it: configure(
        it, port=8080, check=ServiceCheck(**PATH | {"interval": 1})
    ),
    "registration": lambda it: registry(it).register("web", WEB),
    "plugin": lambda it: registry(it).provide("mine", {"web": ProvidedInstance(WEB)}),
    "added check": lambda it: (
        configure(it, port=8080),
        registry(it).register_check("web", {"id": "added", **PATH}),
    ),
}


@pytest.mark.parametrize("way", DECLARATIONS)
def test_a_path_is_asked_at_the_members_address_also_after_that_has_changed(cluster, asked, way):
    DECLARATIONS[way](cluster)
    assert asked() == [f"{cluster.member('n1').ip}:8080/health?deep"]
    move(cluster, "fd00::7")
    assert asked() == ["[fd00::7]:8080/health?deep"]


@pytest.mark.parametrize(
    ("address", "host"),
    [("192.0.2.7", "192.0.2.7"), ("fd00::9", "[fd00::9]"), ("web.example.org", "web.example.org")],
)
def test_an_instances_own_address_comes_first(cluster, asked, address, host):
    registry(cluster).register("web", {**WEB, "address": address})
    assert asked() == [f"{host}:8080/health?deep"]


def test_a_check_that_is_kept_follows_the_port_and_outlasts_its_loss(cluster, asked):
    registry(cluster).register("web", WEB)
    for table in ({"port": 9090, "address": "192.0.2.7"}, {}):
        registry(cluster).register("web", table, keep_checks=True)
        assert asked() == ["192.0.2.7:9090/health?deep"]


def test_a_path_is_refused_where_there_is_no_port(cluster):
    why = "a path alone.* only for a service with a port"
    with pytest.raises(ConfigError, match=why):
        configure(cluster, check=ServiceCheck(http="/health"))
    with pytest.raises(ValueError, match=why):
        registry(cluster).register("web", {"check": PATH})
    registry(cluster).register("worker", {})
    for instance in ("worker", ""):
        with pytest.raises(ValueError, match=why):
            registry(cluster).register_check(instance, {"id": "added", **PATH})
    with pytest.raises(ConfigError, match=why):
        cluster.load("health", checks={"web": PATH})
    assert registry(cluster).checks() == []


@pytest.mark.parametrize(
    ("http", "why"),
    [
        ("/is up", "ASCII without spaces"),
        ("/\r\nHost: other", "ASCII without spaces"),
        ("//example.org/health", "expected http://HOST"),
        ("health", "expected http://HOST"),
        ("/" + "a" * (CHECK_SIZE_MAX - 20), "longer than"),  # its full URL could not be read again
    ],
    ids=range(5),
)
def test_what_is_no_usable_path_is_refused(cluster, http, why):
    with pytest.raises(ValueError, match=why):
        registry(cluster).register("web", {"port": 8080, "check": {"http": http}})


def test_a_stored_check_has_the_current_url(cluster, asked, tmp_path):
    registry(cluster).register("web", {"port": 8080, "check": {**PATH, "show_body": True}})
    for ip in (cluster.member("n1").ip, "192.0.2.7"):
        move(cluster, ip)
        asked()
        forms = stored(tmp_path)
        assert forms.pop("path") == "/health?deep"
        assert forms["check"]["http"] == f"http://{ip}:8080/health?deep"


def test_a_stored_check_takes_the_address_that_the_node_has_after_a_restart(
    cluster, asked, tmp_path
):
    ip = cluster.member("n1").ip
    registry(cluster).register("web", WEB)
    move(cluster, "192.0.2.7")
    asked()
    cluster.restart("n1")
    assert asked() == [f"{ip}:8080/health?deep"]
    assert stored(tmp_path)["check"]["http"] == f"http://{ip}:8080/health?deep"


def provide_lasting(cluster, table):
    instance = ProvidedInstance(table, outlasts_restart=True)
    assert registry(cluster).provide("mine", {"web": instance}) == {}


def test_a_stored_path_follows_the_address_after_a_restart(cluster, asked, tmp_path):
    provide_lasting(cluster, WEB)
    registry(cluster).stop()
    cluster.run(1)
    ServicesFeature.of(cluster.agent._agent).registry = Registry(
        cluster.agent._agent, lambda *_, **__: None
    )
    registry(cluster).start({}, str(tmp_path))
    move(cluster, "192.0.2.7")
    assert asked() == ["192.0.2.7:8080/health?deep"]
