"""An instance returns only on a new result of its checks; a restart of serfd keeps its health."""

import json

import pytest

from serfd.hooks import DrainIncomplete
from tests.features.services.drain.conftest import Balancer, Operator, Site

pytestmark = pytest.mark.slow


@pytest.fixture
def up(tmp_path):
    """The program is up while this file exists."""
    (file := tmp_path / "up").touch()
    return file


@pytest.fixture
def checked(serf_cluster, tmp_path, up):
    """Make a cluster in which each node has an instance `web` with a check that seldom runs."""

    def make(check=None, **settings):
        check = {"command": f"test -e {up} || exit 2", "interval": "10m", **(check or {})}
        cluster = serf_cluster(2, services={"web": {"port": 80, "check": check}}, **settings)
        cluster.load(Operator, on=cluster.names)
        web = Site(cluster, [], tmp_path)
        cluster.run(1)
        assert web.healthy("n2") == ["n1", "n2"]
        return web

    return make


def seen(web):
    """Return a list that gets each health of n1's instance as n2 sees it."""
    agent, healths = web.agent("n2"), []

    def note(_):
        health = agent.services("web")[0].health
        if agent.member("n1").status.text == "alive" and [health] != healths[-1:]:
            healths.append(health)

    agent.watch(lambda member: member.name == "n1", note, trusted=False)
    return healths


def restart(web):
    web.cluster.stop("n1")
    web.cluster.restart("n1")
    web.cluster.run(1)


@pytest.mark.parametrize("instance", ["web", ""])
def test_a_return_does_not_trust_a_result_from_before_the_deploy(checked, up, instance):
    web = checked()
    healths = seen(web)
    web.drain("n1", instance).result()
    up.unlink()
    back = web.undrain("n1", instance)
    assert back.is_open_after(5)
    assert "check 'service:web' is critical" in back.states[-1].waiting["n1"]
    up.touch()
    back.result(within=1.5)
    web.cluster.run(1)
    assert healths[-2:] == ["maint", "passing"]
    assert "critical" not in healths


def test_after_a_timeout_the_instance_returns_by_itself(checked, up):
    web = checked({"interval": "10s"})
    web.drain("n1").result()
    up.unlink()
    with pytest.raises(DrainIncomplete, match="will end when the checks pass"):
        web.undrain("n1", timeout=3).result()
    up.touch()
    web.cluster.run(11)
    assert web.healthy("n2") == ["n1", "n2"]


def test_with_healthy_for_it_must_pass_that_long_or_stays_away(checked, up):
    web = checked()
    web.drain("n1").result()
    back = web.undrain("n1", healthy_for=5, timeout=8)
    web.cluster.run(3)
    up.unlink()
    with pytest.raises(DrainIncomplete, match="Maintenance stays on"):
        back.result()
    up.touch()
    web.cluster.run(700)
    assert web.maintenance("n1") == {"web": ""}
    back = web.undrain("n1", healthy_for=5)
    assert back.is_open_after(4.9)
    back.result(within=1)


def test_an_instance_that_fails_while_readers_apply_its_return_is_not_back(site):
    web = site()
    web.register("n1", check={"ttl": "1h", "status": "passing"})
    balancer = web.cluster.load(Balancer, on="n3", seconds=2)
    web.drain("n1").result()
    back = web.undrain("n1")
    web.cluster.run(1)
    web.agent("n1").registry.report("web", "critical")
    assert back.is_open_after(4)
    web.agent("n1").registry.report("web", "passing")
    assert back.is_open_after(1.5)
    back.result()
    assert balancer.applied[-1][2] == ["n1", "n2"]


@pytest.mark.parametrize("instance", ["web", ""])
def test_maintenance_until_restart_ends_when_serfd_has_started_and_the_checks_pass(
    checked, up, instance
):
    web = checked()
    web.drain("n1", instance, until_restart=True, reason="reboot").result()
    web.cluster.run(700)
    up.unlink()
    for _ in range(2):
        restart(web)
        assert web.maintenance("n1") == {instance: "reboot"}
    up.touch()
    web.cluster.run(11)
    assert (web.maintenance("n1"), web.healthy("n2")) == ({}, ["n1", "n2"])
    up.unlink()
    restart(web)
    assert web.maintenance("n1") == {}


def test_a_report_from_before_the_restart_does_not_end_it(site):
    web = site()
    web.register("n1", check={"ttl": "1h"})
    web.agent("n1").registry.report("web")
    web.drain("n1", "", until_restart=True).result()
    restart(web)
    assert web.maintenance("n1") == {"": ""}
    web.agent("n1").registry.report("web")
    assert web.maintenance("n1") == {}


def test_an_instance_without_a_check_does_not_end_it_for_the_member(checked, up):
    web = checked()
    web.register("n1", "exporter")
    web.drain("n1", "", until_restart=True, force=True).result()
    up.unlink()
    restart(web)
    web.cluster.run(30)
    assert web.agent("n2").member("n1").tags["health"] == "maint"
    up.touch()
    web.cluster.run(60)
    assert (web.maintenance("n1"), web.healthy("n2")) == ({}, ["n1", "n2"])


def test_it_waits_for_the_checks_of_the_health_plugin(site, up):
    web = site()
    web.cluster.load("health", checks={"up": {"command": f"test -e {up} || exit 2"}})
    web.cluster.run(5)
    web.drain("n1", "", until_restart=True).result()
    up.unlink()
    restart(web)
    assert web.cluster.member("n1").tags["health"] == "maint"
    up.touch()
    web.cluster.run(11)
    assert web.cluster.member("n1").tags["health"] == "passing"


def test_a_shutdown_does_not_shorten_lasting_maintenance(checked):
    web = checked()
    web.agent("n1").registry.set_maintenance("", enable=True, reason="bad disk")
    web.drain("n1", "", until_restart=True, reason="shutdown").result()
    restart(web)
    assert web.maintenance("n1") == {"": "bad disk"}


def test_it_is_stored_apart_from_lasting_maintenance(site):
    web = site()
    web.drain("n1", "", until_restart=True, reason="reboot").result()
    state = json.loads(next(state_dir(web).rglob("services.json")).read_text())["state"]
    assert (state["maintenance"], state["until_restart"]) == ({}, {"": "reboot"})


def state_dir(web):
    return web.agent("n1").state_dir.parent


# A restart of serfd alone.


def first_health(web, stopped_for=0):
    """Restart n1; return the health with which it announces its instance."""
    web.cluster.stop("n1")
    web.cluster.run(stopped_for)
    web.cluster.restart("n1")
    return web.cluster.plugin("operator").healths[0]


@pytest.mark.parametrize(
    ("check", "stopped_for", "expected"),
    [({}, 0, "passing"), ({}, 61, "critical"), ({"status": "critical"}, 0, "critical")],
)
def test_a_restart_keeps_the_last_result(checked, check, stopped_for, expected):
    assert first_health(checked(check), stopped_for) == expected


def test_a_crash_keeps_it_too_and_one_new_result_replaces_it(checked, up):
    web = checked()
    web.cluster.fail("n1")
    up.unlink()
    web.cluster.restart("n1")
    assert web.cluster.plugin("operator").healths[0] == "passing"
    assert web.healthy("n2") == ["n2"]
    assert first_health(web) == "critical"


@pytest.mark.parametrize(
    ("ran_for", "away_for", "expected"),
    [(0, 61, "critical"), (100, 61, "critical"), (100, 30, "passing")],
)
def test_after_a_crash_it_is_the_time_away_that_counts(checked, ran_for, away_for, expected):
    web = checked()
    web.cluster.run(ran_for)
    web.cluster.fail("n1")
    web.cluster.run(away_for)
    web.cluster.restart("n1")
    assert web.cluster.plugin("operator").healths[0] == expected


def test_a_crash_at_an_unknown_time_forgets_it(checked):
    web = checked()
    file = state_dir(web) / "last-health.json"
    web.cluster.fail("n1")
    stored = json.loads(file.read_text())
    stored["state"]["stopped_at"] = None
    file.write_text(json.dumps(stored))
    web.cluster.restart("n1")
    assert web.cluster.plugin("operator").healths[0] == "critical"


def test_a_first_result_that_fails_replaces_the_stored_one_at_once(site, up):
    web = site()
    web.cluster.load("health", checks={"up": {"command": f"test -e {up} || exit 2"}})
    web.cluster.run(5)
    up.unlink()
    restart(web)
    web.cluster.run(5)
    assert json.loads((state_dir(web) / "last-health.json").read_text())["state"]["healthy"] == {}


def test_a_reboot_forgets_it(checked):
    web = checked()
    file = state_dir(web) / "last-health.json"
    web.cluster.stop("n1")
    stored = json.loads(file.read_text())
    stored["state"]["boot"] = "another"
    file.write_text(json.dumps(stored))
    web.cluster.restart("n1")
    assert web.cluster.plugin("operator").healths[0] == "critical"


def test_a_restart_keeps_the_result_of_the_health_plugin(site, up):
    web = site()
    web.cluster.load("health", checks={"up": {"command": f"test -e {up} || exit 2"}})
    web.cluster.run(5)
    restart(web)
    assert set(web.cluster.plugin("operator").healths) == {"passing"}


def test_a_registered_check_that_sets_its_status_still_does_after_a_restart(site):
    web = site()
    web.register("n1", check={"tcp": "127.0.0.1:1", "status": "critical"})
    web.register("n1", "other", check={"tcp": "127.0.0.1:1"})
    checks = json.loads((state_dir(web) / "services.json").read_text())["state"]["checks"]
    assert [each["check"].get("status") for each in checks.values()] == ["critical", None]
