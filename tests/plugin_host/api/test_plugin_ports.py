"""Plugins that listen: their errors are theirs, and their ports close when they stop."""

import shutil
import ssl
from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.protocol import Factory, Protocol

from serfd.hooks import Agent, TlsFiles, hookimpl
from serfd.protocol.effects import Address
from serfd.testing import SerfCluster
from tests.certificates import Authority

pytestmark = pytest.mark.usefixtures("both_modes")

WHERE = "127.0.0.1:9999"


class Upper(Protocol):
    """Echoes data in capitals; fails at `fail`."""

    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        if data == b"fail":
            raise ZeroDivisionError("requested")
        self.transport.write(data.upper())


class UpperFactory(Factory):
    protocol = Upper


class Echo:
    """Listens with TCP and UDP."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent

    @hookimpl
    def start(self) -> None:
        self._agent.listen(WHERE, UpperFactory())
        self._port = self._agent.listen_udp(WHERE, self._received)

    def _received(self, data: bytes, source: Address) -> None:
        if data == b"fail":
            raise ZeroDivisionError("requested")
        self._port.send(data[::-1], source)


def test_a_plugin_serves_clients(serf_cluster) -> None:
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Echo)
    client = cluster.connect(WHERE)
    client.send(b"hello")
    assert client.received == b"HELLO"
    assert cluster.send_udp(WHERE, b"hello") == [b"olleh"]
    assert cluster.stats("echo").errors == 0


def test_an_error_closes_only_its_connection_and_counts_as_the_plugins(serf_cluster) -> None:
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Echo)
    first, second = cluster.connect(WHERE), cluster.connect(WHERE)
    with cluster.errors_allowed() as failures:
        first.send(b"fail")
        assert cluster.send_udp(WHERE, b"fail") == []
    assert "ZeroDivisionError: requested" in str(failures[0])
    assert first.is_closed
    second.send(b"on")
    assert second.received == b"ON"
    stats = cluster.stats("echo")
    assert stats.errors == 2
    assert stats.last_error == "a datagram: ZeroDivisionError: requested"


def test_errors_that_clients_cause_do_not_flood_the_log(serf_cluster) -> None:
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Echo)
    with cluster.errors_allowed():
        for _ in range(50):
            cluster.send_udp(WHERE, b"fail")
    assert cluster.stats("echo").errors == 50
    assert cluster.log.count("a datagram failed") == 1


def test_ports_and_connections_close_with_the_plugin(serf_cluster) -> None:
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Echo)
    client = cluster.connect(WHERE)
    cluster.unload("echo")
    assert client.is_closed
    with pytest.raises(ConnectionRefusedError, match="no plugin listens on"):
        cluster.connect(WHERE)


def test_two_plugins_cannot_share_an_address(serf_cluster) -> None:
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Echo)
    with cluster.errors_allowed() as failures:
        cluster.load(Echo, "other")
    assert "cannot listen on 127.0.0.1:9999 ([plugins.other])" in str(failures[0])


# TLS


class Whisper:
    """Listens with TLS."""

    class Settings(TlsFiles, frozen=True, kw_only=True):
        pass

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent, self._files = agent, settings

    @hookimpl
    def start(self) -> None:
        self._agent.listen(WHERE, UpperFactory(), tls=self._files)


class TlsClient:
    """A client of Python's own TLS, whose bytes are carried by hand."""

    def __init__(self, cluster: SerfCluster, authority: Authority) -> None:
        self._connection = cluster.connect(WHERE)
        self._seen = 0
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = ssl.create_default_context(cafile=authority.file)
        self._tls = context.wrap_bio(self._in, self._out, server_hostname="127.0.0.1")
        self._until_done(self._tls.do_handshake)

    def ask(self, data: bytes) -> bytes:
        self._tls.write(data)
        answer: bytes = self._until_done(lambda: self._tls.read(100))
        return answer

    def _until_done(self, step: Callable[[], Any]) -> Any:
        while True:
            try:
                return step()
            except ssl.SSLWantReadError:
                self._connection.send(self._out.read())
                received = self._connection.received[self._seen :]
                assert received, "the server does not answer"
                self._seen += len(received)
                self._in.write(received)


def test_a_port_may_use_tls_and_a_reload_reads_new_certificates(serf_cluster, tmp_path) -> None:
    for folder in ("old", "new"):
        (tmp_path / folder).mkdir()
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    files = [tmp_path / "server.crt", tmp_path / "server.key"]
    for source, file in zip(old.sign("server", "127.0.0.1"), files, strict=True):
        shutil.copy(source, file)
    cluster: SerfCluster = serf_cluster(1)
    cluster.load(Whisper, certificate=files[0], private_key=files[1])
    client = TlsClient(cluster, old)
    assert client.ask(b"hello") == b"HELLO"
    for source, file in zip(new.sign("server", "127.0.0.1"), files, strict=True):
        shutil.copy(source, file)
    cluster.reload("whisper")
    assert TlsClient(cluster, new).ask(b"again") == b"AGAIN"
    assert client.ask(b"still here") == b"STILL HERE"
