"""The final dot of an absolute host name is no part of the name in a certificate."""

import _socket
import socket
import ssl

import pytest

from serfd.client.connection import Connection
from serfd.client.tls import TlsLayer, client_context
from serfd.client.tls_files import TlsFiles
from serfd.system.http.client import HttpTarget
from tests.certificates import Authority
from tests.fake_agent import HELLO, RecordedAgent, reply
from tests.features.services.checks.targets import server

NAME = "agent.example.test"
MEMBERS = HELLO + reply(2, "", {"Members": []})


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
def serving(authority, monkeypatch):
    """The context of a server on loopback, to which every name leads."""
    resolve = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda _, *more, **options: resolve("127.0.0.1", *more, **options)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", NAME))
    return context


def absolute(address):
    return address.replace("127.0.0.1", f"{NAME}.")


def test_a_post_reaches_its_receiver(authority, serving):
    with server(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", tls=serving) as address:
        target = HttpTarget(f"https://{absolute(address)}/", ca_file=str(authority.file))
        assert target.post(10).run(b"{}").status == 200


def test_the_blocking_client_reaches_the_agent(authority, serving, monkeypatch):
    resolve = _socket.getaddrinfo
    monkeypatch.setattr(_socket, "getaddrinfo", lambda _, *more: resolve("127.0.0.1", *more))
    with (
        RecordedAgent(MEMBERS, tls=serving) as agent,
        Connection(absolute(agent.address), tls=TlsFiles(str(authority.file))) as client,
    ):
        assert client.members() == []


def test_the_client_for_twisted_asks_for_the_name_without_it(authority, serving):
    names = []
    serving.sni_callback = lambda _, name, __: names.append(name)
    incoming = ssl.MemoryBIO()
    TlsLayer(client_context(str(authority.file)), f"{NAME}.", incoming.write).received(b"")
    with pytest.raises(ssl.SSLWantReadError):
        serving.wrap_bio(incoming, ssl.MemoryBIO(), server_side=True).do_handshake()
    assert names == [NAME]
