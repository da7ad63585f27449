"""A deploy has brakes: it can be stopped, and what serfd does by itself makes nothing worse."""

import json

import pytest

from plugins.runner.deploys import records
from plugins.runner.timing import EXCHANGE_INTERVAL, HOLD_TIME, ROLLBACK_INTERVAL
from serfd.ctl.commands.deploys import deploys_text
from tests.plugins.runner.deploy_brakes import last_deploy, run_until, site, stop
from tests.plugins.runner.recording_site import SECRET

__all__ = ["site"]

pytestmark = pytest.mark.slow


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
    site.broken = {("n6", 2), ("n2", 1)}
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
    site.cluster.run(ROLLBACK_INTERVAL + 1)
    assert [site.problems(name) for name in site.webs] == [[]] * 4


def test_after_a_reboot_the_hold_releases_no_instance_before_its_check_passes(site):
    site = site(converge=True)
    registry = site.agent("n4").registry
    _ = registry.register("web", {"port": 80, "check": {"ttl": "1h"}})
    registry.report("web")
    _ = site.agent("n4").change_maintenance("n4", enable=True, until_restart=True)
    site.cluster.run(5)
    registry.report("web", "critical")
    site.cluster.run(1)
    site.cluster.fail("n4")
    site.cluster.restart("n4")
    site.cluster.run(2 * HOLD_TIME)
    assert [it.health for it in site.agent("n1").services("web") if it.member.name == "n4"] == [
        "maint"
    ]
    site.agent("n4").registry.report("web")
    site.cluster.run(2)
    assert "n4" in site.served()


# Stopping


@pytest.mark.parametrize(("running", "later"), [("n2", ["n3", "n4"]), ("n4", [])])
def test_after_a_stop_the_running_program_ends_and_no_other_begins(site, running, later):
    site = site()
    request = site.deploy(2, seconds=0)
    run_until(site, lambda: (running, 2) in site.runs)
    answers = stop(site, request)
    assert answers[running] == {"state": "finishing"}
    site.cluster.run(15)
    assert site.served() == dict.fromkeys(site.webs, 2) | dict.fromkeys(later, 1)
    assert last_deploy(site).result == "failed"
    assert f"{running} failed (stopped by ada)" in deploys_text(
        site.http("GET", "/v1/cluster/deploys")
    )
    assert site.problems(running)[0].cause.endswith("stopped by ada")
    site.deploy(1)
    assert (last_deploy(site).result, site.problems(running)) == ("succeeded", [])


def test_a_stop_returns_the_member_that_is_draining_and_converge_takes_the_rest_back(site):
    site = site(converge=True)
    request = site.deploy(2, seconds=0)
    run_until(site, lambda: site.served() == {"n2": 2, "n4": 1})
    assert stop(site, request)["n3"] == {"state": "stopped"}
    site.cluster.run(10)
    assert site.runs == [("n2", 2), ("n2", 1)]
    assert site.served() == dict.fromkeys(site.webs, 1)


@pytest.mark.parametrize("secret", ["", SECRET.upper()])
def test_a_stop_needs_the_secret(site, secret):
    site = site(2)
    answers = stop(site, site.deploy(2, seconds=0.5), secret)
    assert [it["error"][:8] for it in answers.values()] == ["refused:"] * 2
    site.cluster.run(10)
    assert site.served() == dict.fromkeys(site.webs, 2)


# stable_for


def turn_critical(site, name):
    _ = site.agent(name).update_tags({"health": "critical"})


def vanish(site, name):
    _ = site.agent(name).registry.deregister("web")


def die(site, name):
    site.cluster.fail(name)


@pytest.mark.parametrize(
    ("fault", "stable_for"), [(turn_critical, "0s"), (vanish, "0s"), (vanish, "5s"), (die, "5s")]
)
def test_a_deploy_does_not_go_on_over_an_instance_that_has_died(site, fault, stable_for):
    site = site(stable_for=stable_for, healthy_for="10s")  # time to notice a dead member
    site.deploy(2, seconds=0)
    run_until(site, lambda: ("n3", 2) in site.runs)
    fault(site, "n2")
    site.cluster.run(20)
    assert site.served() == {"n3": 2, "n4": 1}
    deploy = last_deploy(site)
    assert (deploy.result, "web on n2 has" in deploy.members["n3"].text) == ("failed", True)


@pytest.mark.parametrize("at_once", [1, 2])
@pytest.mark.parametrize("victim", ["n2", "n4"])
def test_a_version_that_dies_before_the_last_has_served_long_enough_is_taken_back(
    site, victim, at_once
):
    site = site(stable_for="20s", converge=True, at_once=at_once)
    site.deploy(2, seconds=0)
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 2))
    site.cluster.run(18)
    turn_critical(site, victim)
    run_until(site, lambda: (victim, 1) in site.runs)
    _ = site.agent(victim).update_tags({"health": "passing"})
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 1))
    assert last_deploy(site).result == "failed"


def test_each_of_the_last_members_of_a_large_deploy_watches(site, monkeypatch):
    monkeypatch.setattr(records, "SMALL_MAX", 2)  # so they do not hear that the other has begun
    site = site(4, stable_for="20s", at_once=2)
    site.deploy(2, seconds=15)
    assert site.served() == dict.fromkeys(site.webs, 2)
    done = [name for name, it in last_deploy(site).members.items() if it.step == "done"]
    assert done == ["n2", "n3"]
    turn_critical(site, "n2")
    site.cluster.run(2)
    assert last_deploy(site).result == "failed"


def test_a_member_whose_instance_has_vanished_goes_back_too(site):
    site = site(stable_for="20s", converge=True)
    site.deploy(2, seconds=15)
    vanish(site, "n2")
    run_until(site, lambda: ("n2", 1) in site.runs)
    site.cluster.run(3)
    assert site.runs[3:] == [("n2", 1)], "the others wait for it"
    _ = site.agent("n2").registry.register("web", {"port": 80})
    run_until(site, lambda: site.served() == dict.fromkeys(site.webs, 1))


def test_only_the_last_member_waits_and_maintenance_is_no_fault(site):
    site = site(stable_for="20s")
    site.deploy(2, seconds=15)
    assert site.served() == dict.fromkeys(site.webs, 2)
    _ = site.agent("n2").registry.set_maintenance("web", enable=True)
    site.cluster.run(10)
    assert last_deploy(site).result == "running"
    site.cluster.run(8)
    assert last_deploy(site).result == "succeeded"


def test_without_stable_for_the_later_members_only_name_a_member_that_has_left(site):
    site = site()
    site.cluster.plugin("idle").agent.later(6, site.cluster.simulation.leave, "n2")
    answers = site.cluster.query("run", site.request(2), source="n1", timeout=30)
    assert json.loads(answers["n4"])["unhealthy"] == {"n2": "gone"}
    assert last_deploy(site).result == "succeeded"
