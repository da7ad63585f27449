"""`load_tls`: TLS is imported only where there is a certificate."""

import subprocess
import sys

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import TlsFiles
from serfd.system.net.load_tls import check_tls, load_tls
from serfd.system.net.server_tls import ServerTls
from tests.certificates import DAY, Authority

FILES = TlsFiles(certificate="server.crt", private_key="server.key")


def test_a_certificate_is_read(tmp_path):
    certificate, key = map(str, Authority(tmp_path).sign("server", "127.0.0.1"))
    tls = load_tls(TlsFiles(certificate=certificate, private_key=key), prefix="rpc_tls.")
    assert isinstance(tls, ServerTls)


def test_without_the_packages_the_error_names_what_to_install(monkeypatch):
    monkeypatch.setitem(sys.modules, "serfd.system.net.server_tls", None)
    with pytest.raises(ConfigError) as failed:
        load_tls(FILES, prefix="[plugins.http] ")
    said = str(failed.value)
    assert said.startswith("[plugins.http] certificate needs more Python packages (")
    assert said.endswith(" pyopenssl service-identity")


@pytest.mark.slow
def test_without_a_certificate_nothing_is_imported():
    program = (
        "import sys\n"
        "from serfd.config.settings import TlsFiles\n"
        "from serfd.system.net.load_tls import load_tls\n"
        "assert load_tls(TlsFiles(), prefix='') is None\n"
        "assert 'OpenSSL' not in sys.modules\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize(("days", "count"), [(1, 0), (-1, 1)])
def test_the_check_names_a_certificate_that_has_expired(tmp_path, caplog, days, count):
    certificate, key = map(str, Authority(tmp_path).sign("rpc", "127.0.0.1", valid=days * DAY))
    assert check_tls(TlsFiles(certificate=certificate, private_key=key), prefix="rpc_tls.")
    warning = f"rpc_tls.certificate {certificate}: 'CN=rpc' has expired on "
    assert [message.startswith(warning) for message in caplog.messages] == [True] * count


def test_client_authorities_are_named_only_if_all_have_expired(tmp_path, caplog):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.sign("rpc", "127.0.0.1"))
    clients, _ = authority.sign("old", valid=-DAY)
    files = TlsFiles(certificate=certificate, private_key=key, client_authority=str(clients))
    check_tls(files, prefix="")
    clients.write_bytes(clients.read_bytes() + authority.file.read_bytes())
    check_tls(files, prefix="")
    (message,) = caplog.messages
    assert message.startswith(f"client_authority {clients}: 'CN=old' has expired")
