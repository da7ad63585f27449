"""`--check` and `--print-unit` in a shell take into account what the unit provides and hides."""

import os
import subprocess
import sys

import pytest

from serfd.base.errors import EXIT_CONFIG, EXIT_DONE
from serfd.daemon import packaged_unit
from serfd.daemon.main import main

IN_A_SMALL_HOST = """
from serfd.daemon import main, packaged_unit as unit
unit._CONFIG_DIR, unit._SYSTEMD_DIR, unit.STATE_DIR = "etc", "systemd", "state"
raise SystemExit(main.main())
"""
DURABLE = 'bind = "127.0.0.1"\nplugins.script = { durable = true, wait = true }'


@pytest.mark.daemon
@pytest.mark.parametrize(
    ("folders", "given", "variables", "status"),
    [
        (["systemd", "state"], "etc/", {}, EXIT_DONE),
        (["systemd", "state"], "etc/serfd.toml", {}, EXIT_DONE),
        (["systemd", "state"], "other.toml", {}, EXIT_CONFIG),
        (["systemd", "state"], "etc", {"MAINPID": "0"}, EXIT_CONFIG),
        (["systemd"], "etc", {}, EXIT_CONFIG),
        (["state"], "etc", {}, EXIT_CONFIG),
    ],
)
def test_a_check_assumes_a_state_directory_only_where_the_unit_provides_it(
    tmp_path, folders, given, variables, status
):
    for folder in ("etc", *folders):
        (tmp_path / folder).mkdir()
    for file in ("etc/serfd.toml", "other.toml"):
        (tmp_path / file).write_text(DURABLE)
    command = [sys.executable, "-c", IN_A_SMALL_HOST, "--check", "--config", given]
    env = {"PATH": os.environ["PATH"], **variables}
    assert subprocess.run(command, cwd=tmp_path, env=env).returncode == status
    assert not list(tmp_path.glob("state/*"))


@pytest.mark.parametrize(
    ("program", "python", "hidden"),
    [
        ("/home/serfd", "/opt/a/bin/python", "/home/serfd"),
        ("/opt/a/bin/serfd", "/run/user/7/python", "/run/user/7/python"),
        ("/opt/a/bin/serfd", "/opt/a/bin/python", ""),
    ],
)
def test_a_printed_unit_comes_with_a_warning_if_it_hides_serfd(
    monkeypatch, capsys, program, python, hidden
):
    monkeypatch.setattr(sys, "argv", [program, "--print-unit"])
    monkeypatch.setattr(sys, "executable", python)
    monkeypatch.setattr(packaged_unit, "__file__", "/opt/a/lib/serfd/daemon/packaged_unit.py")
    assert main() == EXIT_DONE
    unit, warning = capsys.readouterr()
    assert f"ExecStart={program} " in unit
    assert warning.partition(",")[0] == (hidden and f"serfd: this unit hides {hidden}")
