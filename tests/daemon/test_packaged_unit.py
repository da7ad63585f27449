"""`--check` and `--print-unit` in a shell take into account what the unit provides and hides."""

import os
import subprocess
import sys

import pytest

from serfd.base.errors import EXIT_CONFIG, EXIT_DONE
from serfd.daemon import packaged_unit
from serfd.daemon.main import main
from serfd.system.permissions.machine import Machine

IN_A_SMALL_HOST = """
from serfd.daemon import main, packaged_unit as unit
unit.CONFIG_DIR, unit._SYSTEMD_DIR, unit.STATE_DIR = "etc", "systemd", "state"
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
    ("program", "python", "cause"),
    [
        ("/tmp/serfd", "/opt/a/bin/python", "the unit hides /tmp/serfd"),
        ("/opt/a/bin/serfd", "/run/user/7/python", "/run/user/7 is closed to the user absent"),
        ("/run/user/8/serfd", "/opt/a/bin/python", ""),
    ],
)
def test_a_printed_unit_comes_with_a_warning_if_it_cannot_reach_serfd(
    monkeypatch, capsys, tmp_path, program, python, cause
):
    for folder in ("", "run", "run/user", "run/user/8", "run/user/7"):
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder).chmod(0o755)
    (tmp_path / "run/user/7").chmod(0o700)
    monkeypatch.setattr(packaged_unit, "Machine", lambda: Machine(str(tmp_path), "absent"))
    monkeypatch.setattr(sys, "argv", [program, "--print-unit"])
    monkeypatch.setattr(sys, "executable", python)
    monkeypatch.setattr(packaged_unit, "__file__", "/opt/a/lib/serfd/daemon/packaged_unit.py")
    assert main() == EXIT_DONE
    unit, warning = capsys.readouterr()
    assert f"ExecStart={program} " in unit
    assert warning.partition(",")[0] == (cause and f"serfd: {cause}")
