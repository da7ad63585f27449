"""The plugin `template` with backends whose names no name server answers for."""

import socket

import pytest

from serfd.features.toolkit import backends
from serfd.features.toolkit.host_names import HostNames
from tests.features.toolkit.resolver import Resolver, finish_lookups
from tests.plugins.template.template_host import Running, template

TEXT = "{% for each in services.web | backends %}{{ each.port }} {% endfor %}"


@pytest.fixture
def resolver(monkeypatch):
    resolver = Resolver(db=socket.EAI_AGAIN)
    monkeypatch.setattr(backends, "HostNames", lambda: HostNames(resolver.getaddrinfo))
    return resolver


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(2)
    cluster.set_service("n2", "a", name="web", port=80)
    return cluster


@pytest.fixture
def start(cluster, resolver, tmp_path):
    """Start the plugin beside the file of an earlier run, with a backend that has a name."""

    def start():
        cluster.set_service("n2", "b", name="web", port=81, address="db")
        (tmp_path / "out").write_text("old")
        return Running(cluster, tmp_path, TEXT)

    return start


def test_the_first_rendering_waits_for_a_slow_name_server(cluster, resolver, start):
    with cluster.errors_allowed():
        file = start()
        cluster.run(template.POLL_INTERVAL - 1)
        assert file.content == "old"
        resolver.answers["db"] = ["10.0.0.9"]
        cluster.run(1)
        finish_lookups()
        cluster.run(template.POLL_INTERVAL + 2)
    assert file.content == "80 81 "


def test_it_waits_only_for_a_limited_time(cluster, start):
    with cluster.errors_allowed():
        file = start()
        cluster.run(template.LOOKUP_WAIT_MAX - template.POLL_INTERVAL - 1)
        assert file.content == "old"
        cluster.run(template.POLL_INTERVAL + 2)
    assert file.content == "80 "


def test_it_does_not_wait_for_a_name_that_does_not_exist(cluster, resolver, start):
    resolver.answers["db"] = socket.EAI_NONAME
    file = start()
    cluster.run(2)
    assert file.content == "80 "


@pytest.mark.usefixtures("resolver")
def test_later_renderings_do_not_wait(cluster, tmp_path):
    file = Running(cluster, tmp_path, TEXT)
    cluster.set_service("n2", "b", name="web", port=81, address="db")
    cluster.set_service("n2", "c", name="web", port=82)
    cluster.run(2)
    assert file.content == "80 82 "
