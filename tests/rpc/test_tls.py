"""RPC over TLS: accepted clients, and limits.

The client is Python's own ssl, without a socket: bytes are carried by hand, and time is a number.
"""

import ssl
from datetime import timedelta

import msgpack
import pytest
from msgspec.structs import replace
from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import ITCPTransport
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from zope.interface import implementer

from serfd.config.settings import TlsFiles
from serfd.events import UserEvent
from serfd.rpc.connection import CLOSE_TIME_MAX, LOGIN_TIME_MAX
from serfd.rpc.connection_slots import CLIENTS_MAX
from serfd.rpc.records import QUEUED_RECORDS_MAX
from serfd.system.net.server_tls import ServerTls
from tests.certificates import Authority

OK = {"Error": "", "Seq": 1}
BUFFERED_MAX = 200_000
"""Bytes that Twisted buffers for a TLS connection."""


def server_tls(files):
    return ServerTls(files, prefix="rpc_tls.")


def wrap(tls, factory):
    return tls.wrap(factory, factory.clients.clock)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def settings(authority):
    certificate, key = authority.sign("server", "127.0.0.1")
    return TlsFiles(certificate=str(certificate), private_key=str(key))


@pytest.fixture
def factory(serve, settings):
    """The server of the test's daemon."""
    return wrap(server_tls(settings), serve())


@pytest.fixture
def trusting(authority):
    """The context of a client that trusts the authority."""
    return ssl.create_default_context(cafile=authority.file)


@implementer(ITCPTransport)
class Transport(StringTransport):  # type: ignore[misc]  # the methods that serfd calls
    options: tuple[str, ...] = ()

    def setTcpNoDelay(self, enabled):
        self.options += ("no delay",) * enabled

    def setTcpKeepAlive(self, enabled):
        self.options += ("keep alive",) * enabled


class TlsClient:
    """The client's end of a TLS connection."""

    def __init__(self, factory, context, *, host="127.0.0.1"):
        # Like Twisted's transports, it may be resumed while it is closing.
        self.transport = Transport(lenient=True)
        self.protocol = factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 47080))
        self._clock = factory.wrappedFactory.clients.clock
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = context.wrap_bio(self._in, self._out, server_hostname=host)
        self.data = b""
        """Return everything that arrived since the last call."""
        self.hears_goodbye = False
        self.protocol.makeConnection(self.transport)

    def carry(self):
        """Exchange all pending bytes in both directions; raises TLS errors."""
        while True:
            self._clock.advance(0)
            self._in.write(self.transport.value())
            self.transport.clear()
            try:
                self._read()
            finally:
                sent = self._out.read()
                if sent and not self.transport.disconnecting:
                    self.protocol.dataReceived(sent)
            if not sent and not self.transport.value():
                return

    def _read(self):
        try:
            if self.tls.version() is None:
                self.tls.do_handshake()
            while said := self.tls.read(65536):
                self.data += said
            self.hears_goodbye = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            self.hears_goodbye = True

    def shake_hands(self):
        self.carry()
        assert self.ask("handshake", {"Version": 1}, seq=0) == [{"Error": "", "Seq": 0}]
        return self

    def ask(self, command, body=None, *, seq=1):
        parts = [{"Command": command, "Seq": seq}, *([] if body is None else [body])]
        self.tls.write(b"".join(map(msgpack.packb, parts)))
        self.carry()
        return self.received()

    def received(self):
        """Return the objects that arrived since the last call."""
        unpacker = msgpack.Unpacker()
        unpacker.feed(self.data)
        self.data = b""
        return list(unpacker)

    def hang_up(self):
        self.protocol.connectionLost(Failure(ConnectionDone()))


# Protocol versions and ciphers.


def test_tls_1_3_is_supported(factory, trusting):
    client = TlsClient(factory, trusting).shake_hands()
    assert client.tls.version() == "TLSv1.3"
    assert client.transport.options == ("no delay", "keep alive")
    header, body = client.ask("members")
    assert header == OK
    assert [member["Name"] for member in body["Members"]] == ["n1", "n2"]


def test_tls_1_2_with_forward_secrecy_is_supported(factory, trusting):
    trusting.maximum_version = ssl.TLSVersion.TLSv1_2
    trusting.set_ciphers("ALL:@SECLEVEL=0")
    client = TlsClient(factory, trusting).shake_hands()
    name, version, _ = client.tls.cipher()
    assert version == "TLSv1.2"
    assert name.startswith("ECDHE-")
    assert "GCM" in name or "CHACHA20" in name


def refused(factory, context, lines):
    """Return the client's error and the log."""
    client = TlsClient(factory, context)
    with pytest.raises(ssl.SSLError) as failed:
        client.shake_hands()
    assert client.data == b""
    assert client.transport.disconnecting
    client.hang_up()
    prefix = "[WARN] agent.ipc: TLS with client 127.0.0.1:47080 failed: [('SSL routines', '', '"
    assert lines[-1].startswith(prefix)
    return failed.value.reason, lines[-1].removeprefix(prefix).removesuffix("')]")


def test_older_tls_is_refused(factory, trusting, lines):
    with pytest.warns(DeprecationWarning, match="TLSv1_1 is deprecated"):
        trusting.minimum_version = trusting.maximum_version = ssl.TLSVersion.TLSv1_1
    trusting.set_ciphers("ALL:@SECLEVEL=0")
    error, logged = refused(factory, trusting, lines)
    assert error == "TLSV1_ALERT_PROTOCOL_VERSION"
    assert logged == "unsupported protocol"


def test_ciphers_without_forward_secrecy_are_refused(factory, trusting, lines):
    trusting.maximum_version = ssl.TLSVersion.TLSv1_2
    trusting.set_ciphers("kRSA:ECDHE+AES+SHA1:@SECLEVEL=0")
    _, logged = refused(factory, trusting, lines)
    assert logged == "no shared cipher"


def test_a_client_without_tls_is_disconnected(factory, trusting, lines):
    client = TlsClient(factory, trusting)
    client.protocol.dataReceived(msgpack.packb({"Command": "handshake", "Seq": 1}))
    assert client.transport.disconnecting
    client.hang_up()
    assert "TLS with client 127.0.0.1:47080 failed: " in lines[-1]


# Clients' certificates.


@pytest.fixture
def picky(serve, settings, authority):
    """A server that requires a client certificate."""
    asking = TlsFiles(
        certificate=settings.certificate,
        private_key=settings.private_key,
        client_authority=str(authority.file),
    )
    return wrap(server_tls(asking), serve())


def test_a_client_with_a_certificate_of_the_authority_is_served(picky, authority, trusting):
    trusting.load_cert_chain(*authority.sign("alice", client=True))
    assert TlsClient(picky, trusting).shake_hands().ask("members")[0] == OK


def test_a_client_without_a_certificate_is_refused(picky, trusting, lines):
    assert refused(picky, trusting, lines) == (
        "TLSV13_ALERT_CERTIFICATE_REQUIRED",
        "peer did not return a certificate",
    )


@pytest.mark.parametrize(
    "sign",
    [
        lambda own, _: own.sign("expired", client=True, valid=timedelta(hours=-1)),
        lambda own, _: own.sign("not-for-clients"),
        lambda _, foreign: foreign.sign("foreign", client=True),
    ],
    ids=["expired", "not for clients", "of another authority"],
)
def test_a_client_with_an_invalid_certificate_is_refused(
    picky, trusting, authority, tmp_path, sign, lines
):
    trusting.load_cert_chain(*sign(authority, Authority(tmp_path, "other")))
    _, logged = refused(picky, trusting, lines)
    assert logged == "certificate verify failed"


def test_an_intermediate_authority_admits_its_own_clients_and_no_others(
    serve, settings, authority, lines
):
    ops = authority.delegate("ops")
    factory = wrap(server_tls(replace(settings, client_authority=str(ops.file))), serve())

    def client_of(issuer):
        certificate, key = issuer.sign("client", client=True)
        certificate.write_bytes(certificate.read_bytes() + issuer.file.read_bytes())
        context = ssl.create_default_context(cafile=authority.file)
        context.load_cert_chain(certificate, key)
        return context

    assert TlsClient(factory, client_of(ops)).shake_hands().ask("members")[0] == OK
    _, logged = refused(factory, client_of(authority.delegate("staff")), lines)
    assert logged == "certificate verify failed"


# Limits.


def test_a_client_that_never_completes_the_tls_handshake_is_cut_off(
    factory, trusting, clock, lines
):
    silent, half = TlsClient(factory, trusting), TlsClient(factory, trusting)
    with pytest.raises(ssl.SSLWantReadError):
        half.tls.do_handshake()
    half.protocol.dataReceived(half._out.read()[:100])
    polite = TlsClient(factory, trusting).shake_hands()
    clock.advance(LOGIN_TIME_MAX - 1)
    assert not silent.transport.disconnected
    assert not half.transport.disconnected
    clock.advance(1)
    assert silent.transport.disconnected
    assert half.transport.disconnected
    assert not polite.transport.disconnecting
    assert lines[-1] == "[WARN] agent.ipc: Closing client: 127.0.0.1:47080: no handshake in 10 s"


def test_a_client_that_completes_only_the_tls_handshake_is_cut_off(factory, trusting, clock):
    client = TlsClient(factory, trusting)
    client.carry()
    clock.advance(LOGIN_TIME_MAX)
    client.carry()
    assert client.hears_goodbye


@pytest.mark.slow
def test_there_is_a_limit_of_clients(factory, trusting, lines):
    clients = [TlsClient(factory, trusting).shake_hands() for _ in range(CLIENTS_MAX)]
    assert factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 5)) is None
    refused = "Refusing client: 127.0.0.1:5: limit of 256 connections reached"
    assert lines[-1] == f"[WARN] agent.ipc: {refused}"
    clients[0].hang_up()
    assert TlsClient(factory, trusting).shake_hands()


@pytest.mark.slow
def test_clients_that_never_start_tls_are_evicted(factory, trusting):
    silent = [TlsClient(factory, trusting) for _ in range(CLIENTS_MAX)]
    assert TlsClient(factory, trusting).shake_hands()
    assert [n for n, client in enumerate(silent) if client.transport.disconnected] == [0]


@pytest.mark.slow
def test_a_client_that_does_not_read_gets_only_the_records_that_were_kept(
    factory, trusting, agent, clock, lines
):
    client = TlsClient(factory, trusting).shake_hands()
    assert client.ask("stream", {"Type": "user"}) == [OK]
    full = client.transport.producer
    full.pauseProducing()
    total = QUEUED_RECORDS_MAX + 5
    for number in range(total):
        agent.publish(UserEvent(number, "deploy", b"x" * 500, coalesce=False))
        clock.advance(0)
    assert client.transport.value() == b""
    assert any("Dropping events to client: 127.0.0.1:47080" in line for line in lines)
    full.resumeProducing()
    client.carry()
    times = [record["LTime"] for record in client.received() if "LTime" in record]
    assert times == list(range(QUEUED_RECORDS_MAX))


@pytest.mark.slow
def test_writing_pauses_before_much_is_buffered(factory, trusting, agent, clock):
    client = TlsClient(factory, trusting).shake_hands()
    client.ask("stream", {"Type": "user"})
    # A transport that, like Twisted's, reports that it is full at 64 kB.
    write = client.transport.write

    def writes(data):
        write(data)
        if len(client.transport.value()) > 65536:
            client.transport.producer.pauseProducing()

    client.transport.write = writes
    for number in range(1000):
        agent.publish(UserEvent(number, "deploy", b"x" * 500, coalesce=False))
        if number % 100 == 0:
            clock.advance(0)
    clock.advance(0)
    client.transport.write = write
    assert 65536 < len(client.transport.value()) < BUFFERED_MAX


def test_no_requests_are_read_while_one_is_served(factory, trusting, cluster, join_n2):
    client = TlsClient(factory, trusting).shake_hands()
    client.ask("join", join_n2)
    client.ask("members")
    assert client.transport.producerState == "paused"
    cluster.settle()
    client.carry()
    assert client.transport.producerState == "producing"
    assert [record["Error"] for record in client.received() if "Error" in record] == ["", ""]


# Closing.


def test_the_last_reply_arrives_before_the_connection_closes(factory, trusting):
    client = TlsClient(factory, trusting).shake_hands()
    assert client.ask("bogus") == [{"Error": "Unsupported command", "Seq": 1}]
    assert client.hears_goodbye


def test_a_client_that_closes_tls_too_is_closed_immediately(factory, trusting, join_n2):
    client = TlsClient(factory, trusting).shake_hands()
    client.ask("join", join_n2)
    client.ask("members")
    assert client.transport.producerState == "paused"
    client.protocol.wrappedProtocol.hang_up()
    assert client.transport.producerState == "producing"  # or it would not be heard
    client.carry()
    assert client.hears_goodbye
    assert not client.transport.disconnecting
    client.tls.unwrap()
    client.carry()
    assert client.transport.disconnecting


def test_a_client_that_does_not_close_tls_is_cut_off(factory, trusting, clock):
    client = TlsClient(factory, trusting).shake_hands()
    client.protocol.wrappedProtocol.hang_up()
    clock.advance(CLOSE_TIME_MAX - 1)
    assert not client.transport.disconnected
    clock.advance(1)
    assert client.transport.disconnected


def test_clients_that_disconnect_leave_no_timers(factory, trusting, clock):
    clients = [TlsClient(factory, trusting), TlsClient(factory, trusting).shake_hands()]
    for client in clients:
        client.hang_up()
    assert clock.getDelayedCalls() == []
    assert factory.wrappedFactory.clients.connections == {}
    assert factory.protocols == {}


# Files.


def test_new_files_apply_to_new_connections(serve, settings, tmp_path, trusting):
    tls = server_tls(settings)
    factory = wrap(tls, serve())
    old = TlsClient(factory, trusting).shake_hands()
    other = Authority(tmp_path)
    certificate, key = map(str, other.sign("server", "127.0.0.1"))
    tls.replace_by(server_tls(TlsFiles(certificate=certificate, private_key=key)))
    assert old.ask("members")[0] == OK
    with pytest.raises(ssl.SSLCertVerificationError):
        TlsClient(factory, trusting).carry()
    TlsClient(factory, ssl.create_default_context(cafile=other.file)).shake_hands()


def test_intermediate_certificates_are_sent(serve, tmp_path, authority, trusting):
    between = authority.delegate("between")
    certificate, key = between.sign("leaf", "127.0.0.1")
    both = tmp_path / "both.crt"
    both.write_bytes(certificate.read_bytes() + between.file.read_bytes())
    tls = server_tls(TlsFiles(certificate=str(both), private_key=str(key)))
    TlsClient(wrap(tls, serve()), trusting).shake_hands()
