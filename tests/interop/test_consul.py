"""A client written for Consul, unchanged, reads members and services from serfd."""

import threading

import consul
import pytest

from tests.system.processes import LIMIT, LOCAL, Agents, free_port, until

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
