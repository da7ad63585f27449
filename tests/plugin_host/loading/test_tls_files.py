"""A plugin's TLS file that cannot be used stops a reload, but not the member's start."""

import re
from pathlib import Path

import pytest

from serfd.hooks import ConfigError, Status, Struct, TlsFiles, hookimpl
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


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("key", ["certificate", "private_key", "client_authority"])
def test_a_member_starts_without_a_file_of_http_and_serves_once_that_exists(
    serf_cluster, tls, tmp_path, key, own_process
):
    tls["client_authority"] = str(tmp_path / "authority.crt")
    cluster = serf_cluster(2)
    cluster.load("http", tls=tls, own_process=own_process)
    hidden = Path(tls[key]).rename(tmp_path / "hidden")
    with cluster.errors_allowed():
        cluster.restart("n1")
        assert cluster.member("n1", seen_by="n2").status is Status.ALIVE
        [problem] = cluster.problems()
        assert "plugin http is failing" in problem.cause
        assert re.search(f"{key} .*: No such file", problem.cause)
        with pytest.raises(ConnectionRefusedError):
            cluster.connect("127.0.0.1:7380")
        with pytest.raises(ConfigError, match=key):
            cluster.reload("http")
    hidden.rename(tls[key])
    cluster.reload("http")
    assert cluster.stats("http").state == "running"
    assert cluster.problems() == []
    cluster.connect("127.0.0.1:7380")
