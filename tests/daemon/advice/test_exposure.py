"""Warnings about secrets and ports that more people can reach than was probably intended."""

import os
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from serfd.config.load import load
from serfd.config.settings import Config, TlsFiles
from serfd.daemon.advice.exposure import exposed

KEY = "MDAwMDAwMDAwMDAwMDAwMA=="


@pytest.fixture
def folder() -> Iterator[Path]:
    """A directory that every user may enter, unlike tmp_path."""
    with TemporaryDirectory() as name:
        path = Path(name)
        path.chmod(0o755)
        yield path


@pytest.mark.parametrize(
    ("mode", "text", "warning"),
    [
        (0o644, f"encrypt_key = '{KEY}'", "(encrypt_key) can be read by every user"),
        (0o604, "rpc_auth = 'secret'", "(rpc_auth) can be read by every user"),
        (0o640, f"encrypt_key = '{KEY}'", ""),
        (0o600, "rpc_auth = 'secret'", ""),
        (0o644, "node_name = 'a'", ""),
        (0o644, "[plugins.webhook]\nsecret = 'x1'", "(plugins.webhook.secret) can be read"),
        (0o600, "[plugins.webhook]\nsecret = 'x1'", ""),
        (0o644, "[plugins.webhook]\nurl = 'https://me:x1@a.org/b'", "(plugins.webhook.url) can"),
        (0o644, "[plugins.webhook]\nurl = 'https://a.org:80/b@c'", ""),
        (
            0o644,
            "[plugins.webhook.headers]\nAuthorization = 'x1'\nX-Api-Key = 'x2'",
            "(plugins.webhook.headers) can",
        ),
        (0o644, "[plugins.webhook.headers]\nX-Team = 'ops'", ""),
    ],
)
def test_a_configuration_with_secrets_that_everybody_can_read_causes_a_warning(
    folder: Path, mode: int, text: str, warning: str
) -> None:
    file = folder / "serfd.toml"
    file.write_text(text)
    file.chmod(mode)
    for path in (file, folder):
        found = list(exposed(load([path]), [str(path)], rpc_host="127.0.0.1"))
        assert len(found) == bool(warning)
        assert warning in "".join(found)
        assert KEY not in "".join(found)


def test_a_file_in_a_protected_directory_causes_no_warning(folder: Path) -> None:
    file = folder / "serfd.toml"
    file.write_text("rpc_auth = 'secret'")
    file.chmod(0o644)
    folder.chmod(0o750)
    assert list(exposed(load([file]), [str(file)], rpc_host=None)) == []


def test_a_configuration_from_a_pipe_is_not_read_again(folder: Path) -> None:
    pipe = folder / "serfd.toml"
    os.mkfifo(pipe)
    pipe.chmod(0o644)
    other_end = os.open(pipe, os.O_RDWR)
    try:
        os.write(other_end, b"rpc_auth = 'secret'")
        config = Config(rpc_auth="secret")
        # Reading the pipe would block forever.
        assert list(exposed(config, [str(pipe)], rpc_host=None)) == []
        assert os.read(other_end, 100) == b"rpc_auth = 'secret'"
    finally:
        os.close(other_end)


def test_a_keyring_that_everybody_can_read_causes_a_warning(folder: Path) -> None:
    file = folder / "keys"
    file.write_text("[]")
    file.chmod(0o644)
    [warning] = exposed(Config(keyring_file=str(file)), [], rpc_host=None)
    assert (
        warning
        == f"{file} (keyring_file) can be read by every user of this machine: chmod o-r {file}"
    )
    file.chmod(0o600)
    assert list(exposed(Config(keyring_file=str(file)), [], rpc_host=None)) == []


def test_a_private_key_of_a_plugin_must_be_protected_but_not_its_path(folder: Path) -> None:
    config, key, authority = (folder / name for name in ("serfd.toml", "web1.key", "ca.crt"))
    config.write_text(
        f"[plugins.http.tls]\nprivate_key = '{key}'\nclient_authority = '{authority}'"
    )
    for file in (config, key, authority):
        file.touch()
        file.chmod(0o644)
    [warning] = exposed(load([config]), [str(config)], rpc_host=None)
    assert warning.startswith(f"{key} (plugins.http.tls) can be read by every user")
    key.chmod(0o600)
    assert list(exposed(load([config]), [str(config)], rpc_host=None)) == []


@pytest.mark.parametrize(
    ("host", "auth", "warns"),
    [
        ("0.0.0.0", "", True),
        ("10.0.0.1", "", True),
        ("::", "", True),
        ("10.0.0.1", "secret", False),
        ("127.0.0.1", "", False),
        ("127.1.2.3", "", False),
        ("::1", "", False),
        (None, "", False),
    ],
)
def test_rpc_on_the_network_without_a_token_causes_a_warning(
    host: str | None, auth: str, warns: bool
) -> None:
    found = list(exposed(Config(rpc_auth=auth), [], rpc_host=host))
    assert len(found) == warns
    assert all("without rpc_auth" in warning for warning in found)


@pytest.mark.parametrize(
    ("anonymous", "as_serf", "warns"),
    [("auto", False, False), ("auto", True, True), ("admin", False, True)],
)
def test_a_member_with_a_key_warns_only_if_its_rpc_is_open(
    anonymous: str, as_serf: bool, warns: bool
) -> None:
    keyed = Config(encrypt_key="A" * 22 + "==", rpc_anonymous=anonymous)
    assert len(list(exposed(keyed, [], rpc_host="0.0.0.0", as_serf=as_serf))) == warns


def test_remote_maintenance_without_a_key_causes_a_warning() -> None:
    [warning] = exposed(Config(remote_maint=True), [], rpc_host=None)
    assert warning.startswith("remote_maint is on without a key")
    keyed = Config(remote_maint=True, encrypt_key="A" * 22 + "==")
    assert list(exposed(keyed, [], rpc_host=None)) == []


def test_rpc_with_client_certificates_needs_no_token() -> None:
    tls = TlsFiles(certificate="cert", private_key="key", client_authority="authority")
    assert list(exposed(Config(rpc_tls=tls), [], rpc_host="10.0.0.1")) == []
