"""How asyncio's client connects; tests/client/test_sessions.py has what it does then."""

import asyncio
import errno
import os
import socket
import ssl
from pathlib import Path

import pytest

from serfd.client import CannotConnect, TlsFiles, aio
from tests.certificates import Authority
from tests.client.event_loop import run, until
from tests.fake_agent import FakeAgent, RecordedAgent


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("127.0.0.1:1", "dial tcp 127.0.0.1:1: connect: connection refused"),
        ("127.0.0.1:nosuch", "dial tcp: address tcp/nosuch: unknown port"),
        ("a" * 300 + ":1", f"dial tcp: lookup {'a' * 300}: no such host"),
        ("::1:7373", "dial tcp: address ::1:7373: too many colons in address"),
        ("unix:none", "dial unix none: connect: no such file or directory"),
    ],
)
def test_an_unusable_address_is_reported(
    address: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    async def work() -> None:
        with pytest.raises(CannotConnect) as caught:
            await aio.connect(address).members()
        assert caught.value.reason == reason
        assert caught.value.advice

    run(work())


@pytest.mark.parametrize("address", ["127.0.0.1:1", "unix:none"])
def test_a_client_that_gets_no_socket_cannot_connect(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_socket(*_: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    async def work() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(socket, "socket", no_socket)
            with pytest.raises(CannotConnect, match="too many open files"):
                await aio.connect(address).members()

    run(work())


def test_the_agent_can_be_reached_over_a_unix_socket(tmp_path: Path) -> None:
    async def work() -> None:
        async with (
            FakeAgent(path=str(tmp_path / "rpc.sock")) as agent,
            aio.connect(agent.address) as serf,
        ):
            assert await serf.members()

    run(work())


def test_the_agent_can_be_reached_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authority.file)
    own = TlsFiles(str(authority.file), *map(str, authority.sign("alice", client=True)))
    stranger = Authority(tmp_path, "other")

    async def work() -> None:
        async with FakeAgent(tls=context) as agent, aio.connect(agent.address, tls=own) as serf:
            assert await serf.members()

    run(work())

    async def fail(tls: TlsFiles, reason: str) -> None:
        with pytest.raises(CannotConnect, match=reason):
            await aio.connect(refusing.address, tls=tls).members()

    for tls, reason in (
        (TlsFiles(str(authority.file)), "requires a client certificate"),
        (TlsFiles(str(stranger.file)), "the agent's certificate is not accepted: "),
    ):
        # This server says why it closes the connection, but the client may see only its end.
        with RecordedAgent(b"", tls=context) as refusing:
            run(fail(tls, reason))
    run(fail(TlsFiles("none"), "`tls.authority`: none: No such file"))


def test_connecting_has_a_time_limit() -> None:
    async def work() -> None:
        async with FakeAgent() as agent:
            agent.silent.add("handshake")
            with pytest.raises(CannotConnect, match=r"no answer from|i/o timeout"):
                await aio.connect(agent.address, timeout=0.05).members()
            # On a busy machine, the agent's task that accepts the connection may still run.
            await until(lambda: len(asyncio.all_tasks()) == 1)

    run(work())
