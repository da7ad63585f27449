"""Notifications to systemd over a real socket, and the unit file."""

import configparser
import os
import re
import shlex
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from serfd.base.errors import EXIT_CONFIG, EXIT_NOT_LEFT
from serfd.config import options
from serfd.daemon import main as daemon
from serfd.daemon import systemd
from serfd.daemon.signals import STOPPED_BY_MANAGER

UNIT = Path(__file__).parents[2] / "packaging" / "systemd" / "serfd.service"


@pytest.fixture(params=["path", "abstract"])
def systemd_socket(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[socket.socket]:
    """systemd's end: a socket in the file system, or one in Linux's abstract namespace."""
    if request.param == "path":
        variable = address = str(tmp_path / "notify")
    else:
        variable, address = f"@serfd-test-{os.getpid()}", f"\0serfd-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(address)
        receiver.settimeout(5)
        monkeypatch.setenv("NOTIFY_SOCKET", variable)
        yield receiver


@pytest.mark.parametrize(
    ("lines", "datagram"),
    [
        (("READY=1",), b"READY=1"),
        (("READY=1", "STATUS=n1: 3 members"), b"READY=1\nSTATUS=n1: 3 members"),
        (("STATUS=größer",), "STATUS=größer".encode()),
    ],
)
def test_each_notification_is_one_datagram(
    systemd_socket: socket.socket, lines: tuple[str, ...], datagram: bytes
) -> None:
    systemd.notify(*lines)
    systemd.notify("WATCHDOG=1")
    assert [systemd_socket.recv(4096), systemd_socket.recv(4096)] == [datagram, b"WATCHDOG=1"]


def test_notifying_a_systemd_that_does_not_read_returns_soon(systemd_socket: socket.socket) -> None:
    # The socket's queue is much shorter. The test is that these calls return.
    dropped = [systemd.notify("WATCHDOG=1", wait=0) for _ in range(1000)]
    assert dropped[-1]
    assert systemd.notify("STOPPING=1", wait=0.01)
    assert systemd_socket.recv(4096) == b"WATCHDOG=1"


def test_a_reload_notification_has_the_time_in_microseconds(systemd_socket: socket.socket) -> None:
    before = time.monotonic_ns() // 1000
    systemd.reloading()
    after = time.monotonic_ns() // 1000
    notification = re.fullmatch(
        r"RELOADING=1\nMONOTONIC_USEC=(\d+)", systemd_socket.recv(4096).decode()
    )
    assert notification is not None
    assert before <= int(notification[1]) <= after


def test_a_long_start_is_extended_in_steps_that_start_stop_daemon_can_parse(
    systemd_socket, monkeypatch
):
    timers = []
    monkeypatch.setattr("threading.Timer.start", lambda timer: timers.append(timer))
    systemd.extend_start(7200, is_starting=lambda: True)
    now, allowed = 0, int(systemd_socket.recv(4096).removeprefix(b"EXTEND_TIMEOUT_USEC="))
    while timers:
        timer = timers.pop()
        assert timer.interval * 1e6 < allowed < 2**31
        now += timer.interval
        timer.function()
        allowed = int(systemd_socket.recv(4096).removeprefix(b"EXTEND_TIMEOUT_USEC="))
    assert allowed < 2**31
    assert now + allowed / 1e6 == systemd.START_TIME + 7200


def test_no_extension_follows_the_start_where_it_would_override_the_limit_of_a_stop(
    systemd_socket, monkeypatch
):
    timers = []
    monkeypatch.setattr("threading.Timer.start", lambda timer: timers.append(timer))
    systemd.extend_start(7200, is_starting=lambda: not timers)
    systemd_socket.recv(4096)
    timers[0].function()
    systemd.notify("STOPPING=1")
    assert systemd_socket.recv(4096) == b"STOPPING=1"
    assert len(timers) == 1


def test_without_systemd_notifications_do_nothing(
    systemd_socket: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET")
    systemd.notify("READY=1")
    systemd.reloading()
    systemd_socket.setblocking(False)
    with pytest.raises(BlockingIOError):
        systemd_socket.recv(4096)
    assert not systemd.is_listening()


def test_a_missing_socket_of_systemd_is_no_error(
    systemd_socket: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", os.environ["NOTIFY_SOCKET"] + "-gone")
    systemd.notify("READY=1")
    assert systemd.is_listening()


@pytest.mark.parametrize(
    ("notify_socket", "usec", "pid", "interval"),
    [
        ("/run/notify", "30000000", None, 15.0),
        ("/run/notify", "30000000", "own", 15.0),
        ("/run/notify", "30000000", "1", None),  # meant for another process
        ("/run/notify", "0", None, None),
        ("/run/notify", None, None, None),
        (None, "30000000", None, None),
    ],
)
def test_the_watchdog_is_notified_twice_per_interval(
    monkeypatch: pytest.MonkeyPatch,
    notify_socket: str | None,
    usec: str | None,
    pid: str | None,
    interval: float | None,
) -> None:
    given = {
        "NOTIFY_SOCKET": notify_socket,
        "WATCHDOG_USEC": usec,
        "WATCHDOG_PID": str(os.getpid()) if pid == "own" else pid,
    }
    for name, value in given.items():
        monkeypatch.delenv(name, raising=False)
        if value is not None:
            monkeypatch.setenv(name, value)
    assert systemd.watchdog_interval() == interval


def test_the_unit_file_agrees_with_the_program() -> None:
    unit = configparser.ConfigParser(interpolation=None, strict=False)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read(UNIT, encoding="utf-8")
    service = unit["Service"]
    program, *arguments = shlex.split(service["ExecStart"])
    assert Path(program).name == "serfd"
    given = options.parse(arguments, daemon.OPTIONS)
    assert given.values == {"config": ["/etc/serfd"]}
    assert service["Type"] == "notify"
    assert service["KillSignal"] == STOPPED_BY_MANAGER.name
    assert service["Restart"] == "on-failure"
    assert service["RestartPreventExitStatus"] == str(EXIT_CONFIG)
    # After a SIGTERM that systemd did not send, it sees a failure and starts serfd again.
    assert EXIT_NOT_LEFT != 0
    assert "SuccessExitStatus" not in service
    reloads = re.findall("^ExecReload=(.*)$", UNIT.read_text(), re.MULTILINE)
    assert reloads[0] == f"{service['ExecStart']} --check"
    assert shlex.split(reloads[1]) == ["/bin/sh", "-c", "kill -HUP $MAINPID"]
    assert service["LimitCORE"] == "0"


def test_the_watchdogs_signal_makes_serfd_log_its_stacks() -> None:
    assert "\nWatchdogSignal=SIGQUIT\n" in UNIT.read_text()
