"""The RPC client over TLS: certificates on both sides, and errors."""

import os
import re
import shutil
import socket
import ssl
import struct
import subprocess
import threading
from datetime import timedelta

import pytest

from serfd.client.connection import Connection
from serfd.client.errors import CannotConnect, ConnectionClosed, RpcError
from serfd.client.tls import TlsSocket, client_context
from serfd.client.tls_files import TlsFiles
from tests.certificates import Authority, unusual_authorities
from tests.fake_agent import HELLO, RecordedAgent, reply

MEMBERS = HELLO + reply(2, "", {"Members": []})


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
def tls(authority):
    """The client trusts the authority."""
    return TlsFiles(str(authority.file))


def serving(files, *, clients=None, version=None):
    """Return a server's context; `clients` is the authority for required client certificates."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*files)
    if version is not None:
        context.maximum_version = version
    if clients is not None:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(clients.file)
    return context


@pytest.fixture
def good(authority):
    """Return the context of a server that the client trusts."""
    return serving(authority.sign("server", "127.0.0.1", "localhost"))


def refusal(address, tls):
    """Return the reason and the advice of the failure to connect."""
    with pytest.raises(CannotConnect) as caught, Connection(address, tls=tls, timeout=10) as client:
        client.members()
    return caught.value.reason.replace(address, "ADDRESS"), caught.value.advice


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
def test_the_agent_can_be_reached_over_tls(good, tls, host):
    with RecordedAgent(MEMBERS, tls=good) as agent:
        address = agent.address.replace("127.0.0.1", host)
        with Connection(address, tls=tls) as client:
            assert client.members() == []
    assert b"handshake" in agent.received


def test_an_intermediate_authority_and_one_without_key_usage_can_be_trusted(tmp_path):
    for authority in unusual_authorities(tmp_path):
        with (
            RecordedAgent(MEMBERS, tls=serving(authority.sign("server", "127.0.0.1"))) as agent,
            Connection(agent.address, tls=TlsFiles(str(authority.file)), timeout=10) as client,
        ):
            assert not client.members()


@pytest.mark.skipif(not shutil.which("openssl"), reason="needs the program openssl")
def test_the_hosts_authorities_are_trusted_unless_others_are_named(
    authority, good, tmp_path, monkeypatch
):
    def is_trusted(named):
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = client_context(named).wrap_bio(to_client, to_server, server_hostname="localhost")
        server = good.wrap_bio(to_server, to_client, server_side=True)
        for side in client, server:
            with pytest.raises(ssl.SSLWantReadError):
                side.do_handshake()
        try:
            client.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True

    subprocess.run(["openssl", "rehash", authority.file.parent], check=True, capture_output=True)
    monkeypatch.setattr("serfd.client.tls._HOST_AUTHORITIES", str(authority.file.parent))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    other = str(Authority(tmp_path, "other").file)
    assert is_trusted("")
    assert not is_trusted(other)
    monkeypatch.setenv("SSL_CERT_FILE", other)
    assert not is_trusted("")


def test_an_answer_longer_than_a_tls_record_arrives_completely(good, tls):
    many = [{"Name": f"n{number}"} for number in range(20_000)]
    with (
        RecordedAgent(HELLO + reply(2, "", {"Members": many}), tls=good) as agent,
        Connection(agent.address, tls=tls) as client,
    ):
        assert client.members() == many


def test_a_slow_answer_is_reported_once_and_awaited(good, tls):
    notices = []

    def waiting():
        notices.append("waiting")
        agent.released.set()

    with RecordedAgent(HELLO + reply(2), tls=good) as agent:
        agent.released.clear()
        with Connection(agent.address, tls=tls, waiting=waiting, patience=0.01) as client:
            client.leave()
    assert notices == ["waiting"]


def test_an_agent_that_hangs_up_has_closed_the_connection(good, tls):
    with (
        RecordedAgent(MEMBERS, tls=good, hangs_up=True) as agent,
        Connection(agent.address, tls=tls) as client,
    ):
        client.members()
        with pytest.raises(ConnectionClosed):
            client.members()


@pytest.mark.slow
def test_a_write_has_a_time_limit(good, tls):
    with RecordedAgent(b"", tls=good, after=1) as agent:
        agent.released.clear()  # it reads no more after the first bytes
        client = Connection(agent.address, tls=tls, timeout=10)
        client._timeout = 0.05
        with client, pytest.raises(RpcError, match=r"write tcp .*: i/o timeout"):
            client.call("event", {"Payload": bytes(50_000_000)})
        agent.released.set()


# The agent's certificate.


@pytest.mark.parametrize(
    ("sign", "reason", "advice"),
    [
        (
            lambda own, _: own.sign("old", "127.0.0.1", valid=timedelta(hours=-1)),
            "certificate has expired",
            "The agent needs a new certificate, or a clock is wrong",
        ),
        (
            lambda own, _: own.sign("other", "127.0.0.2", "elsewhere.example"),
            "IP address mismatch, certificate is not valid for '127.0.0.1'.",
            "`address` must be a name or an IP address that the agent's certificate names.",
        ),
        (
            lambda own, _: own.sign("nameless"),
            "IP address mismatch, certificate is not valid for '127.0.0.1'.",
            "`address` must be a name or an IP address that the agent's certificate names.",
        ),
        (
            lambda _, foreign: foreign.sign("foreign", "127.0.0.1"),
            "unable to get local issuer certificate",
            "`tls.authority` must name the certificate of the authority that",
        ),
        (
            lambda own, _: own.sign("alice", "127.0.0.1", client=True),
            "certificate purpose",
            "The agent needs a certificate that is valid for servers.",
        ),
    ],
    ids=["expired", "for another address", "for none", "of another authority", "a client's"],
)
def test_an_agent_with_an_invalid_certificate_is_rejected(
    authority, tls, tmp_path, sign, reason, advice
):
    shown = serving(sign(authority, Authority(tmp_path, "other")))
    with RecordedAgent(MEMBERS, tls=shown) as agent:
        said, advised = refusal(agent.address, tls)
    prefix = "tls ADDRESS: the agent's certificate is not accepted: "
    assert said.startswith(prefix)
    assert reason in said
    assert advised.startswith(advice)
    assert agent.received == b""


# The client's certificate.


VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("joined", [False, True], ids=["two files", "one file"])
def test_the_client_sends_its_certificate_if_the_agent_asks_for_it(
    authority, tls, tmp_path, version, joined
):
    asking = serving(authority.sign("server", "127.0.0.1"), clients=authority, version=version)
    certificate, key = authority.sign("alice", client=True)
    tls = TlsFiles(tls.authority, str(certificate), str(key))
    if joined:
        both = tmp_path / "both.pem"
        both.write_bytes(certificate.read_bytes() + key.read_bytes())
        tls = TlsFiles(tls.authority, str(both))
    with RecordedAgent(MEMBERS, tls=asking) as agent, Connection(agent.address, tls=tls) as client:
        assert client.members() == []


@pytest.mark.parametrize("version", VERSIONS)
def test_a_client_without_the_required_certificate_gets_advice(authority, tls, version):
    asking = serving(authority.sign("server", "127.0.0.1"), clients=authority, version=version)
    with RecordedAgent(MEMBERS, tls=asking) as agent:
        reason, advice = refusal(agent.address, tls)
    assert re.fullmatch(
        r"tls ADDRESS: the agent refuses: (certificate required|handshake failure)", reason
    )
    assert advice == (
        "The agent requires a client certificate: pass it with `tls.certificate` and `tls.key`."
    )


def test_a_refusal_is_reported_even_if_the_write_fails(authority, tls):
    asking = serving(authority.sign("server", "127.0.0.1"), clients=authority)
    with RecordedAgent(MEMBERS, tls=asking) as agent:
        host, _, port = agent.address.partition(":")
        connection = socket.create_connection((host, int(port)), timeout=10)
        secure = TlsSocket(connection, address=agent.address, host=host, files=tls)

    def send_until_it_fails():
        while True:
            secure.sendall(b"x")

    # By now the agent has refused the client and is gone: the first write causes a reset.
    with pytest.raises(CannotConnect, match="the agent refuses: certificate required"):
        send_until_it_fails()
    secure.close()


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    "sign",
    [
        lambda own, _: own.sign("old", client=True, valid=timedelta(hours=-1)),
        lambda _, foreign: foreign.sign("foreign", client=True),
    ],
    ids=["expired", "of another authority"],
)
def test_a_client_certificate_that_the_agent_rejects_is_reported(
    authority, tls, tmp_path, sign, version
):
    asking = serving(authority.sign("server", "127.0.0.1"), clients=authority, version=version)
    certificate, key = map(str, sign(authority, Authority(tmp_path, "other")))
    with RecordedAgent(MEMBERS, tls=asking) as agent:
        reason, advice = refusal(agent.address, TlsFiles(tls.authority, certificate, key))
    assert reason.startswith("tls ADDRESS: the agent refuses: ")
    assert advice == "Your certificate must be valid and signed by the agent's client_authority."


def test_any_other_refusal_points_to_the_agents_log(authority, tls):
    asking = serving(authority.sign("server", "127.0.0.1"), version=ssl.TLSVersion.TLSv1_2)
    asking.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")  # its key is of another kind
    files = map(str, authority.sign("alice", client=True))
    with RecordedAgent(MEMBERS, tls=asking) as agent:
        assert refusal(agent.address, TlsFiles(tls.authority, *files)) == (
            "tls ADDRESS: the agent refuses: handshake failure", "The agent's log says more.",
        )  # fmt: skip


# Peers without TLS.

IS_IT_TLS = "Does the agent's [rpc_tls] name a certificate? If not, connect without `tls`."


@pytest.mark.parametrize(
    ("said", "linger", "reason"),
    [
        (HELLO, (0, 0), "the agent does not speak TLS"),
        (b"", (0, 0), "the agent closed the connection during the handshake"),
        (b"", (1, 0), "the agent closed the connection during the handshake"),
    ],
    ids=["answers", "closes", "resets"],
)
def test_an_agent_without_tls_is_recognized(tls, said, linger, reason):
    def answer():
        connection, _ = listening.accept()
        connection.recv(65536)
        connection.sendall(said)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", *linger))
        connection.close()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        answering = threading.Thread(target=answer)
        answering.start()
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        assert refusal(address, tls) == (f"tls ADDRESS: {reason}", IS_IT_TLS)
        answering.join()


def test_the_tls_handshake_has_a_time_limit(tls):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(CannotConnect) as caught:
            Connection(address, tls=tls, timeout=0.05)
    assert caught.value.reason == f"tls {address}: i/o timeout"
    assert caught.value.advice == IS_IT_TLS


def test_a_client_without_tls_gets_advice_if_the_agent_requires_it(good):
    with RecordedAgent(MEMBERS, tls=good) as agent:
        _, advice = refusal(agent.address, None)
    assert advice == (
        "Is ADDRESS the RPC address of a Serf agent? "
        "If it uses TLS, pass `tls`. "
        "If it was stopping or could not start, its log says why."
    ).replace("ADDRESS", agent.address)


def test_a_unix_socket_does_not_use_tls(tmp_path, tls):
    with (
        RecordedAgent(MEMBERS, path=str(tmp_path / "rpc.sock")) as agent,
        Connection(agent.address, tls=tls) as client,
    ):
        assert client.members() == []


# Invalid files.


@pytest.mark.parametrize(
    ("changed", "file", "why"),
    [
        ("authority", "none", "No such file or directory"),
        ("authority", "folder", "Is a directory"),
        ("authority", "empty", "it contains no PEM certificate"),
        ("authority", "alice.key", "it contains no PEM certificate"),
        ("certificate", "none", "No such file or directory"),
        (
            "certificate",
            "empty",
            "it contains no PEM certificate, or alice.key no PEM key without a",
        ),
        ("key", "none", "No such file or directory"),
        (
            "key",
            "empty",
            "it contains no PEM certificate, or empty no PEM key without a passphrase",
        ),
        ("key", "sealed.key", "it contains no PEM certificate, or sealed.key no PEM key without a"),
        ("key", "other.key", "the key in other.key belongs to another certificate"),
    ],
)
def test_an_invalid_file_is_named_with_its_parameter(
    authority, tmp_path, monkeypatch, changed, file, why
):
    authority.sign("alice", client=True)
    authority.sign("other", client=True)
    authority.sign("sealed", client=True, passphrase=b"sesame")
    (tmp_path / "empty").touch()
    (tmp_path / "folder").mkdir()
    monkeypatch.chdir(tmp_path)
    files = {
        "authority": "authority.crt",
        "certificate": "alice.crt",
        "key": "alice.key",
        changed: file,
    }
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        descriptors = len(os.listdir("/proc/self/fd"))
        reason, advice = refusal(address, TlsFiles(*files.values()))
        assert len(os.listdir("/proc/self/fd")) == descriptors
    parameter = re.match(r"`tls\.(authority|certificate|key)`: (\S+): ", reason)
    assert parameter is not None
    assert files[parameter[1]] == parameter[2]
    assert reason[parameter.end() :].startswith(why)
    assert advice == "Expected a PEM file."
