"""A member that has lost its own link does not take the others for dead."""

import pytest

from plugins.vip import Plugin, address, kernel

pytestmark = pytest.mark.slow

ADDRESS = "192.0.2.1/24"
SETTLE = 10


class Pair:
    """n1 holds the address. Each member has it on `NAME-lan`, and gossips on `NAME-gossip`."""

    def __init__(self, cluster, monkeypatch):
        self.cluster = cluster
        self.holders = set()
        self.without_carrier = set()
        self.gossip_interfaces = {
            cluster.member(name).ip: f"{name}-gossip" for name in cluster.names
        }

        async def take(own):
            self.holders.add(own._agent.name)

        async def release(own):
            self.holders.discard(own._agent.name)

        def find(wanted):
            interface = self.gossip_interfaces.get(str(wanted.ip))
            return interface and kernel.Found(interface, is_foreign=True)

        monkeypatch.setattr(address, "_now", lambda: cluster.now)
        monkeypatch.setattr(kernel, "find", find)
        monkeypatch.setattr(kernel, "has_interface", lambda _: True)
        monkeypatch.setattr(kernel, "has_carrier", lambda name: name not in self.without_carrier)
        monkeypatch.setattr(address.VirtualAddress, "_take", take)
        monkeypatch.setattr(address.VirtualAddress, "_release", release)
        for method in ("_renew", "_announce_now"):
            monkeypatch.setattr(address.VirtualAddress, method, lambda _: None)

    def start(self):
        for name in self.cluster.names:
            own = {"interface": f"{name}-lan", "prefer": ["n1"]}
            self.cluster.load(Plugin, "vip", on=name, addresses={ADDRESS: own})
        assert self.holders_after(45) == {"n1"}

    def holders_after(self, seconds):
        self.cluster.run(seconds)
        return self.holders

    def power_off_holder(self):
        self.cluster.fail("n1")
        self.holders.discard("n1")


@pytest.fixture
def pair(serf_cluster, monkeypatch):
    cluster = serf_cluster(2)
    with cluster.errors_allowed():
        yield Pair(cluster, monkeypatch)


@pytest.mark.parametrize("loses_address", [False, True])
def test_a_standby_with_a_pulled_cable_does_not_take_the_address(pair, loses_address):
    pair.start()
    pair.without_carrier = {"n2-lan", "n2-gossip"}
    if loses_address:
        pair.gossip_interfaces.clear()
    with pair.cluster.partition("n2"):
        assert pair.holders_after(60) == {"n1"}
        pair.without_carrier.clear()
        assert pair.holders_after(SETTLE - 2) == {"n1"}
    assert pair.holders_after(60) == {"n1"}


def test_it_takes_the_address_of_a_dead_holder_once_its_link_is_steady(pair):
    pair.start()
    pair.without_carrier = {"n2-lan", "n2-gossip"}
    pair.power_off_holder()
    assert pair.holders_after(60) == set()
    pair.without_carrier.clear()
    assert pair.holders_after(SETTLE + 2) == {"n2"}


@pytest.mark.parametrize("interface", ["n2-lan", "n2-gossip"])
def test_a_standby_with_one_dead_link_takes_over(pair, interface):
    pair.start()
    pair.without_carrier = {interface}
    pair.power_off_holder()
    assert pair.holders_after(15) == {"n2"}


def test_so_does_one_whose_advertised_address_is_that_of_a_nat(pair):
    pair.gossip_interfaces.clear()
    pair.start()
    pair.without_carrier = {"n2-lan"}
    pair.power_off_holder()
    assert pair.holders_after(15) == {"n2"}


@pytest.mark.parametrize("links", [{"n1-lan", "n1-gossip"}, {"n1-lan"}], ids=len)
def test_a_holder_with_a_pulled_cable_stays_without_the_address(pair, links):
    pair.start()
    pair.without_carrier = set(links)
    with pair.cluster.partition("n2"):
        assert pair.holders_after(60) == {"n2"}
        pair.without_carrier.clear()
        assert pair.holders_after(SETTLE - 2) == {"n2"}
    assert pair.holders_after(60) == {"n1"}


def test_a_holder_that_sees_all_lack_a_carrier_goes_on(pair):
    pair.start()
    pair.without_carrier = {"n2-lan"}
    pair.cluster.run(5)
    pair.without_carrier = {"n1-lan", "n1-gossip", "n2-lan", "n2-gossip"}
    with pair.cluster.partition("n2"):
        assert pair.holders_after(60) == {"n1"}


def test_a_former_holder_takes_the_address_of_a_dead_partner_once_its_link_is_steady(pair):
    pair.start()
    pair.without_carrier = {"n1-lan", "n1-gossip"}
    pair.cluster.fail("n2")
    assert pair.holders_after(60) == set()
    pair.without_carrier.clear()
    assert pair.holders_after(SETTLE + 2) == {"n1"}
