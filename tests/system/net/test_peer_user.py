"""The user at the other end of a connection, as the real kernel reports it."""

import os
import socket
import struct
from contextlib import ExitStack

import pytest

from serfd.system.net.peer_user import peer_user

OTHER = 54321


@pytest.fixture
def connect():
    """Returns the client's and the server's end of a new connection over loopback."""
    with ExitStack() as stack:

        def connect(listens="127.0.0.1", dials="127.0.0.1"):
            family = socket.AF_INET6 if ":" in listens else socket.AF_INET
            server = socket.create_server(
                (listens, 0), family=family, dualstack_ipv6=listens.startswith("::ffff")
            )
            port = stack.enter_context(server).getsockname()[1]
            client = stack.enter_context(socket.create_connection((dials, port)))
            return client, stack.enter_context(server.accept()[0])

        yield connect


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a socket to another user")
@pytest.mark.parametrize(
    ("listens", "dials"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.2", "127.0.0.2"),
        ("::1", "::1"),
        ("127.0.0.1", "::ffff:127.0.0.1"),
        ("::ffff:127.0.0.1", "127.0.0.1"),
    ],
)
def test_the_owner_of_the_clients_end_is_reported(connect, listens, dials):
    client, served = connect(listens, dials)
    os.fchown(client.fileno(), OTHER, -1)
    assert peer_user(served) == OTHER


def test_a_client_that_has_only_finished_sending_keeps_its_user(connect):
    client, served = connect()
    client.shutdown(socket.SHUT_WR)
    assert peer_user(served) == os.geteuid()


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_client_that_has_closed_its_socket_has_no_user(connect, is_reset):
    client, served = connect()
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", is_reset, 0))
    client.close()
    assert peer_user(served) is None


def test_a_unix_socket_has_a_user():
    one, other = socket.socketpair()
    with one, other:
        assert peer_user(one) == os.geteuid()


@pytest.mark.parametrize(
    ("listens", "dials"),
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.1", "::ffff:127.0.0.1")],
)
def test_a_kernel_without_sock_diag_reports_the_user_too(connect, monkeypatch, listens, dials):
    monkeypatch.setattr(
        "serfd.system.net.peer_user._SOCK_DIAG_BY_FAMILY", 99
    )  # the kernel refuses that
    client, served = connect(listens, dials)
    assert peer_user(served) == os.geteuid()
    client.close()
    assert peer_user(served) is None
