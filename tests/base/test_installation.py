"""The command that installs a package fits the kind of installation."""

import sys

import pytest

from serfd.base import installation
from serfd.ctl.commands.packages import change_packages
from serfd.ctl.invocation import CommandFailure


@pytest.mark.parametrize(
    ("file", "text", "has_pip", "command"),
    [
        ("pyvenv.cfg", "", True, "'/a b/python' -m pip install pyopenssl"),
        ("pyvenv.cfg", "", False, "pip --python '/a b/python' install pyopenssl"),
        ("pyvenv.cfg", "uv = 0.9.0", False, "uv pip install --python '/a b/python' pyopenssl"),
        ("pipx_metadata.json", "{}", True, "pipx inject serfd pyopenssl"),
    ],
)
def test_the_command(tmp_path, monkeypatch, file, text, has_pip, command):
    prefix = tmp_path / "serfd"
    prefix.mkdir()
    (prefix / file).write_text(text)
    monkeypatch.setattr(sys, "prefix", str(prefix))
    monkeypatch.setattr(sys, "executable", "/a b/python")
    monkeypatch.setattr(installation, "find_spec", lambda name: has_pip or None)
    assert installation.install_command("pyopenssl") == command


def test_the_debian_package_has_a_command_of_its_own(monkeypatch):
    monkeypatch.setattr(sys, "prefix", "/usr/lib/serfd")
    assert installation.install_command("pyopenssl") == "serfctl plugin install pyopenssl"


@pytest.mark.parametrize("package", ["serfd[template]", "serfd-client", "Serfd_Client>=0.9"])
def test_serfctl_advises_no_name_of_this_project(package):
    with pytest.raises(CommandFailure, match="not on PyPI"):
        change_packages("install", ["httpx", package])


def test_a_plugins_file_is_not_looked_up_as_a_package(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hello.py").touch()
    with pytest.raises(
        CommandFailure, match=r"^hello\.py is a file, not a package\. .* drop_in_dir"
    ):
        change_packages("install", ["httpx", "hello.py"])
    with pytest.raises(CommandFailure, match=r"install web\.py$"):
        change_packages("install", ["web.py"])


@pytest.mark.parametrize("package", ["serfd-casualties", "./serfd", "serfd[tls] @ file:///serfd"])
def test_other_packages_and_sources_get_their_command(package):
    with pytest.raises(CommandFailure, match="In this installation, use"):
        change_packages("install", [package])
