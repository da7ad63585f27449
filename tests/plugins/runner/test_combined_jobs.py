"""Deploys beside other jobs of their service, and while the settings change."""

import pytest
from msgspec.structs import replace

from serfd.config.load import load
from tests.plugins.agents import Idle
from tests.plugins.runner.deploy_brakes import last_deploy, run_until
from tests.plugins.runner.recording_site import (
    JOB,
    RESTART,
    SECRET,
    Site,
    causes,
    configure,
    end_soon,
    run,
)

pytestmark = pytest.mark.slow

CONVERGING = JOB | {"converge": True}
SCHEDULED = RESTART | {"every": "100s"}


def restart(site, name, **tags):
    site.cluster.stop(name)
    site.cluster.run(10)
    site.cluster.restart(name, tags=tags)
    site.cluster.run(25)


def is_held(site, name):
    return any(found.author == "deploy" for found in site.agent(name).registry.withdrawals())


@pytest.fixture
def site(serf_cluster):
    """n2, n3 and n4 have version 1, from a job with `converge`."""
    cluster = serf_cluster(4, return_timeout="1m")
    with cluster.errors_allowed():
        made = Site(cluster, converge=True)
        made.deploy(1)
        yield made


@pytest.fixture
def slots(site):
    """n2 is live, and the others are standbys; each kind has its own job."""
    for name in site.webs:
        site.cluster.update_tags(name, slot="live" if name == "n2" else "standby")
    jobs = {slot: CONVERGING | {"tags": {"slot": slot}} for slot in ("live", "standby")}
    configure(site, **jobs)
    run(site, "standby", 1)
    run(site, "live", 1)
    return site


def test_a_deploy_for_other_members_is_not_missed(slots):
    run(slots, "standby", 2)
    restart(slots, "n2", slot="live")
    assert (slots.served(), causes(slots)) == ({"n2": 1, "n3": 2, "n4": 2}, [])


def test_nor_is_it_missed_by_a_member_that_has_only_its_own_job(slots):
    configure(slots, on="n2", live=slots.jobs["live"])
    run(slots, "standby", 2, seconds=100)
    assert causes(slots) == []
    slots.broken = {("n2", 3)}
    run(slots, "live", 3, seconds=70)
    assert (slots.served(), causes(slots)) == ({"n2": 1, "n3": 2, "n4": 2}, [])


@pytest.mark.parametrize("goes", ["fail", "leave"])
def test_a_deploy_for_its_peers_is_missed_by_a_member_that_lacks_the_job(slots, goes):
    jobs = slots.jobs
    getattr(slots.cluster, goes)("n4")
    configure(slots, on=["n2", "n3"], renamed=jobs["standby"])
    run(slots, "renamed", 2)
    slots.cluster.restart("n4", tags={"slot": "standby"})
    slots.cluster.run(25)
    (problem,) = slots.problems("n4")
    assert "has missed deploy" in problem.cause


def test_a_member_catches_up_with_its_own_job_although_another_has_run_later(slots):
    slots.cluster.fail("n4")
    run(slots, "standby", 2)
    run(slots, "live", 3)
    slots.cluster.restart("n4", tags={"slot": "standby"})
    slots.cluster.run(25)
    assert (slots.served(), causes(slots)) == ({"n2": 3, "n3": 2, "n4": 2}, [])


def test_promoted_members_keep_their_version_until_the_next_deploy_fails(slots):
    slots.cluster.fail("n4")
    run(slots, "standby", 2)
    slots.cluster.restart("n4", tags={"slot": "standby"})
    slots.cluster.run(25)
    for name in "n3", "n4":
        restart(slots, name, slot="live")
    assert (slots.served(), causes(slots)) == ({"n2": 1, "n3": 2, "n4": 2}, [])
    slots.broken = {("n4", 3)}
    run(slots, "live", 3, seconds=70)
    assert (slots.served(), causes(slots)) == ({"n2": 1, "n3": 1, "n4": 1}, [])


def test_each_member_rolls_back_to_its_own_last_deploy_one_at_a_time(site):
    site.cluster.update_tags("n3", ring="canary")
    configure(site, deploy=CONVERGING, canary=CONVERGING | {"tags": {"ring": "canary"}})
    run(site, "canary", 2)
    site.broken = {("n4", 3)}
    run(site, "deploy", 3, seconds=70)
    assert (site.served(), causes(site)) == ({"n2": 1, "n3": 2, "n4": 1}, [])
    assert site.most_at_once == 1


@pytest.mark.parametrize(("converges", "runs"), [(True, []), (False, [("n2", 2), ("n3", 2)])])
def test_a_member_without_the_job_stops_only_a_deploy_that_would_roll_back(site, converges, runs):
    configure(site, deploy=JOB | {"converge": converges})
    site.cluster.unload("runner", on="n4")
    site.deploy(2, seconds=50)
    assert site.runs == runs
    assert "not this job" in last_deploy(site).members["n4"].text


def test_a_member_without_the_job_stops_nothing_while_no_deploy_has_succeeded(serf_cluster):
    site = Site(serf_cluster(4), converge=True)
    site.cluster.unload("runner", on="n4")
    for version in 1, 2:
        site.deploy(version, seconds=50)
        assert site.runs == [("n2", version), ("n3", version)]


def test_a_deploy_that_is_refused_leaves_no_warning_on_a_member_that_had_finished(site):
    configure(site, deploy=JOB)
    site.deploy(2, seconds=0)
    run_until(site, lambda: ("n4", 2) in site.runs)
    site.deploy(3)
    assert (site.served(), causes(site)) == (dict.fromkeys(site.webs, 2), [])


def test_a_catch_up_that_gives_way_while_it_drains_is_skipped(site):
    configure(site, on="n4", deploy=CONVERGING | {"drain_delay": "8s"})
    site.miss("n4")
    site.cluster.restart("n4")
    run_until(site, lambda: "Catching up" in site.cluster.log)
    site.deploy(3, seconds=40)
    missed = site.listing().services[0].deploys[1]
    assert (missed.catch_ups["n4"].step, site.served()["n4"]) == ("skipped", 3)


def fail_on_the_first_member(site, **restart):
    configure(site, deploy=JOB, restart=SCHEDULED | restart)
    site.broken = {("n2", 2)}
    site.deploy(2, seconds=10)
    assert site.served() == {"n3": 1, "n4": 1}


def test_a_scheduled_restart_neither_returns_a_failed_version_nor_ends_its_problems(site):
    fail_on_the_first_member(site)
    before = causes(site)
    site.cluster.run(100)
    restarted = last_deploy(site)
    assert (restarted.job, restarted.result) == ("restart", "succeeded")
    assert site.served() == {"n3": 1, "n4": 1}
    assert (len(before), set(before) - set(causes(site))) == (3, set())


def test_after_a_repair_by_hand_a_scheduled_restart_makes_up_for_its_own_failure(site, monkeypatch):
    fail_on_the_first_member(site)
    _ = site.agent("n2").registry.set_maintenance("web", enable=False)
    with monkeypatch.context() as patch:
        patch.setattr(site, "program", lambda agent, argv: end_soon(agent, 1))
        site.cluster.run(100)
    assert "n2" not in site.served()
    site.cluster.run(100)
    assert "n2" in site.served()


def test_a_scheduled_restart_that_lacks_instances_names_the_failed_deploy(site):
    fail_on_the_first_member(site, healthy_min=2)
    site.cluster.run(100)
    (problem,) = (found for found in site.problems("n3") if found.subject == "restart")
    assert "fewer than 2 healthy instances since deploy" in problem.cause
    assert "of version v2 has failed" in problem.cause


def test_a_restart_on_request_returns_a_failed_member_even_if_its_job_has_a_schedule(site):
    fail_on_the_first_member(site)
    run(site, "restart")
    assert (site.served(), causes(site)) == ({"n2": 2, "n3": 1, "n4": 1}, [])


def miss_a_deploy_without_an_instance(site):
    _ = site.agent("n4").registry.deregister("web")
    site.cluster.run(2)
    site.cluster.fail("n4")
    site.deploy(2)
    site.cluster.restart("n4")
    site.cluster.run(25)
    assert is_held(site, "n4")


def test_a_removed_service_is_no_outage_and_catches_up_if_it_comes_back(site):
    miss_a_deploy_without_an_instance(site)
    site.cluster.run(100)
    assert causes(site) == []
    _ = site.agent("n4").registry.register("web", {"port": 80})
    while "n4" not in site.served():
        assert "return" not in [found.kind for found in site.cluster.problems(on="n4")]
        assert site.cluster.now < 300
        site.cluster.run(0.5)
    assert site.served()["n4"] == 2


def test_a_hold_ends_when_the_last_job_with_drain_is_removed(site):
    miss_a_deploy_without_an_instance(site)
    configure(site, on="n4", other={"command": ["true"]})
    assert not is_held(site, "n4")


@pytest.mark.parametrize("had_the_plugin", [False, True])
def test_a_reload_that_adds_a_job_with_converge_withdraws_nothing(serf_cluster, had_the_plugin):
    cluster = serf_cluster(2)
    for name in cluster.names:
        cluster.set_service(name, "web", port=80)
    if had_the_plugin:
        cluster.load("runner", secret=SECRET)
    else:
        cluster.run(60)
    heard = len(cluster.heard("n2"))
    add = cluster.reload if had_the_plugin else cluster.load
    add("runner", secret=SECRET, jobs={"deploy": CONVERGING})
    cluster.run(15)
    assert cluster.heard("n2")[heard:] == []


@pytest.mark.parametrize("had", ["nothing", "the plugin", "the job"])
def test_hosts_that_a_reload_gives_the_service_serve_only_the_deployed_version(site, had):
    cluster = site.cluster
    newcomers = ["n5", "n6"]
    for name in newcomers:
        cluster.join(name)
        cluster.load(Idle, on=name)
    if had != "nothing":
        jobs = site.jobs if had == "the job" else {}
        cluster.load(site.runner, "runner", on=newcomers, secret=SECRET, jobs=jobs)
    cluster.run(30)
    services = load([], flags={"services": {"web": {"port": 80}}}).services
    for name in newcomers:
        node = cluster._hosts[name]
        config = node._with(cluster._hosts["n2"]._tables)
        change = cluster._wait.coroutine(
            node.daemon.prepare_reload(replace(config, services=services))
        )
        cluster._wait.coroutine(change())
    for _ in range(150):
        cluster.run(0.2)
        assert None not in site.served().values()
    assert site.served() == dict.fromkeys([*site.webs, *newcomers], 1)


def test_a_deploy_withdraws_only_its_service_if_that_is_served_as_a_last_resort(serf_cluster):
    site = Site(serf_cluster(2, serve_when_all_fail=True), healthy_min=0)
    site.cluster.set_service("n2", "web", "critical", port=80)
    site.deploy(1, seconds=5)
    assert [found.service for found in site.agent("n2").registry.withdrawals()] == ["web"]
