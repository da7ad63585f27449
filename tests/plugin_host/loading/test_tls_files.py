"""A reload reads a plugin's TLS files first, and changes nothing if one cannot be used."""

import pytest

from serfd.hooks import ConfigError, Struct, TlsFiles, hookimpl
from tests.certificates import DAY, Authority
from tests.plugins.agents import built

pytestmark = pytest.mark.slow


@pytest.fixture
def tls(tmp_path):
    certificate, key = Authority(tmp_path).sign("web", "127.0.0.1")
    return {"certificate": str(certificate), "private_key": str(key)}


def renew_without_key(tmp_path):
    renewed, _ = Authority(tmp_path).sign("renewed", "127.0.0.1")
    renewed.replace(tmp_path / "web.crt")


@pytest.mark.parametrize("own_process", [False, True])
def test_a_reload_is_refused_if_only_a_file_has_changed(serf_cluster, tls, tmp_path, own_process):
    cluster = serf_cluster(1)
    cluster.load("http", tls=tls, own_process=own_process)
    cluster.reload("http")
    assert cluster.log.count("serving at") == 1
    renew_without_key(tmp_path)
    with pytest.raises(ConfigError, match=r"\[plugins.http\] private_key .* is not the key of"):
        cluster.reload("http")


def test_a_check_of_the_configuration_reads_them_too(tls, tmp_path, caplog):
    Authority(tmp_path).sign("web", "127.0.0.1", valid=-DAY)
    built({"http": {"tls": tls}})
    assert "'CN=web' has expired" in caplog.text
    renew_without_key(tmp_path)
    with pytest.raises(ConfigError, match="is not the key of"):
        built({"http": {"tls": tls}})


def test_a_users_plugin_may_make_its_certificate_when_it_starts(serf_cluster, tmp_path):
    class Issuer:
        class Settings(Struct):
            tls: TlsFiles

        @hookimpl
        def start(self):
            Authority(tmp_path).sign("own", "127.0.0.1")

    tls = {"certificate": str(tmp_path / "own.crt"), "private_key": str(tmp_path / "own.key")}
    serf_cluster(1).load(Issuer, tls=tls)
    assert (tmp_path / "own.crt").exists()
