"""Real daemons that share a virtual IP address, in network namespaces."""

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.hosts import Host, Switch
from tests.end_to_end.processes import (
    LOCAL,
    SERFD,
    AgentProcess,
    all_see_exactly,
    toml,
    until_is,
)

ADDRESS, ADDRESS_6 = "10.9.0.100", "fd09::100"


class Node:
    """A daemon on a host."""

    def __init__(self, host: Host, number: int, folder: Path, **env: str) -> None:
        self.host = host
        self.name = f"lb{number}"
        self._address = f"10.9.0.{number}:7946"
        self._rpc = f"unix:{folder}/{self.name}.sock"
        self._config = folder / f"{self.name}.toml"
        options = [
            f"-config-file={self._config}",
            LOCAL,
            "-retry-join=10.9.0.1",
            "-retry-interval=1s",
        ]
        self.agent = AgentProcess(
            "serfd", self.name, [*host.prefix, SERFD], options, folder=folder, env=env
        )

    def configure(self, address: str = ADDRESS, fail_after: str = "0s", **settings: Any) -> None:
        """Write a configuration with one virtual address."""
        table = {"interface": "eth0", "lifetime": "2s", "settle": "2s", **settings}
        size = 64 if ":" in address else 24
        plugins = {"vip": {"addresses": {f'"{address}/{size}"': table}}}
        self._config.write_text(toml({"fail_after": fail_after, "plugins": plugins}))

    def start(self) -> None:
        self.agent.launch(self._address, self._rpc)

    def has(self, address: str = ADDRESS) -> bool:
        return self.host.has(address)

    def link(self) -> str:
        """Return the Ethernet address of the host."""
        return self.host.ip("-o link show eth0").partition("link/ether ")[2].split()[0]


@pytest.fixture
def nodes(switch: Switch, tmp_path: Path) -> Iterator[list[Node]]:
    """Three nodes that are not started yet."""
    made = [Node(host, number, tmp_path) for number, host in enumerate(switch.hosts, 1)]
    yield made
    for node in made:
        if node.agent.is_running:
            node.agent.signal(signal.SIGCONT)
            node.agent.kill()
        print(f"--- {node.name}:\n{node.agent.log()}")


def start(nodes: list[Node], address: str = ADDRESS, **settings: Any) -> None:
    """Start all nodes, and wait until the first one has the address."""
    for node in nodes:
        node.configure(address, prefer=["lb1"], **settings)
    launch(nodes, address)


def launch(nodes: list[Node], address: str = ADDRESS) -> None:
    """Start nodes that are configured already, and wait until the first one has the address."""
    for node in nodes:
        node.start()
    for node in nodes:
        node.agent.wait_until_ready()
    all_see_exactly([node.agent for node in nodes], {node.name: "alive" for node in nodes})
    until_is("who has the address", lambda: holders(nodes, address), ["lb1"])


def holders(nodes: list[Node], address: str = ADDRESS) -> list[str]:
    return [node.name for node in nodes if node.has(address)]
