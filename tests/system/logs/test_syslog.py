"""Lines to the local syslog, over real unix sockets."""

import logging
import os
import re
import socket
import time
from collections.abc import Callable, Iterator
from io import StringIO
from pathlib import Path

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import SYSLOG_FACILITIES, SYSLOG_PATHS
from serfd.system.logs.formats import TRACE
from serfd.system.logs.setup import set_up
from serfd.system.logs.syslog import SYSLOG_SIZE_MAX, Syslog
from tests.system.logs.records import record


class Server:
    """The other end of a syslog socket."""

    def __init__(self, path: Path, kind: socket.SocketKind) -> None:
        self.path, self._socket = str(path), socket.socket(socket.AF_UNIX, kind)
        self._socket.bind(self.path)
        self._connection = self._socket
        if kind == socket.SOCK_STREAM:
            self._socket.listen(1)
        self._kind = kind

    def read(self) -> str:
        """Everything received so far; datagrams follow each other directly."""
        if self._kind == socket.SOCK_STREAM and self._connection is self._socket:
            self._connection, _ = self._socket.accept()
        self._connection.settimeout(0)
        found = b""
        try:
            while piece := self._connection.recv(1 << 20):
                found += piece
        except BlockingIOError:
            pass
        return found.decode()

    def close(self) -> None:
        self._connection.close()
        self._socket.close()
        os.unlink(self.path)


Start = Callable[..., Server]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a syslog with a socket of some kind and name."""
    started: list[Server] = []

    def start(kind: socket.SocketKind = socket.SOCK_DGRAM, name: str = "log") -> Server:
        started.append(Server(tmp_path / name, kind))
        return started[-1]

    yield start
    for server in started:
        if os.path.exists(server.path):
            server.close()


BOTH_KINDS = pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])


def test_the_paths_are_those_of_a_real_agent() -> None:
    assert SYSLOG_PATHS == ("/dev/log", "/var/run/syslog", "/var/run/log")
    assert len(SYSLOG_FACILITIES) == 20


@pytest.mark.parametrize(
    ("facility", "level", "priority"),
    [
        ("LOCAL0", TRACE, 135),
        ("LOCAL0", logging.DEBUG, 134),
        ("LOCAL0", logging.INFO, 133),
        ("local0", logging.WARNING, 132),
        ("Local7", logging.ERROR, 187),
        ("KERN", logging.ERROR, 3),
        ("DAEMON", logging.CRITICAL, 27),
    ],
)
@BOTH_KINDS
def test_a_line_to_syslog_is_a_real_agents(
    start: Start, kind: socket.SocketKind, facility: str, level: int, priority: int
) -> None:
    server = start(kind)
    syslog = Syslog(facility, [server.path])
    moment = time.mktime((2026, 11, 3, 3, 21, 39, 0, 0, -1))
    syslog.handle(record("%s starts [ERR] x", "é\udcff", level=level, created=moment + 0.5))
    syslog.close()
    assert server.read() == (
        f"<{priority}>Nov  3 03:21:39 serfd[{os.getpid()}]: agent: é\\xff starts [ERR] x\n"
    )


def test_datagrams_are_tried_before_streams_and_paths_in_order(
    start: Start, tmp_path: Path
) -> None:
    stream = start(socket.SOCK_STREAM, "first")
    second, third = start(name="second"), start(name="third")
    syslog = Syslog("USER", [str(tmp_path / "missing"), stream.path, second.path, third.path])
    syslog.handle(record("x"))
    syslog.close()
    assert second.read().endswith("agent: x\n")
    assert third.read() == ""


def test_without_a_syslog_the_error_says_what_to_do(tmp_path: Path) -> None:
    paths = [str(tmp_path / "one"), str(tmp_path / "two")]
    with pytest.raises(ConfigError) as caught:
        Syslog("LOCAL0", paths)
    assert str(caught.value) == (
        f"Syslog setup failed: nothing listens at {paths[0]}, {paths[1]}; start a syslog service, "
        "or set enable_syslog = false"
    )


@BOTH_KINDS
def test_after_a_restart_of_syslog_it_receives_the_next_line(
    start: Start, kind: socket.SocketKind, console: StringIO, log: logging.Logger
) -> None:
    server = start(kind)
    syslog = Syslog("LOCAL0", [server.path])
    set_up("INFO", console, syslog=syslog)
    log.info("one")
    assert server.read().endswith("serf.n1: one\n")
    server.close()
    # A stream may accept a line that is never read.
    while not syslog._unreported_drops:
        log.info("lost")
    server = start(kind)
    log.info("two")
    report = "agent: Log lines lost because syslog did not accept them: 1"
    assert re.sub(r"<.*?\]: ", "", server.read()) == f"serf.n1: two\n{report}\n"
    assert f"[WARN] {report}" in console.getvalue()
    syslog.close()


@BOTH_KINDS
def test_a_syslog_that_does_not_read_costs_lines_but_no_time(
    start: Start, kind: socket.SocketKind, caplog: pytest.LogCaptureFixture
) -> None:
    server = start(kind)
    syslog = Syslog("LOCAL0", [server.path])
    sent = 0
    while not syslog._unreported_drops:
        sent += 1
        syslog.handle(record("line %d %s", sent, "x" * 1000))
    for _ in range(5):
        syslog.handle(record("lost as well"))
    lines = server.read()
    syslog.handle(record("the end"))
    lines += server.read()
    syslog.close()
    # No line is split, and only the counted ones are missing.
    found = [line.partition("agent: ")[2] for line in lines.splitlines()]
    complete = [f"line {n} " + "x" * 1000 for n in range(1, sent)]
    assert found[-1] == "the end"
    assert found[:-1] == complete
    assert caplog.messages == ["Log lines lost because syslog did not accept them: 6"]


def test_a_line_that_is_too_long_is_cut(start: Start) -> None:
    server = start()
    syslog = Syslog("LOCAL0", [server.path])
    syslog.handle(record("x" * (1 << 20)))
    syslog.close()
    shown = server.read()
    assert SYSLOG_SIZE_MAX - 400 < len(shown) <= SYSLOG_SIZE_MAX
    assert shown.endswith(" characters in all)\n")
