"""What only the daemon builds from the configuration."""

import logging
import os
import socket

import pytest

from serfd.config.load import convert
from serfd.config.settings import Config
from serfd.daemon import setup
from serfd.protocol.effects import Address

ADVERTISED = (socket.inet_aton("10.0.0.7"), 7946)


def test_warnings_of_settings_have_serfs_words(caplog: pytest.LogCaptureFixture) -> None:
    setup.warn_of_settings(Config(role="web", rejoin_after_leave=True))
    assert "Deprecation warning: 'role' has been replaced with 'tags'" in caplog.messages
    assert "'RejoinAfterLeave' enabled without snapshot file" in caplog.messages


@pytest.mark.parametrize("snapshot_path", ["", "snapshot"])
def test_a_replay_at_a_restart_needs_a_snapshot(caplog, snapshot_path):
    setup.warn_of_settings(Config(replay_on_join="restart", snapshot_path=snapshot_path))
    assert ("no effect without snapshot_path" in caplog.text) == (not snapshot_path)


def test_the_banner_names_addresses_and_plugins(capsys: pytest.CaptureFixture[str]) -> None:
    setup.show_banner(
        Config(discover="lab"),
        name="a",
        bound=Address("0.0.0.0", 7946),
        advertised=ADVERTISED,
        rpc="127.0.0.1:7373",
        plugins=["metrics", "webhook"],
    )
    shown = capsys.readouterr().out
    assert "     Node name: 'a'\n     Bind addr: '0.0.0.0:7946'\n" in shown
    assert "    Advertised: '10.0.0.7' port 7946\n      RPC addr: '127.0.0.1:7373'\n" in shown
    assert "       Plugins: metrics, webhook\n  mDNS cluster: 'lab'\n" in shown


def test_with_a_json_log_the_banner_is_one_line_of_the_log(
    caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    with caplog.at_level(logging.INFO):
        setup.show_banner(
            Config(log_format="json"),
            name="a",
            bound=Address("127.0.0.1", 7946),
            advertised=ADVERTISED,
            rpc="unix:/run/rpc.sock",
            plugins=[],
        )
    assert capsys.readouterr().out == ""
    assert len(caplog.messages) == 1
    assert "RPC addr: 'unix:/run/rpc.sock'; Encrypted: false;" in caplog.messages[0]


@pytest.mark.parametrize("setting", ["start_join", "retry_join"])
@pytest.mark.parametrize(
    ("target", "why"),
    [
        ("http://10.0.0.7:7946", "is a network or a URL"),
        ("10.0.0.0/24", "is a network or a URL"),
        ("a:1,b:2", "has a comma"),
        ("a,b", "has a comma"),
        ("7946", "the host is missing"),
    ],
)
def test_a_join_target_that_can_never_work_is_warned_of(
    caplog: pytest.LogCaptureFixture, setting: str, target: str, why: str
) -> None:
    setup.warn_of_settings(convert({setting: ["10.0.0.8", target]}, Config))
    [warning] = caplog.messages
    assert warning.startswith(f"{setting}: address {target!r} ")
    assert why in warning


def test_no_form_of_a_join_target_is_warned_of(caplog: pytest.LogCaptureFixture) -> None:
    targets = ["a", "a:1", "fd00::1", "[::1]:1", "a,b/c:1", "_s._tcp.a", "exec=cut -d, -f1 /a/b"]
    setup.warn_of_settings(Config(retry_join=[*targets, "provider=aws secret=a/b/c"]))
    assert caplog.messages == []


@pytest.mark.parametrize(
    ("timeout", "notify_socket", "notes"), [("3m", "@unit", 1), ("3m", "", 0), ("1m", "@unit", 0)]
)
def test_a_stop_that_may_outlast_systemds_limit_is_noted(
    caplog, monkeypatch, timeout, notify_socket, notes
):
    monkeypatch.setenv("NOTIFY_SOCKET", notify_socket)
    with caplog.at_level(logging.INFO):
        setup.warn_of_settings(convert({"hook_timeout": timeout}, Config))
    assert [each.levelname for each in caplog.records] == ["INFO"] * notes
    assert caplog.text.count("TimeoutStopSec") == caplog.text.count("190 s") == notes


@pytest.mark.parametrize(
    ("settings", "syslog", "notes"),
    [
        ({"enable_syslog": True}, "/run/systemd/journal/dev-log", 1),
        ({"enable_syslog": True}, "/run/rsyslog/log", 0),
        ({"enable_syslog": True, "log_stream": "stdout"}, "/run/systemd/journal/dev-log", 0),
        ({}, "/run/systemd/journal/dev-log", 0),
    ],
)
def test_syslog_is_noted_only_if_it_doubles_the_journal(
    caplog, capfd, monkeypatch, tmp_path, settings, syslog, notes
):
    journal = os.fstat(2)  # capfd gives stdout another file
    monkeypatch.setenv("JOURNAL_STREAM", f"{journal.st_dev}:{journal.st_ino}")
    (tmp_path / "log").symlink_to(syslog)
    monkeypatch.setattr(setup, "SYSLOG_PATHS", [str(tmp_path / "log")])
    with caplog.at_level(logging.INFO):
        setup.warn_of_settings(convert(settings, Config))
    assert [each.levelname for each in caplog.records] == ["INFO"] * notes
    assert caplog.text.count("each line twice") == notes
