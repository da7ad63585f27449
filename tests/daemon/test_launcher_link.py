"""What a daemon that is not root says if it cannot reach a launcher."""

import os

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import Config
from serfd.daemon import packaged_unit
from serfd.daemon.launcher_link import LauncherLink
from serfd.system.run_as import commands

TABLE = {"run_as": "root", "handlers": ["id"]}
CONFIG = Config(encrypt_key="AAECAwQFBgcICQoLDA0ODw==", plugins={"script": TABLE})


@pytest.fixture(autouse=True)
def not_root(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(commands, "SOCKET", str(tmp_path / "missing.sock"))


def test_without_systemd_run_as_needs_root(tmp_path, monkeypatch):
    monkeypatch.setattr(packaged_unit, "_SYSTEMD_DIR", str(tmp_path / "missing"))
    with pytest.raises(ConfigError, match="only a serfd that runs as root") as refused:
        LauncherLink(CONFIG, ["/etc/serfd"]).check(CONFIG, is_start=True)
    assert not refused.value.may_pass


def test_without_the_socket_the_error_says_how_to_install_it(tmp_path, monkeypatch):
    monkeypatch.setattr(packaged_unit, "_SYSTEMD_DIR", str(tmp_path))
    with pytest.raises(ConfigError, match="serfd --install-units"):
        LauncherLink(CONFIG, ["/etc/serfd"]).check(CONFIG, is_start=False)


def test_a_plugins_own_setting_needs_neither_a_key_nor_a_launcher():
    config = Config(plugins={"db": {"run_as": "postgres"}})
    assert LauncherLink(config, []).check(config, is_start=True) is None
