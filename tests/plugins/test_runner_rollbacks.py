"""A rollback does not turn a short fault of a dependency into an outage."""

import pytest

from plugins.runner.timing import RETRY_PAUSE_MAX
from tests.plugins.test_runner_brakes import run_until, site

__all__ = ["site"]

pytestmark = pytest.mark.slow


def set_health(site, health, names=None):
    for name in names or site.webs:
        _ = site.agent(name).update_tags({"health": health})


def run(site, seconds):
    with site.cluster.errors_allowed():
        site.cluster.run(seconds)


def watch_version_2(site):
    """Return when all serve version 2, and the last member watches that they stay healthy."""
    site.deploy(2, seconds=0)
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 2))
    site.cluster.run(1)
    site.runs.clear()
    site.most_at_once = 0


def lose_the_database(site):
    site.broken = {(name, 1) for name in site.webs}
    set_health(site, "critical")


def regain_the_database(site):
    site.broken = set()
    set_health(site, "passing")


@pytest.mark.parametrize("retries", [False, True])
def test_a_blip_during_stable_for_costs_one_member_and_with_retries_none(site, retries):
    site = site(converge=True, converge_retry=retries, stable_for="5s", at_once=1 if retries else 2)
    watch_version_2(site)
    lose_the_database(site)
    run(site, 20)
    assert set(site.runs) == {("n2", 1)}
    regain_the_database(site)
    if retries:
        run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 1))
        assert site.most_at_once == 1
    else:
        run(site, 15)
        assert (site.runs, site.served()) == ([("n2", 1)], {"n3": 2, "n4": 2})


def test_after_a_long_outage_all_return_one_at_a_time(site):
    site = site(converge=True, converge_retry=True, stable_for="5s", healthy_timeout="10s")
    watch_version_2(site)
    lose_the_database(site)
    run(site, 100)
    assert all(site.runs.count((name, 1)) >= 2 for name in site.webs), site.runs
    assert any("is repeated" in it.remedy and not it.may_pass for it in site.problems("n2"))
    regain_the_database(site)
    limit = int(RETRY_PAUSE_MAX) + 15
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 1), limit)
    assert site.most_at_once == 1
