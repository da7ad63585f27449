"""A port on a unix socket keeps the mode it was bound with, and removes its file."""

import os
import socket
import stat
from typing import Any

import pytest
from twisted.internet.defer import maybeDeferred
from twisted.internet.protocol import Factory, Protocol

from serfd.system.net.sockets import bind_unix
from serfd.system.net.unix_port import UnixPort


class Echo(Protocol):
    def dataReceived(self, data):
        assert self.transport is not None
        self.transport.write(data)


class EchoFactory(Factory):
    protocol = Echo
    noisy = False
    stopped = False

    def stopFactory(self):
        self.stopped = True


@pytest.fixture
def path(tmp_path):
    return tmp_path / "rpc.sock"


@pytest.fixture
def factory():
    return EchoFactory()


@pytest.fixture
def port(reactor, path, factory):
    unix_port = UnixPort(bind_unix(str(path), mode=0o640, group=""), factory, reactor)
    unix_port.startListening()
    return unix_port


@pytest.fixture
def close(port, factory, run_until):
    """Closes the port, which must succeed."""

    def close():
        results: list[Any] = []
        maybeDeferred(port.stopListening).addBoth(results.append)
        run_until(lambda: results)
        assert results == [None]
        assert factory.stopped

    return close


def test_a_port_serves_clients_and_removes_its_file_when_closed(port, path, run_until, close):
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        client.setblocking(False)
        client.sendall(b"hello")
        received = []

        def has_received():
            try:
                received.append(client.recv(100))
            except BlockingIOError:
                return False
            return True

        run_until(has_received)
    assert received == [b"hello"]
    close()
    assert not path.exists()


def test_the_file_keeps_the_mode_it_was_bound_with(port, path, close):
    assert stat.S_IMODE(path.stat().st_mode) == 0o640
    close()


def test_a_port_can_be_closed_after_its_file_was_deleted(port, path, close):
    path.unlink()
    close()


def test_a_closed_port_does_not_remove_another_socket_with_its_name(port, path, close):
    os.rename(path, path.with_suffix(".old"))
    with bind_unix(str(path), mode=0o600, group=""):
        close()
        assert path.is_socket()
