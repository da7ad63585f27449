"""Clients written for Consul, unchanged, read members and services from serfd."""

import shutil
import threading
from contextlib import ExitStack

import consul
import pytest

from serfd.client import connect
from tests.end_to_end.processes import LIMIT, LOCAL, Agents, free_port, until, until_is
from tests.interop.dns_server import running
from tests.interop.http_requests import get
from tests.interop.load_balancers import Backends

pytestmark = [pytest.mark.interop, pytest.mark.daemon]


def test_a_consul_client_follows_a_service(agents: Agents) -> None:
    port = free_port()
    plugin = {"http": {"listen": [f"127.0.0.1:{port}"], "consul": {}}}
    first = agents.start("serfd", "first", LOCAL, config={"plugins": plugin})
    tags = ("-tag=role=web", "-tag=port=8080", "-tag=zone=a")
    web = agents.start("serfd", "web", LOCAL, *tags)
    web.join(first)
    client = consul.Consul(host="127.0.0.1", port=port)
    until("the service", lambda: client.catalog.services()[1] == {"web": ["zone=a"]})
    assert client.agent.self()["Config"]["NodeName"] == "first"
    assert client.status.leader() == "127.0.0.1:8300"
    assert {node["Node"] for node in client.catalog.nodes()[1]} == {"first", "web"}
    index, found = client.health.service("web", passing=True)
    service = found[0]["Service"]
    assert (len(found), service["Address"], service["Port"]) == (1, "127.0.0.1", 8080)

    agents.start("serfd", "third", LOCAL).join(first)  # or `first` would be isolated
    changed = []

    def follow() -> None:
        changed.append(client.health.service("web", passing=True, index=index, wait="60s"))

    waiting = threading.Thread(target=follow, daemon=True)
    waiting.start()
    web.kill()
    waiting.join(LIMIT)
    assert int(changed[0][0]) > int(index)
    assert changed[0][1] == []


@pytest.mark.skipif(not shutil.which("traefik"), reason="needs traefik, which Debian lacks")
def test_traefik_routes_to_exactly_the_healthy_instances(agents, tmp_path):
    def answers():
        found = [get(f"http://127.0.0.1:{front}/app") for _ in range(6)]
        return {int(body) if status == 200 else None for status, body in found}

    api, front, backends = free_port(), free_port(), Backends(3)
    tags = ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/app`)"]
    plugins, hosts = {"http": {"listen": [f"127.0.0.1:{api}"], "consul": {}}}, {}
    with ExitStack() as stack:
        stack.callback(backends.end)
        for number, port in enumerate(backends.ports):
            web = {"port": port, "tags": tags, "check": {"ttl": "1h", "status": "passing"}}
            config = {"services": {"web": web}, "plugins": {} if hosts else plugins}
            seeds = [f"-join={each.bind}" for each in hosts.values()]
            hosts[port] = agents.start("serfd", f"h{number}", *seeds, config=config)
        catalog = "--providers.consulcatalog"
        traefik = [
            "traefik", "--global.checknewversion=false", "--providers.providersthrottleduration=0",
            f"--entrypoints.web.address=127.0.0.1:{front}", f"{catalog}.watch=true",
            f"{catalog}.endpoint.address=127.0.0.1:{api}", f"{catalog}.exposedbydefault=false",
        ]  # fmt: skip
        stack.enter_context(running(tmp_path, *traefik))
        until_is("the servers", answers, set(hosts))
        for port, host in hosts.items():
            with connect(host.rpc_addr) as serf:
                serf.report("web", "critical")
                until_is(f"the servers without {host.name}", answers, set(hosts) - {port})
                serf.report("web", "passing")
