"""Addresses of agents, and connecting to them."""

import _socket
import os
import socket
import tempfile

import pytest

from serfd.client.connection import Connection
from serfd.client.dial import split_address
from serfd.client.errors import CannotConnect

IS_IT_THERE = "Is serfd running there? Its rpc_addr says where the socket is."


@pytest.mark.parametrize(
    ("address", "host"),
    [("127.0.0.1", "127.0.0.1"), ("127.0.0.1:", "127.0.0.1"), ("localhost", "localhost"),
     ("[::1]", "::1"), (":", "localhost")],
)  # fmt: skip
def test_the_port_defaults_to_7373(address, host):
    assert split_address(address) == (host, "7373")


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("", "dial tcp: missing address"),
        ("::1:7373", "dial tcp: address ::1:7373: too many colons in address"),
        ("127.0.0.1:99999", "dial tcp: address 99999: invalid port"),
        ("127.0.0.1:²", "dial tcp: address ²: invalid port"),
        ("127.0.0.1:nosuch", "dial tcp: address tcp/nosuch: unknown port"),
        ("a" * 300 + ":1", f"dial tcp: lookup {'a' * 300}: no such host"),
        ("ü" * 300 + ":1", f"dial tcp: lookup {'ü' * 300}: no such host"),
        ("127.0.0.1:1", "dial tcp 127.0.0.1:1: connect: connection refused"),
    ],
)
def test_an_unusable_address_is_reported_with_advice(address, reason):
    with pytest.raises(CannotConnect) as caught:
        Connection(address)
    assert caught.value.reason == reason
    assert "`address`" in caught.value.advice


def test_a_silent_name_server_is_not_reported_as_an_unknown_host(monkeypatch):
    def no_answer(*args):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(_socket, "getaddrinfo", no_answer)
    with pytest.raises(CannotConnect) as caught:
        Connection("agent.example:7373")
    assert caught.value.reason == (
        "dial tcp: lookup agent.example: temporary failure in name resolution"
    )
    assert "name server" in caught.value.advice


def test_a_missing_unix_socket_is_reported(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    with socket.socket(socket.AF_UNIX) as ended:
        ended.bind("left")
    for path, reason in (
        ("none", "no such file or directory"),
        ("file", "connection refused"),
        ("left", "connection refused"),
    ):
        with pytest.raises(CannotConnect) as caught:
            Connection(f"unix:{path}")
        assert caught.value.reason == f"dial unix {path}: connect: {reason}"
        assert caught.value.advice == IS_IT_THERE


@pytest.mark.parametrize(("path", "size"), [("", 0), ("x" * 108, 108), ("ü" * 54, 108)])
def test_a_path_too_long_for_a_socket_is_reported(path, size):
    with pytest.raises(CannotConnect) as caught:
        Connection(f"unix:{path}")
    assert caught.value.reason == f"dial unix {path}: a path of {size} bytes"
    assert caught.value.advice == "`address` must be unix:PATH, with a path of at most 107 bytes."


def test_a_unix_socket_without_access_is_reported_with_advice():
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listening:
        os.chmod(folder, 0o755)
        path = f"{folder}/rpc.sock"
        listening.bind(path)
        listening.listen()
        os.chmod(path, 0)
        if is_root := os.geteuid() == 0:
            os.seteuid(65534)
        try:
            with pytest.raises(CannotConnect) as caught:
                Connection(f"unix:{path}")
        finally:
            if is_root:
                os.seteuid(0)
    assert caught.value.reason == f"dial unix {path}: connect: permission denied"
    assert caught.value.advice == (
        "The agent's rpc_socket_mode and rpc_socket_group decide who may connect: join the "
        f"group that `ls -l {path}` shows, or use its owner's account."
    )


def test_ipv6_addresses_are_written_in_brackets():
    try:
        listening = socket.create_server(("::1", 0), family=socket.AF_INET6)
    except OSError:
        pytest.skip("this machine has no IPv6")
    address = f"[::1]:{listening.getsockname()[1]}"
    with listening:
        Connection(address).close()
    with pytest.raises(CannotConnect, match=r"dial tcp \[::1\]:\d+: connect: connection refused"):
        Connection(address)


def test_connecting_has_a_time_limit():
    listening = socket.socket()
    listening.bind(("127.0.0.1", 0))
    listening.listen(0)
    waiting = socket.create_connection(listening.getsockname())
    port = listening.getsockname()[1]
    with listening, waiting, pytest.raises(CannotConnect) as caught:
        Connection(f"127.0.0.1:{port}", timeout=0.05)
    assert caught.value.reason == f"dial tcp 127.0.0.1:{port}: i/o timeout"


def test_a_port_without_a_host_is_not_taken_for_an_address():
    with pytest.raises(CannotConnect, match="address 7374: the host is missing"):
        split_address("7374")
    assert split_address("0") == ("0", "7373")
