"""The node of this process: what is built from the configuration, and what a stop closes."""

import socket
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.testing import MemoryReactorClock

from serfd.agent.local_node import LocalNode
from serfd.config.settings import Config
from serfd.errors import ConfigError, UnavailableError
from serfd.metrics import Metrics
from tests.reactors import port, reactor

__all__ = ["port", "reactor"]


def make(config: Config, reactor: Any = None, *, only_check: bool = True) -> LocalNode:
    reactor = reactor or MemoryReactorClock()
    return LocalNode(config, reactor, Metrics(), stop=lambda reason: None, only_check=only_check)


def test_the_advertised_address_is_the_bind_address_unless_another_is_given() -> None:
    node = make(Config(bind="10.0.0.7:7000"))
    assert node.advertised == (socket.inet_aton("10.0.0.7"), 7000)
    node = make(Config(bind="10.0.0.7:7000", advertise="192.0.2.1:7100"))
    assert node.advertised == (socket.inet_aton("192.0.2.1"), 7100)


def test_an_ipv6_address_is_advertised_in_16_bytes() -> None:
    node = make(Config(bind="[fd00::1]"))
    assert node.advertised == (socket.inet_pton(socket.AF_INET6, "fd00::1"), 7946)


def test_the_gossip_address_is_that_of_bind_with_the_usual_port() -> None:
    assert make(Config(bind="127.0.0.1")).bound == ("127.0.0.1", 7946)
    assert make(Config(bind="127.0.0.1:7000")).bound == ("127.0.0.1", 7000)


def test_a_node_with_tags_that_are_too_long_is_an_error_of_the_configuration() -> None:
    with pytest.raises(ConfigError, match="tags"):
        make(Config(node_name="a", tags={"x": "y" * 600}))


def test_a_check_opens_no_sockets_and_writes_no_files(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        bind = f"127.0.0.1:{taken.getsockname()[1]}"
        make(Config(bind=bind, snapshot_path=str(tmp_path / "snapshot")))
    assert list(tmp_path.iterdir()) == []


def test_a_node_that_cannot_be_built_leaves_its_port_free(port: int, tmp_path: Path) -> None:
    bind = f"127.0.0.1:{port}"
    for _ in range(2):
        with pytest.raises(ConfigError, match="is a directory"):
            make(Config(bind=bind, snapshot_path=str(tmp_path)), only_check=False)


def test_a_stopped_node_leaves_its_port_free(port: int, reactor: Any) -> None:
    config = Config(bind=f"127.0.0.1:{port}")
    for _ in range(2):
        node = make(config, reactor, only_check=False)
        node.start()
        with pytest.raises(UnavailableError, match="another agent may be running"):
            make(config, reactor, only_check=False)
        node.stop()
        reactor.iterate(0)
    assert reactor.getDelayedCalls() == []
