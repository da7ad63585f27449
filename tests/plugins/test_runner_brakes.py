"""A deploy has brakes: it can be stopped, and what serfd does by itself makes nothing worse."""

import pytest

from plugins.runner.timing import AFTERMATH_INTERVAL, EXCHANGE_INTERVAL
from tests.plugins.test_runner_records import Site

pytestmark = pytest.mark.slow


@pytest.fixture
def site(serf_cluster):
    def site(webs=3, **job):
        site = Site(serf_cluster(webs + 1), **job)
        site.deploy(1, seconds=6 * webs + int(job.get("stable_for", 0)))
        assert site.served() == dict.fromkeys(site.webs, 1)
        return site

    return site


def run_until(site, condition, limit=90):
    with site.cluster.errors_allowed():
        for _ in range(4 * limit):
            if condition():
                return
            site.cluster.run(0.25)
    raise AssertionError(site.runs)


def fewest_serving(site, seconds):
    counts = []
    with site.cluster.errors_allowed():
        for _ in range(4 * seconds):
            site.cluster.run(0.25)
            counts.append(len(site.served()))
    return min(counts)


# Going back


def test_going_back_stops_at_its_first_failure_also_after_restarts(site):
    site = site(5, converge=True)
    site.broken = {("n6", 2)} | {(name, 1) for name in site.webs}
    site.deploy(2, seconds=45)
    assert sorted(site.runs[5:]) == [("n2", 1), ("n6", 1)]
    (problem,) = site.problems("n4")
    assert (problem.remedy[:30], problem.may_pass) == ("catching up has failed on n2: ", False)

    for name in "n2", "n6", "n3":
        site.cluster.fail(name)
    site.cluster.restart("n3")
    site.cluster.run(2 * EXCHANGE_INTERVAL)
    assert (site.runs[7:], site.served()) == ([], {"n3": 2, "n4": 2, "n5": 2})

    for name in "n2", "n6":
        site.cluster.restart(name)
    site.cluster.run(5)
    site.deploy(3, seconds=30)
    assert site.served() == dict.fromkeys(site.webs, 3)
    assert [site.problems(name) for name in site.webs] == [[]] * 5


def test_going_back_stops_when_a_machine_dies_of_it(site):
    site = site(4, converge=True)
    site.broken = {("n5", 2)}
    site.deploy(2, seconds=0)
    run_until(site, lambda: ("n2", 1) in site.runs)
    site.cluster.fail("n2")
    site.cluster.run(3 * EXCHANGE_INTERVAL)
    assert site.served() == {"n3": 2, "n4": 2, "n5": 1}


@pytest.mark.parametrize("at_once", [1, 2])
def test_members_that_serve_an_old_version_catch_up_in_turn(site, at_once):
    site = site(5, converge=True, at_once=at_once)
    with site.cluster.simulation.partition({"n4", "n5", "n6"}):
        site.cluster.run(40)
        site.deploy(2, seconds=15)
        site.most_at_once = 0
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 2))
    assert site.most_at_once == at_once


def test_a_failed_deploy_is_a_problem_until_all_have_the_right_version(site):
    site = site(4, converge=True)
    site.broken = {("n3", 2)}
    program = site.program

    def slow_on_n2(agent, argv):
        is_slow = (agent.name, argv[1]) == ("n2", "1")
        return agent.sleep(30 if is_slow else 0).addCallback(lambda _: program(agent, argv))

    site.program = slow_on_n2
    site.deploy(2, seconds=35)
    (problem,) = site.problems("n5")
    assert "has failed" in problem.cause
    assert "old version" not in problem.remedy
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 1))
    site.cluster.run(AFTERMATH_INTERVAL + 1)
    assert [site.problems(name) for name in site.webs] == [[]] * 4
