"""An address moves more readily than other resources."""

import pytest

from plugins.vip import Plugin, address, kernel
from serfd.features.services.checks.verdict import Health
from tests.plugins.owner.resources import NODES, Programs, table

pytestmark = pytest.mark.slow

ADDRESS = "192.0.2.1/24"


class Site:
    """Three candidates, whose addresses are only noted."""

    def __init__(self, cluster, monkeypatch):
        self.cluster = cluster
        self.holders = set()

        async def take(own):
            self.holders.add(own._agent.name)

        async def release(own):
            self.holders.discard(own._agent.name)

        monkeypatch.setattr(kernel, "has_carrier", lambda _: True)
        monkeypatch.setattr(address.VirtualAddress, "_take", take)
        monkeypatch.setattr(address.VirtualAddress, "_release", release)
        for method in ("_renew", "_announce_now"):
            monkeypatch.setattr(address.VirtualAddress, method, lambda _: None)

    def start(self, *, has_follower=False, **settings):
        cluster = self.cluster
        cluster.load("health", on=NODES, checks={"proxy": {"ttl": "1h"}}, hold="0s")
        own = {"interface": "eth0", "prefer": NODES, **settings}
        cluster.load(Plugin, "vip", on=NODES, addresses={ADDRESS: own})
        if has_follower:
            Programs(cluster).load("owner", {"db": table("db", follows=ADDRESS)})
        self.report(Health.PASSING, *NODES)
        cluster.run(45)
        assert self.holders == {"n1"}

    def report(self, health, *nodes):
        for node in nodes:
            agent = self.cluster.plugin("health", on=node)._agent
            agent.registry.node_checks("health").report("proxy", health)


@pytest.fixture
def site(serf_cluster, monkeypatch):
    return Site(serf_cluster(3), monkeypatch)


def warnings(site):
    return [each.cause for each in site.cluster.problems() if "stays on" in each.cause]


def test_it_leaves_a_critical_member_after_a_minute_and_returns_when_that_recovers(site):
    site.start()
    site.report(Health.CRITICAL, "n1")
    site.cluster.run(55)
    assert (site.holders, warnings(site)) == ({"n1"}, [])
    site.cluster.run(10)
    assert site.holders == {"n2"}
    assert "this member has been critical for 60 s, and n2 is healthy" in site.cluster.log
    site.cluster.run(200)
    assert site.holders == {"n2"}
    site.report(Health.PASSING, "n1")
    site.cluster.run(10)
    assert site.holders == {"n1"}


def test_it_stays_while_all_are_critical(site):
    site.start()
    site.report(Health.CRITICAL, *NODES)
    site.cluster.run(200)
    assert site.holders == {"n1"}


@pytest.mark.parametrize("settings", [{"has_follower": True}, {"give_up_after": "0s"}])
def test_it_stays_with_a_warning_if_it_has_a_follower_or_must_never_give_up(site, settings):
    site.start(**settings)
    site.report(Health.CRITICAL, "n1")
    site.cluster.run(200)
    assert site.holders == {"n1"}
    assert len(warnings(site)) == 1


@pytest.mark.parametrize(("has_follower", "takes"), [(False, True), (True, False)])
def test_a_member_that_is_cut_off_takes_it_unless_a_program_follows_it(site, has_follower, takes):
    site.start(has_follower=has_follower)
    with site.cluster.partition("n3"):
        site.cluster.run(60)
        assert ("n3" in site.holders) is takes
