"""`ServerTls`: errors in its files. tests/rpc/test_tls.py tests its connections."""

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import TlsFiles
from serfd.system.net.server_tls import ServerTls
from tests.certificates import Authority


def wrong(**changes):
    with pytest.raises(ConfigError) as failed:
        ServerTls(TlsFiles(**changes), prefix="rpc_tls.")
    return str(failed.value)


@pytest.mark.parametrize(
    ("setting", "file", "why"),
    [
        ("certificate", "none", "No such file or directory"),
        ("certificate", "folder", "Is a directory"),
        ("certificate", "empty", "it contains no PEM certificate"),
        ("certificate", "server.key", "it contains no PEM certificate"),
        ("certificate", "torn.crt", "it contains no PEM certificate"),
        ("private_key", "none", "No such file or directory"),
        ("private_key", "empty", "it contains no PEM private key"),
        ("private_key", "server.crt", "it contains no PEM private key"),
        ("private_key", "sealed.key", "a key with a passphrase cannot be used"),
        ("private_key", "alice.key", "it is not the key of FOLDER/server.crt"),
        ("client_authority", "none", "No such file or directory"),
        ("client_authority", "empty", "it contains no PEM certificate"),
        ("client_authority", "server.key", "it contains no PEM certificate"),
    ],
)
def test_an_invalid_file_is_named_with_its_setting(tmp_path, setting, file, why):
    authority = Authority(tmp_path)
    authority.sign("server", "127.0.0.1")
    authority.sign("alice")
    authority.sign("sealed", passphrase=b"sesame")
    (tmp_path / "empty").touch()
    (tmp_path / "folder").mkdir()
    (tmp_path / "torn.crt").write_bytes((tmp_path / "server.crt").read_bytes()[:200])
    right = {"certificate": "server.crt", "private_key": "server.key"}
    given = {key: str(tmp_path / name) for key, name in {**right, setting: file}.items()}
    said = wrong(**given).replace(str(tmp_path), "FOLDER")
    assert said == f"rpc_tls.{setting} FOLDER/{file}: {why}"


def test_a_weak_key_is_refused_at_the_start(tmp_path):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.sign("weak", "127.0.0.1", rsa_bits=1024))
    said = wrong(certificate=certificate, private_key=key)
    assert said.startswith(f"rpc_tls.certificate {certificate}: OpenSSL rejects it: ")
    assert "ee key too small" in said
