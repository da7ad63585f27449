"""The command that installs a package fits the kind of installation."""

import sys

import pytest

from serfd import installation


@pytest.mark.parametrize(
    ("file", "text", "has_pip", "command"),
    [
        ("pyvenv.cfg", "", True, "'/a b/python' -m pip install pyopenssl"),
        ("pyvenv.cfg", "", False, "pip --python '/a b/python' install pyopenssl"),
        ("pyvenv.cfg", "uv = 0.9.0", False, "uv pip install --python '/a b/python' pyopenssl"),
        ("pipx_metadata.json", "{}", True, "pipx inject serfd pyopenssl"),
        ("pyvenv.cfg", "include-system-site-packages = true", True, "apt install python3-openssl"),
    ],
)
def test_the_command(tmp_path, monkeypatch, file, text, has_pip, command):
    prefix = tmp_path / "serfd"
    prefix.mkdir()
    (prefix / file).write_text(text)
    monkeypatch.setattr(sys, "prefix", str(prefix))
    monkeypatch.setattr(sys, "executable", "/a b/python")
    monkeypatch.setattr(installation, "_DEBIAN_PREFIX", str(prefix))
    monkeypatch.setattr(installation, "find_spec", lambda name: has_pip or None)
    assert installation.install_command("pyopenssl") == command
