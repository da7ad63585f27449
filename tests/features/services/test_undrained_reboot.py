"""The maintenance that serfd begins by itself at a shutdown holds back only what fails."""

import pytest

from serfd.config.load import convert
from serfd.config.services import ServiceSettings
from serfd.features.services.recent_health import SHUTDOWN_TIME_MAX
from serfd.features.services.withdrawals import UNDRAINED_SHUTDOWN
from serfd.hooks import ProvidedInstance, Withdrawal
from tests.features.services.rebooting_host import LIMIT, TTL, Host


@pytest.fixture
def host(serf_cluster, tmp_path):
    return Host(serf_cluster(2, state_dir=tmp_path, return_timeout=f"{LIMIT}s"), tmp_path)


def reboot(host):
    host.registry.withdraw(UNDRAINED_SHUTDOWN)
    host.restart(away=20)
    host.cluster.run(5)


def test_valid_reports_of_an_instance_and_of_the_member_still_count(host):
    host.registry.register_check("", {"id": "backup", "ttl": "25h"})
    host.registry.report("backup")
    reboot(host)
    assert host.healths() == {"web": "passing"}
    assert (host.outages(after=2 * LIMIT), host.tags()) == ({}, ("passing", None))


def test_an_instance_that_starts_slowly_pages_nobody_and_holds_back_no_other(host):
    host.registry.deregister("web")
    host.registry.register("cache", {"port": 11211})
    host.registry.register("slow", {"check": {"ttl": "10s"}})
    host.registry.report("slow")
    reboot(host)
    assert host.healths() == {"cache": "passing", "slow": "maint"}
    assert host.tags() == (None, None)
    assert not host.cluster.plugin("idle").agent.outages()
    host.registry.report("slow")
    host.cluster.run(2)
    assert host.healths() == {"cache": "passing", "slow": "passing"}


@pytest.mark.parametrize("instance", ["standby", ""])
def test_a_check_that_passes_only_on_the_holder_makes_no_candidate_unfit(host, instance):
    host.registry.register("standby", TTL)
    host.registry.report("standby")
    host.registry.register_check(instance, {"id": "primary", "ttl": "1h"})
    host.registry.report("primary", "critical", "this is a replica")
    reboot(host)
    assert host.registry.maintenance().keys() == {instance}
    assert not host.registry.is_booting


@pytest.mark.parametrize("instance", ["web", ""])
def test_a_heartbeat_that_would_expire_while_its_program_starts_does_not_count(host, instance):
    host.registry.register_check(instance, {"id": "heartbeat", "ttl": "30s"})
    host.registry.report("heartbeat")
    reboot(host)
    host.cluster.run(20)
    assert host.registry.maintenance().keys() == {instance}
    assert not host.outages()
    assert not host.cluster.plugin("idle").agent.outages()
    host.registry.report("heartbeat")
    host.cluster.run(2)
    assert not host.registry.maintenance()


def test_a_lasting_report_counts_also_for_a_service_that_waits_to_learn_its_version(host):
    hold = Withdrawal(author="deploy", service="web", step="held")
    host.registry.withdraw(hold)
    reboot(host)
    host.registry.release(hold)
    host.cluster.run(2)
    assert host.healths() == {"web": "passing"}


def test_maintenance_that_somebody_has_asked_for_until_the_restart_needs_a_new_report(host):
    host.registry.set_maintenance("web", enable=True, until_restart=True)
    reboot(host)
    assert host.healths() == {"web": "maint"}
    host.registry.report("web")
    host.cluster.run(2)
    assert host.healths() == {"web": "passing"}


@pytest.mark.parametrize(("is_drained", "health"), [(False, "passing"), (True, "maint")])
def test_a_lasting_report_outlives_a_restart_while_its_program_starts(host, is_drained, health):
    host.registry.register_check("web", {"id": "heartbeat", "ttl": "10s"})
    host.registry.report("heartbeat")
    reboot(host)
    (host.reboot if is_drained else host.restart)()
    host.cluster.run(3)
    host.registry.report("heartbeat")
    host.cluster.run(2)
    assert host.healths() == {"web": health}


@pytest.mark.parametrize("author", ["operator", "deploy"])
def test_an_instance_that_has_not_returned_changes_no_later_return_of_another(host, author):
    host.registry.register("slow", {"check": {"ttl": "10s"}})
    reboot(host)
    host.registry.report("web", "critical")
    host.registry.register_check("web", {"id": "backup", "ttl": "25h"})
    host.registry.report("backup")
    host.registry.withdraw(Withdrawal(author=author, service="web"))
    host.registry.end_maintenance_when_passing("web")
    host.restart()
    host.cluster.run(3)
    host.registry.report("service:web")
    host.cluster.run(2)
    assert host.healths()["web"] == "maint"


def test_a_restart_does_not_move_the_time_until_which_a_report_must_last(host):
    host.registry.register_check("web", {"id": "long", "ttl": f"{LIMIT}s"})
    host.registry.register_check("web", {"id": "heartbeat", "ttl": "10s"})
    host.registry.report("long")
    host.registry.report("heartbeat")
    reboot(host)
    host.cluster.run(15)
    host.restart()
    host.registry.report("heartbeat")
    host.cluster.run(5)
    assert host.healths() == {"web": "passing"}


def test_an_exited_instance_pages_nobody_when_the_rest_of_its_service_returns(host):
    host.registry.register("api-1", {"name": "api", **TTL})
    host.registry.set_maintenance("api", enable=True, until_restart=True)
    host.registry.register_check("", {"id": "booted", "ttl": "10s"})
    reboot(host)
    exited = ProvidedInstance({"name": "api"}, "critical", "exited", has_ended=True)
    host.registry.provide("idle", {"api-2": exited})
    for check in ("booted", "api-1"):
        host.registry.report(check)
        host.cluster.run(2)
    assert host.healths() == {"api-1": "passing", "api-2": "maint", "web": "passing"}


@pytest.mark.parametrize("standby", ["db", "zk"])
def test_an_instance_left_from_an_earlier_reboot_lets_no_heartbeat_count(host, standby):
    host.registry.register(standby, TTL)
    host.registry.report(standby, "critical", "this is a replica")
    reboot(host)
    host.cluster.run(2 * LIMIT)
    host.registry.register_check("web", {"id": "heartbeat", "ttl": "30s"})
    host.registry.report("heartbeat")
    reboot(host)
    host.registry.report(standby, "critical", "this is a replica")
    host.cluster.run(15)
    assert host.healths()["web"] == "maint"
    host.registry.report("heartbeat")
    host.cluster.run(2)
    assert host.healths()["web"] == "passing"


def drained_reboot(host):
    host.reboot(away=20)
    host.cluster.run(5)


both_reboots = pytest.mark.parametrize("boot", [reboot, drained_reboot])
STARTING = ProvidedInstance({"name": "shop"}, "critical", "starting", keeps_maintenance=True)
HEALTHY = ProvidedInstance({"name": "shop"}, "passing", keeps_maintenance=True)


def provide(host, **instances):
    """Provide these instances, and return the health of `shop` as the other member sees it."""
    host.registry.provide("idle", instances)
    host.cluster.run(2)
    return host.healths().get("shop")


def report(host, instance, status="passing"):
    host.registry.report(instance, status)
    host.cluster.run(2)


@both_reboots
@pytest.mark.parametrize(
    ("down_for", "health"), [(SHUTDOWN_TIME_MAX - 5, "maint"), (SHUTDOWN_TIME_MAX + 5, "critical")]
)
def test_an_outage_goes_on_unless_the_shutdown_may_have_caused_it(host, boot, down_for, health):
    host.registry.register("shop", TTL)
    report(host, "shop")
    report(host, "shop", "critical")
    host.cluster.run(down_for)
    boot(host)
    report(host, "web")
    assert (host.healths(), host.tags()) == ({"shop": health, "web": "passing"}, (None, None))
    report(host, "shop")
    assert (host.healths()["shop"], host.registry.withdrawals()) == ("passing", [])


def test_an_instance_that_has_never_passed_stays_down_across_several_reboots(host):
    host.registry.register("shop", TTL)
    report(host, "shop", "critical")
    for _ in range(2):
        reboot(host)
        assert host.healths()["shop"] == "critical"


def test_a_second_reboot_leaves_an_instance_that_is_starting_its_time(host):
    host.registry.register("shop", {"check": {"ttl": "10s"}})
    report(host, "shop")
    for _ in range(2):
        reboot(host)
        assert host.healths()["shop"] == "maint"


def test_an_instance_that_was_stopped_during_the_maintenance_has_time_to_start(host):
    host.registry.set_maintenance("", enable=True, until_restart=True)
    report(host, "web", "critical")
    host.cluster.run(2 * SHUTDOWN_TIME_MAX)
    host.registry.set_maintenance("", enable=True, until_restart=True)
    assert [(each.were_up, each.were_down) for each in host.registry.withdrawals()] == [
        (("web",), ())
    ]


def test_a_container_that_the_shutdown_has_ended_has_time_to_start(host):
    provide(host, shop=ProvidedInstance({"name": "shop"}))
    provide(host)
    provide(host, shop=ProvidedInstance({"name": "shop"}, "critical", "exited", has_ended=True))
    reboot(host)
    assert provide(host, shop=STARTING) == "maint"


@both_reboots
@pytest.mark.parametrize("is_removed_by_shutdown", [False, True])
def test_an_instance_that_appears_late_has_time_to_start(host, boot, is_removed_by_shutdown):
    provide(host, shop=HEALTHY)
    if is_removed_by_shutdown:
        provide(host)
    boot(host)
    report(host, "web")
    provide(host)
    assert (host.tags(), host.registry.is_booting) == ((None, None), False)
    host.restart()
    assert provide(host, shop=STARTING) == "maint"
    assert provide(host, shop=HEALTHY) == "passing"
    assert provide(host, shop=STARTING) == "critical"


@both_reboots
def test_an_instance_that_is_replaced_after_the_boot_keeps_its_time_to_start(host, boot):
    provide(host, shop=HEALTHY)
    host.registry.register_check("", {"id": "booted", "ttl": "10s"})
    boot(host)
    provide(host, shop=STARTING)
    report(host, "web")
    report(host, "booted")
    provide(host)
    assert not host.registry.is_booting
    assert provide(host, shop=STARTING) == "maint"


def test_the_time_of_a_late_instance_counts_from_the_shutdown(host):
    provide(host, shop=HEALTHY)
    reboot(host)
    provide(host)
    host.cluster.run(20)
    assert provide(host, shop=STARTING) == "maint"
    host.cluster.run(LIMIT - 40)
    assert host.healths()["shop"] == "critical"


def test_an_instance_that_does_not_come_back_is_forgotten_in_silence(host):
    provide(host, shop=HEALTHY)
    reboot(host)
    provide(host)
    assert (host.outages(after=LIMIT), host.registry.withdrawals()) == ({}, [])


@pytest.mark.parametrize("before", [{}, {"shop": STARTING}], ids=["new", "down before"])
def test_a_late_instance_that_was_not_up_before_the_reboot_is_down_at_once(host, before):
    provide(host, **before)
    reboot(host)
    provide(host)
    assert provide(host, shop=STARTING) == "critical"


def configure(host, *instances):
    """Reload with these instances in the configuration, which the next start lacks."""
    host.registry.prepare({instance: ServiceSettings(port=80) for instance in instances})()
    host.cluster.run(2)


@both_reboots
@pytest.mark.parametrize("is_reloaded", [False, True])
def test_a_service_that_the_configuration_has_lost_is_not_awaited(host, boot, is_reloaded):
    configure(host, "old")
    if is_reloaded:
        configure(host)
    boot(host)
    report(host, "web")
    assert (host.healths(), host.registry.withdrawals()) == ({"web": "passing"}, [])


def test_nor_is_one_that_a_reload_removes_while_it_fails_after_the_boot(host):
    host.registry.register("old", {"check": {"ttl": "10s"}})
    report(host, "old")
    reboot(host)
    host.registry.prepare({"old": convert({"check": {"ttl": "10s"}}, ServiceSettings)})()
    host.cluster.run(2)
    assert host.healths()["old"] == "maint"
    configure(host)
    assert host.registry.withdrawals() == []
