"""Commands beside the daemon find the variables that it gets. tests/systemd has a real unit."""

import os
import subprocess
import sys

import pytest

from serfd.base.errors import ConfigError
from serfd.daemon import packaged_unit, unit_variables
from serfd.daemon.unit_variables import variables_for


@pytest.fixture
def site(tmp_path, monkeypatch):
    """The `EnvironmentFile=` of a unit that reads `tmp_path`; `systemctl` answers as 252 does."""
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        "#!/bin/sh\n"
        """printf '%s\\n' 'Environment=ROLE=web "ZONE=rack \\"7\\"\\t\\$a"'\n"""
        f"echo 'EnvironmentFiles={tmp_path}/absent (ignore_errors=yes)'\n"
        f"echo 'EnvironmentFiles={tmp_path}/site (ignore_errors=no)'\n"
    )
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    for name in ("MAINPID", "ROLE", "ZONE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(packaged_unit, "CONFIG_DIR", str(tmp_path))
    monkeypatch.setattr(packaged_unit, "_SYSTEMD_DIR", str(tmp_path))
    return tmp_path / "site"


def test_a_variable_comes_from_the_shell_or_else_from_the_unit(site, tmp_path, monkeypatch):
    variable = variables_for([str(tmp_path)])
    assert variable("ZONE") == 'rack "7"\t$a'
    assert variable("ROLE") == "web"
    monkeypatch.setenv("ROLE", "db")
    assert variable("ROLE") == "db"


def test_a_file_that_the_unit_does_not_read_gets_none_of_its_variables(site, tmp_path):
    assert variables_for([str(tmp_path / "other/a.toml")])("ROLE") is None


@pytest.mark.parametrize(
    ("text", "role"),
    [
        ('# ROLE=db\r\nROLE="balancer"\r\n', "balancer"),
        ('ROLE = a "b"  \nOTHER=c', 'a "b"'),
        ("OTHER='\nROLE=db\n'", "web"),
        ('ROLE="a\\"\\n\\\nb" \'c\'', 'a"\\nbc'),
        ("ROLE=a\\ \\x\\\nb", "a xb"),
        ("ROLE=\nOTHER=c", ""),
    ],
)
def test_an_environment_file_is_read_as_systemd_reads_it(site, tmp_path, text, role):
    site.write_text(text)
    assert variables_for([str(tmp_path)])("ROLE") == role


def test_an_unreadable_environment_file_is_not_taken_for_an_empty_one(site, tmp_path):
    site.mkdir()
    with pytest.raises(ConfigError, match=r"cannot read the unit's .*site"):
        variables_for([str(tmp_path)])("ROLE")


def test_the_check_of_a_reload_has_the_daemons_variables_and_not_its_own(monkeypatch):
    monkeypatch.setenv("LATE", "yes")
    waiting = [sys.executable, "-c", "print(flush=True); input()"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(waiting, env={"ROLE": "a=b", "PATH": os.defpath}, **pipes) as daemon:
        daemon.stdout.readline()
        monkeypatch.setattr(unit_variables, "daemon_pid", lambda: daemon.pid)
        variable = variables_for([])
        assert variable("ROLE") == "a=b"
        assert variable("LATE") is None
        daemon.communicate(b"\n")


def test_the_check_of_a_reload_names_the_changed_variables_of_from_env(
    tmp_path, monkeypatch, capsys
):
    (tmp_path / "a.toml").write_text(
        'from_file.rpc_auth = "unseen"\n'
        'from_env.tags = {a = "SAME", b = "CHANGED", c = "NEW?", d = "EMPTY?", e = "OF_SCRIPT"}'
    )
    of_daemon = {"SAME": "1", "CHANGED": "1", "OF_SCRIPT": "1", "OTHER": "1"}
    for name, value in {"SAME": "1", "CHANGED": "2", "NEW": "2", "EMPTY": "", "OTHER": "2"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(unit_variables, "daemon_pid", lambda: 1)
    monkeypatch.setattr(unit_variables, "variables_of_process", lambda pid: of_daemon)
    unit_variables.name_changed_variables([str(tmp_path)])
    assert capsys.readouterr().err.splitlines() == [
        "serfd: the variable CHANGED has changed: needs a restart",
        "serfd: the variable NEW has changed: needs a restart",
    ]


def test_a_wide_space_is_part_of_a_value(site, tmp_path):
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(f"{systemctl.read_text()}echo 'Environment=ZONE=a\u3000b'\n")
    site.write_text("ROLE=rack\xa07\n")
    variable = variables_for([str(tmp_path)])
    assert variable("ZONE") == "a\u3000b"
    assert variable("ROLE") == "rack\xa07"
