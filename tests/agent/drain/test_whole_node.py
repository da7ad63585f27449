"""A drain of the whole node hands over its resources."""

import pytest

from serfd.hooks import DrainIncomplete
from tests.agent.drain.conftest import Operator, Site
from tests.agent.resources.test_owner_commands import FAILING, RUNNING, lamps

__all__ = ["lamps"]
pytestmark = pytest.mark.slow


@pytest.fixture
def lit(lamps, tmp_path):
    """n1 holds the lamp."""

    def make(candidates):
        cluster = lamps(candidates)
        cluster.load(Operator)
        return Site(cluster, [], tmp_path)

    return make


def test_the_successor_runs_when_the_drain_ends_and_a_restart_takes_nothing_back(lit):
    site = lit(2)
    drain, held = site.drain("n1", ""), set()
    drain.deferred.addCallback(lambda _: held.update(RUNNING))
    assert (drain.result().kept, held) == ((), {"n2"})
    site.cluster.stop("n1")
    site.cluster.restart("n1")
    site.cluster.run(60)
    assert site.agent("n1")._agent.resources.is_drained
    site.undrain("n1", "").result()
    assert not site.agent("n1")._agent.resources.is_drained


def test_a_resource_without_another_candidate_fails_the_drain_unless_it_is_forced(lit):
    site = lit(1)
    with pytest.raises(DrainIncomplete, match=r"lamp.*Maintenance stays on"):
        site.drain("n1", "", keep=0).result(within=20)
    assert len(site.drain("n1", "", force=True).result(within=20).kept) == 1
    assert {"n1"} == RUNNING


def test_a_successor_that_cannot_start_is_named_at_the_timeout(lit):
    site = lit(2)
    FAILING.add(("n2", "gained"))
    with site.cluster.errors_allowed(), pytest.raises(DrainIncomplete, match="lamp"):
        site.drain("n1", "", timeout=1, force=True).result()
    FAILING.clear()


# After a reboot.


def reboot(site, name):
    site.drain(name, "", force=True, until_restart=True, timeout=5).deferred.addErrback(
        lambda _: None
    )
    site.cluster.run(6)
    site.cluster.stop(name)
    site.cluster.restart(name)
    site.cluster.update_tags(name, role="lamp")
    site.cluster.run(30)


@pytest.fixture
def checked(lamps, tmp_path):
    """n1 and n2 are candidates, and have instances whose checks wait for a report."""

    def make(*instances, **settings):
        cluster = lamps(2, **settings)
        cluster.load(Operator, on=cluster.names)
        site = Site(cluster, [], tmp_path)
        for name in ("n1", "n2"):
            for instance in instances:
                site.register(name, instance, check={"ttl": "1h"})
        return site

    return make


def test_each_instance_returns_by_its_own_checks_and_the_resource_with_the_last(checked):
    site = checked("web", "db")
    reboot(site, "n1")
    site.agent("n1").registry.report("web")
    site.cluster.run(30)
    assert (site.healthy("n2"), site.maintenance("n1"), RUNNING) == (["n1"], {"db": ""}, {"n2"})
    site.agent("n1").registry.report("db")
    site.cluster.run(30)
    assert (site.maintenance("n1"), RUNNING) == ({}, {"n1"})


@pytest.mark.parametrize("health", [{}, {"health": "(|passing)"}])
def test_a_node_whose_check_has_not_passed_takes_over_but_takes_nothing_back(checked, health):
    site = checked("db", tags={"role": "lamp", **health})
    reboot(site, "n2")
    reboot(site, "n1")
    assert {"n2"} == RUNNING
    site.agent("n1").registry.set_maintenance("", enable=False)
    site.cluster.run(30)
    assert (site.maintenance("n1"), RUNNING) == ({}, {"n1"})
