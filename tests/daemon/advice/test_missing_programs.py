"""A handler that cannot be started gets a warning before its event, and one that can gets none."""

import os
import threading

import pytest

from serfd.config.load import load
from serfd.config.outside import OutsideText
from serfd.config.settings import Config
from serfd.daemon.advice import missing_programs as advice
from tests.end_to_end.processes import LIMIT, until


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("INVOCATION_ID", raising=False)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    for folder in ("bin", "sub"):
        (tmp_path / folder).mkdir()
    modes = {"good.sh": 0o755, "plain.sh": 0o644, "bin/tool": 0o755, "bin/plain": 0o644}
    for name, mode in modes.items():
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)


def warnings(line, *, is_daemon=True, unit_dir=""):
    config = Config(event_handlers=[f"member-failed={line}"])
    return list(advice.missing_programs(config, is_daemon=is_daemon, unit_dir=unit_dir))


@pytest.mark.parametrize("is_daemon", [False, True])
@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("/no/page.sh --token s3cret", "'/no/page.sh' does not exist; install it"),
        ("./page.sh", "'./page.sh' does not exist as HERE/page.sh; write its full path"),
        ("'/no/my page.sh' >> log", "'/no/my page.sh' does not exist"),
        ("A=b timeout 5 /no/page.sh | logger", "'/no/page.sh' does not exist"),
        ("sh page.sh", "'page.sh' does not exist as HERE/page.sh"),
        ("/bin/sh /no/page.sh", "'/no/page.sh' does not exist"),
        ("./plain.sh ops", "'./plain.sh' is not executable"),
        ("plain", "'plain' is not executable"),
        ("./sub", "'./sub' is a directory"),
        ("good.sh", "'good.sh' is not in $PATH"),
        ("no-such-pager now", "'no-such-pager' is not in $PATH"),
        ("/no/caf\udce9", "'/no/caf\\udce9' does not exist"),
    ],
)
def test_the_warning_names_the_file_and_its_fault(tmp_path, line, fault, is_daemon):
    [warning] = warnings(line, is_daemon=is_daemon)
    assert warning.startswith(f"the handler {fault.replace('HERE', str(tmp_path))}")
    assert "s3cret" not in warning


@pytest.mark.parametrize(
    "line",
    [
        "./good.sh a b",
        "tool",
        "sh plain.sh",
        "sh plain",
        "sh -c ./good.sh",
        "cd sub && ./later.sh",
        ". ./plain.sh; later",
        "read -r version; later",
        "[ -x /no/x ] && /no/x",
        "if command -v later; then later; fi",
        "for x in a b; do :; done",
        "page() { :; }; page",
        "PATH=/opt/bin later",
        "env -C sub ./later.sh",
        "A=`echo a b c` tool",
        "A=$(later) tool",
        "$TOOLS/x.sh",
        "~/x.sh",
        "sub/*.sh",
        "(./good.sh)",
        "/no/optional.sh 2>/dev/null || true",
        "env my-var=1 tool",
        ">| file tool",
        "./good.sh>/dev/null",
        "> marker",
        "# later",
        "'an open quote",
        "a\0b",
        "",
    ],
)
def test_a_line_that_may_work_gets_no_warning(line):
    assert warnings(line) == []


def test_each_table_of_scripts_counts_and_a_file_is_named_once():
    tables = {
        "script": {"handlers": ["/no/a", "user=/no/b"]},
        "deploy": {"plugin": "script", "handlers": ["user:deploy=/no/c", 5]},
        "other": {"handlers": ["/no/d"]},
    }
    config = Config(event_handlers=["/no/a"], plugins=tables)
    found = advice.missing_programs(config, is_daemon=True)
    assert [warning.split("'")[1] for warning in found] == ["/no/a", "/no/b", "/no/c"]


def test_a_check_of_the_units_settings_looks_where_the_unit_will(tmp_path, monkeypatch):
    [warning] = warnings("./good.sh", is_daemon=False, unit_dir=str(tmp_path / "sub"))
    assert f"does not exist as {tmp_path}/sub/good.sh" in warning
    monkeypatch.setenv("PATH", "/no/bin")
    assert warnings("cat", is_daemon=False, unit_dir=str(tmp_path)) == []


def test_under_systemd_a_temporary_directory_is_said_to_be_hidden(monkeypatch):
    assert "unit hides" not in warnings("/var/tmp/no/page.sh")[0]
    monkeypatch.setenv("INVOCATION_ID", "1")
    assert "unit hides" in warnings("/var/tmp/no/page.sh")[0]
    assert "does not exist" in warnings("/home/page.sh")[0]
    assert "unit hides" not in warnings("/no/page.sh")[0]
    assert "unit hides" not in warnings("./page.sh")[0]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: it changes the user")
def test_only_the_daemon_judges_by_its_own_user(tmp_path):
    tmp_path.chmod(0o755)
    (tmp_path / "good.sh").chmod(0o700)
    (tmp_path / "sub").chmod(0o700)
    os.setresuid(4711, 4711, 0)
    try:
        of_daemon = warnings("./good.sh") + warnings("sub/x.sh")
        of_check = warnings("./good.sh", is_daemon=False) + warnings("sub/x.sh", is_daemon=False)
    finally:
        os.setresuid(0, 0, 0)
    assert ["is closed to the user 4711" in warning for warning in of_daemon] == [True, True]
    assert of_check == []


def test_a_disk_that_hangs_holds_up_only_a_limited_number_of_threads(monkeypatch, caplog):
    answers = threading.Event()
    monkeypatch.setattr(advice, "_fault_at", lambda *_, **__: answers.wait(LIMIT) and "is late")
    config = Config(event_handlers=["/mnt/page.sh"])
    for _ in range(advice.SEARCHES_MAX + 3):
        advice.warn_of_missing_programs(config)
    threads = [thread for thread in threading.enumerate() if thread.name == "handlers"]
    assert [thread.daemon for thread in threads] == [True] * advice.SEARCHES_MAX
    assert caplog.messages == []
    answers.set()
    for thread in threads:
        thread.join(LIMIT)
    advice.warn_of_missing_programs(config)
    until("all searches have ended", lambda: len(caplog.messages) == advice.SEARCHES_MAX + 1)


@pytest.mark.parametrize("handler", ["TOKEN=s3cret /bin/true", "curl -d token=s3cret URL"])
def test_what_follows_an_invalid_filter_is_not_taken_for_a_program(handler):
    assert list(advice.missing_programs(Config(event_handlers=[handler]), is_daemon=True)) == []


@pytest.mark.parametrize("filters", ["", "=", "*=", "user:a b,query,member-join="])
def test_a_single_handler_from_a_variable_is_judged_too(filters):
    config = Config(plugins={"script": {"handlers": OutsideText(f"{filters}/no/page.sh")}})
    assert len(list(advice.missing_programs(config, is_daemon=True))) == 1


def test_a_check_ends_although_a_handlers_disk_hangs(monkeypatch, caplog):
    advice.check_programs(Config(event_handlers=["/no/page.sh"]), "")
    assert caplog.messages == [
        "the handler '/no/page.sh' does not exist; install it, or fix the path"
    ]
    answers = threading.Event()
    monkeypatch.setattr(advice, "_fault", lambda *_, **__: answers.wait(LIMIT) and "")
    monkeypatch.setattr(advice, "CHECK_TIME_MAX", 0.01)
    advice.check_programs(Config(event_handlers=["/mnt/page.sh"]), "")
    answers.set()
    assert caplog.messages[1:] == ["not all handlers were checked: the disk of one does not answer"]


@pytest.mark.parametrize(
    ("first_line", "fault"),
    [
        (b"#!/no/python -u\n", "needs '/no/python', which is not found"),
        (b"#! /usr/bin/env no-python3.2\n", "needs 'no-python3.2', which is not found"),
        (b"#!/bin/sh\r\n", "has CRLF line ends"),
        (b"#!/bin/sh -e\r\n", "has CRLF line ends"),
        (b"#!/usr/bin/env sh\r\n", "has CRLF line ends"),
        (b"#!/bin/sh -e\n", ""),
        (b"#!/bin/sh", ""),
        (b"#!/usr/bin/env tool\n", ""),
        (b"#!/usr/bin/env -S PATH=/opt/bin later\n", ""),
        (b"#!/usr/bin/env -S tool -u\r\n", ""),
        (b"\xef\xbb\xbf#!/bin/sh\n", ""),
        (b"true\n", ""),
        (b"\x7fELF\0\xff\r\n", ""),
    ],
)
def test_a_script_is_judged_by_its_first_line_too(tmp_path, first_line, fault):
    (tmp_path / "bin/page").write_bytes(first_line)
    (tmp_path / "bin/page").chmod(0o755)
    for name in ("bin/page", "page"):
        found = [warning.partition(";")[0] for warning in warnings(name)]
        assert found == ([f"the handler {name!r} {fault}"] if fault else [])
    assert warnings("sh bin/page") == []


@pytest.mark.parametrize("value", ["sesame", "./sesame/x", "user=/no/'ses'ame now"])
@pytest.mark.parametrize("setting", ["event_handlers", "plugins.script.handlers"])
def test_a_handler_from_a_variable_is_named_by_its_line(tmp_path, monkeypatch, setting, value):
    monkeypatch.setenv("HANDLER", value)
    (tmp_path / "a.toml").write_text(f'[from_env]\n{setting} = "HANDLER"\n')
    [warning] = advice.missing_programs(load(["a.toml"]), is_daemon=True)
    assert warning.startswith(f"the handler in {setting} (a.toml:2 [from_env]) ")
    assert "sesame" not in warning


@pytest.mark.parametrize(
    ("name", "mode", "first_line", "fault"),
    [
        ("member-failed/page", 0o755, b"#!/bin/sh\r\n", "has CRLF line ends"),
        ("all/page", 0o755, b"#!/no/sh\n", "needs '/no/sh', which is not found"),
        ("user:deploy/page", 0o755, b"#!/usr/bin/env tool\n", ""),
        ("all/page", 0o755, b"#!/bin/sh\0\n", ""),
        ("all/page", 0o755, b"#!/no/sh\0\n", "needs '/no/sh', which is not found"),
        ("all/page", 0o644, b"#!/bin/sh\r\n", ""),
        ("all/page.bak", 0o755, b"#!/bin/sh\r\n", ""),
        ("lib/page", 0o755, b"#!/bin/sh\r\n", ""),
        ("all", 0o755, b"#!/bin/sh\r\n", ""),
    ],
)
def test_a_script_that_handlers_dir_runs_is_judged_by_its_first_line(
    tmp_path, caplog, name, mode, first_line, fault
):
    script = tmp_path / "sub" / name
    script.parent.mkdir(exist_ok=True)
    script.write_bytes(first_line)
    script.chmod(mode)
    plugins = {
        "gone": {"plugin": "script", "handlers_dir": str(tmp_path / "gone")},
        "script": {"handlers_dir": str(tmp_path / "sub")},
    }
    advice.check_programs(Config(plugins=plugins), "")
    found = [warning.partition(";")[0] for warning in caplog.messages]
    assert found == ([f"the handler {str(script)!r} {fault}"] if fault else [])


def test_with_run_as_only_what_holds_for_every_user_and_directory_is_a_warning(monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # the daemon's user may run nothing
    handlers = ["/bin/sh", "./in-its-home", "/no/page.sh"]
    config = Config(plugins={"script": {"run_as": "root", "handlers": handlers}})
    [warning] = advice.missing_programs(config, is_daemon=True)
    assert warning.startswith("the handler '/no/page.sh' does not exist")
