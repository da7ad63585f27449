"""A drain by a service's name concerns all its instances on the node."""

import pytest

from serfd.hooks import LastInstance, Withdrawal
from tests.features.services.drain.conftest import Balancer

pytestmark = pytest.mark.slow


class Recorder(Balancer):
    async def apply(self, change):
        await super().apply(change)
        self.applied[-1] = change.instance, change.is_withdrawn


@pytest.fixture
def web(site):
    web = site()
    web.agent("n1").registry.deregister("web")
    for instance in "ab":
        web.register("n1", instance, name="web")
    return web


def test_readers_apply_the_change_of_each_instance_at_the_same_time(web):
    reader = web.cluster.load(Recorder, on="n3", seconds=2)
    assert web.drain("n1", "web").result(within=3).confirmed == ("n3",)
    assert web.healthy("n2") == ["n2"]
    web.undrain("n1", "web").result(within=3)
    assert sorted(reader.applied) == [("a", False), ("a", True), ("b", False), ("b", True)]


def test_its_own_instances_do_not_count_as_staying(web):
    with pytest.raises(LastInstance, match="without the service 'web'"):
        web.drain("n1", "web", keep=2).result()
    assert web.maintenance("n1") == {}


def test_it_waits_for_a_reader_that_still_lists_an_instance_that_is_gone(web):
    listed = web.file("n3", wait="3s")
    web.cluster.run(5)
    for instance in "ab":
        web.agent("n1").registry.deregister(instance)
    assert "n1" in listed()
    web.drain("n1", Withdrawal(author="deploy", service="web")).result()
    assert listed() == ["n2"]
