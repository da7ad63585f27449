"""A host that is down keeps its name in DNS and in the hosts file, so that it can be repaired."""

import pytest

from tests.plugins.agents import Idle
from tests.plugins.dns.dns_queries import ask
from tests.short_days import DAY, short_days

pytestmark = pytest.mark.slow

ADDRESS = "10.0.0.4"


class Site:
    """n1 has both plugins. n2 and n4 are web servers."""

    def __init__(self, cluster, file):
        self.cluster, self.file = cluster, file
        for name in "n2", "n4":
            cluster.update_tags(name, role="web")
        cluster.load("dns")
        cluster.load("hosts", target=str(file), tags={"role": "web"})

    def in_dns(self, name):
        return [each.split()[-1] for each in ask(self.cluster, f"{name}.serf.internal").answers]

    def addresses(self, name="n4"):
        """Return the member's addresses in DNS and in the file, once the file has been written."""
        self.cluster.run(5)
        lines = [line.split() for line in self.file.read_text().splitlines()]
        return self.in_dns(f"{name}.node") + [line[0] for line in lines if line[1:] == [name]]


@pytest.fixture
def site(serf_cluster, tmp_path, monkeypatch):
    def make(*, is_written=False):
        settings = short_days(monkeypatch, is_written=is_written)
        return Site(serf_cluster(4, **settings), tmp_path / "hosts")

    return make


@pytest.mark.parametrize("reboots", [False, True])
def test_the_name_outlasts_a_restart_and_the_reap_but_not_a_removal(site, reboots):
    site = site()
    cluster = site.cluster
    cluster.load(Idle, on=["n2", "n4"])
    if reboots:
        registry = cluster.plugin("idle", on="n4").agent.registry
        registry.set_maintenance("", enable=True, until_restart=True)
        cluster.run(2)
        cluster.leave("n4")
    else:
        cluster.fail("n4")
    assert site.addresses() == [ADDRESS, ADDRESS]
    assert site.in_dns("web.service") == site.in_dns("web.role.tag") == ["10.0.0.2"]
    cluster.restart("n1")
    assert site.addresses() == [ADDRESS, ADDRESS]
    cluster.run(DAY + 30)
    assert site.addresses() == [ADDRESS, ADDRESS]
    cluster.plugin("idle", on="n2").agent.force_leave("n4")
    assert site.addresses() == []


def test_a_host_that_leaves_loses_its_name(site):
    site = site()
    site.cluster.leave("n4")
    assert site.addresses() == []


def test_a_written_limit_ends_the_name(site):
    site = site(is_written=True)
    site.cluster.fail("n4")
    assert site.addresses() == [ADDRESS, ADDRESS]
    site.cluster.run(DAY + 30)
    assert site.addresses() == []


def test_the_name_does_not_lead_to_a_host_that_has_taken_the_address(site):
    site = site()
    simulation = site.cluster.simulation
    site.cluster.fail("n4")
    assert site.addresses() == [ADDRESS, ADDRESS]
    simulation.start("new", address_of=simulation.processes["n4"])
    simulation.join("new", "n1")
    assert site.addresses() == []
    site.cluster.fail("new")
    assert site.addresses() == []
    assert site.in_dns("new.node") == [ADDRESS]
