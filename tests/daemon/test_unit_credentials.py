"""A missing credential is read from its original. tests/systemd has a real unit."""

import pytest

from serfd.base.errors import UnavailableError
from serfd.config import files
from serfd.daemon import unit_credentials
from serfd.daemon.unit_credentials import original_of


@pytest.fixture
def read(tmp_path, monkeypatch):
    """Reads a folder whose token is the credential `token` of a unit with the given lines."""
    for name in ("run", "store", "etc"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(unit_credentials, "_CREDENTIALS", str(tmp_path / "run"))
    monkeypatch.setattr(unit_credentials, "_STORES", ["/absent", str(tmp_path / "store")])
    (tmp_path / "store/token").write_text("by its name")
    (tmp_path / "store/other").write_text("by its path")
    (tmp_path / "store/serfd-key%").write_text("by a specifier")
    (tmp_path / "etc/a.toml").write_text(f'from_file.rpc_auth = "{tmp_path}/run/token"')

    def read(lines):
        unit = f"# /etc/systemd/system/serfd.service\n[Service]\n{lines.format(tmp_path)}\n"
        monkeypatch.setattr(unit_credentials, "ask_systemd", lambda *_: unit)
        return files.read([tmp_path / "etc"], stand_in=original_of).merged

    return read


@pytest.mark.parametrize(
    ("lines", "token"),
    [
        ("LoadCredential=token:{}/store/other", "by its path"),
        ("LoadCredential=token:/absent\nLoadCredential = token:other ", "by its path"),
        ("LoadCredential=token\nLoadCredential=token2:other", "by its name"),
        ("ImportCredential=token\n#LoadCredential=token:other", "by its name"),
        ("LoadCredential=token:other\nLoadCredential=", "by its name"),
        ("LoadCredential=\\\n  token:other", "by its path"),
        ("LoadCredential=token:{}/store/%N-key%%", "by a specifier"),
        ("SetCredential=token:a fallback\nLoadCredential=token:other", "by its path"),
    ],
)
def test_the_unit_says_where_the_original_is(read, lines, token):
    assert read(lines)["rpc_auth"] == token


def test_a_credential_that_exists_is_read_itself(read, tmp_path):
    (tmp_path / "run/token").write_text("the copy")
    assert read("LoadCredential=token")["rpc_auth"] == "the copy"


def test_a_link_may_lead_to_a_credential_with_settings(read, tmp_path):
    (tmp_path / "store/more").write_text('zone = "east"')
    (tmp_path / "etc/b.toml").symlink_to(tmp_path / "run/b.toml")
    assert read("LoadCredential=b.toml:more")["zone"] == "east"


@pytest.mark.parametrize(
    ("lines", "name", "value"),
    [
        ("LoadCredential=all:{}/store", "all_other", "by its path"),
        ("LoadCredential=all:{}", "all_store_other", "by its path"),
        (r"SetCredential=zone:a\x20b", "zone", "a b"),
    ],
)
def test_a_credential_may_come_from_a_directory_or_the_unit(read, tmp_path, lines, name, value):
    (tmp_path / "etc/b.toml").write_text(f'from_file.zone = "{tmp_path}/run/{name}"')
    assert read(lines)["zone"] == value


def test_a_credential_without_an_original_is_missing(read):
    with pytest.raises(UnavailableError, match="No such file"):
        read("LoadCredential=token:/absent")
