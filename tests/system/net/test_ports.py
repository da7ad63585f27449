"""Ports of plugins with real sockets: opened, closed, and kept open between two plugins."""

import os
import socket
from collections.abc import Callable
from pathlib import Path

import pytest
from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol

from serfd.base.errors import ConfigError
from serfd.protocol.effects import Address
from serfd.system.net.ports import OpenPort, PortOpener

RunUntil = Callable[[Callable[[], object]], None]
Close = Callable[..., None]
KEY = "[plugins.echo]"


class Named(Protocol):
    """Sends its factory's name to each client."""

    def __init__(self, name: bytes) -> None:
        self._name = name

    def connectionMade(self) -> None:
        assert self.transport is not None
        self.transport.write(self._name)
        self.transport.loseConnection()


class NamedFactory(Factory):
    noisy = False

    def __init__(self, name: bytes) -> None:
        self._name = name

    def buildProtocol(self, addr: IAddress | None) -> Named:
        return Named(self._name)


@pytest.fixture
def opener(reactor: object) -> PortOpener:
    return PortOpener(reactor)


def listen(opener: PortOpener, where: str, name: bytes = b"a", mode: int = 0o600) -> OpenPort:
    return opener.listen(KEY, where, NamedFactory(name), mode=mode, group="")


@pytest.fixture
def close(run_until: RunUntil) -> Close:
    """Closes a port and waits for its end."""

    def close(port: OpenPort, *, keep: bool = False) -> None:
        closed = port.close(keep=keep)
        run_until(lambda: closed.called)

    return close


def connect(where: str) -> socket.socket:
    """Connect without waiting: the system accepts clients into the backlog."""
    if where.startswith("unix:"):
        client = socket.socket(socket.AF_UNIX)
        client.connect(where.removeprefix("unix:"))
    else:
        host, _, port = where.rpartition(":")
        client = socket.create_connection((host.strip("[]"), int(port)))
    client.setblocking(False)
    return client


def answer(client: socket.socket, run_until: RunUntil) -> bytes:
    received: list[bytes] = []

    def has_answer() -> bool:
        try:
            received.append(client.recv(100))
        except BlockingIOError:
            return False
        return True

    with client:
        run_until(has_answer)
    return received[0]


@pytest.fixture(params=["127.0.0.1:0", "[::1]:0", "unix"])
def where(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return f"unix:{tmp_path}/echo.sock" if request.param == "unix" else str(request.param)


def test_clients_connect_at_the_address_of_the_port(
    opener: PortOpener, where: str, run_until: RunUntil
) -> None:
    port = listen(opener, where)
    assert answer(connect(port.address), run_until) == b"a"


def test_a_closed_port_refuses_clients(opener: PortOpener, where: str, close: Close) -> None:
    port = listen(opener, where)
    close(port)
    with pytest.raises(OSError, match=r"refused|No such file"):
        connect(port.address)


def test_clients_wait_while_one_port_replaces_another(
    opener: PortOpener, port: int, run_until: RunUntil, close: Close
) -> None:
    where = f"127.0.0.1:{port}"
    close(listen(opener, where, b"old"), keep=True)
    client = connect(where)
    new = listen(opener, where, b"new")
    opener.close_unused()
    assert answer(client, run_until) == b"new"
    assert answer(connect(new.address), run_until) == b"new"


def test_datagrams_wait_while_one_port_replaces_another(
    opener: PortOpener, port: int, run_until: RunUntil, close: Close
) -> None:
    where = f"127.0.0.1:{port}"
    received: list[tuple[bytes, Address]] = []
    close(opener.listen_udp(KEY, where, lambda *_: None), keep=True)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.bind(("127.0.0.1", 0))
        client.sendto(b"hello", ("127.0.0.1", port))
        new = opener.listen_udp(KEY, where, lambda *datagram: received.append(datagram))
        run_until(lambda: received)
        data, source = received[0]
        assert (data, source) == (b"hello", Address(*client.getsockname()))
        new.send(b"back", source)
        assert client.recv(100) == b"back"


def test_a_kept_socket_that_is_in_the_way_of_another_is_closed(
    opener: PortOpener, port: int, run_until: RunUntil, close: Close
) -> None:
    close(listen(opener, f"127.0.0.1:{port}", b"old"), keep=True)
    listen(opener, f"0.0.0.0:{port}", b"new")
    assert answer(connect(f"127.0.0.1:{port}"), run_until) == b"new"


def test_the_file_of_a_unix_socket_has_its_mode_and_goes_with_the_port(
    opener: PortOpener, tmp_path: Path, close: Close
) -> None:
    path = tmp_path / "echo.sock"
    port = listen(opener, f"unix:{path}", mode=0o660)
    assert path.stat().st_mode & 0o777 == 0o660
    close(port, keep=True)
    assert path.exists()
    port = listen(opener, f"unix:{path}", mode=0o600)
    assert path.stat().st_mode & 0o777 == 0o600
    close(port)
    assert not path.exists()


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_an_address_in_use_is_named_with_the_plugin(
    opener: PortOpener, port: int, kind: str
) -> None:
    def open_port() -> None:
        if kind == "tcp":
            listen(opener, f"127.0.0.1:{port}")
        else:
            opener.listen_udp(KEY, f"127.0.0.1:{port}", lambda *_: None)

    open_port()
    expected = rf"^cannot listen on 127\.0\.0\.1:{port} \({kind.upper()}, \[plugins\.echo\]\): "
    with pytest.raises(ConfigError, match=expected + os.strerror(98)):
        open_port()


def test_a_datagram_that_the_system_refuses_is_lost(opener: PortOpener) -> None:
    port = opener.listen_udp(KEY, "127.0.0.1:0", lambda *_: None)
    port.send(b"x" * 70_000, Address("127.0.0.1", 9))


@pytest.mark.parametrize("has_ipv6", sorted({False, socket.has_dualstack_ipv6()}))
def test_an_answer_leaves_from_the_address_that_was_asked(
    has_ipv6, opener, run_until, close, monkeypatch
):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: has_ipv6)
    received = []
    port = opener.listen_udp(KEY, "0.0.0.0:0", lambda *datagram: received.append(datagram))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(30)
        for host in ("127.0.0.7", "127.0.0.8"):
            client.sendto(host.encode(), (host, int(port.address.rpartition(":")[2])))
        run_until(lambda: len(received) == 2)
        for asked, source in received:
            port.send(b"answer", source)
            assert client.recvfrom(99)[1][0] == asked.decode()
    close(port)
