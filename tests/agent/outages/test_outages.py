"""What a member concludes from its own view, and what `serfctl status -all` makes of it."""

import pytest

from serfd.agent.outages.rules import GRACE
from serfd.hooks import NodeProblem, ProvidedInstance
from tests.agent.outages.conftest import SHOP_ON_N3

pytestmark = pytest.mark.slow

CRITICAL_SHOP = {("instance", "n3", "shop", "shop"), ("service", "", "shop", "")}


def test_a_cluster_that_is_well_has_no_outage_and_tells_no_follower(shop):
    shop = shop()
    shop.cluster.set_service("n2", "shop", "warning", port=8080)
    shop.cluster.update_tags("n2", load="3")
    assert (shop.down(), shop.follower("n1").lists) == (set(), [])
    lines, _, strict = shop.status()
    assert (lines[0], strict) == ("Cluster: 1 warning(s); 4 of 4 members answered", [])


def test_a_service_is_down_while_no_instance_is_healthy_and_one_is_critical(shop):
    shop = shop()
    shop.cluster.set_service("n3", "shop", "critical")
    assert shop.follower("n1").ever_alerted() == CRITICAL_SHOP
    shop.cluster.set_service("n2", "shop", port=8080)
    assert shop.down() == {("instance", "n3", "shop", "shop")}
    shop.cluster.set_service("n2", "shop", "maint")
    assert shop.down() == CRITICAL_SHOP
    shop.cluster.set_service("n3", "shop", "maint")
    assert shop.follower("n1").lists[-1] == ()


def test_a_new_instance_is_pending_until_its_grace_is_over(shop):
    shop = shop()
    shop.cluster.set_service("n2", "cart", "critical", port=81)
    shop.cluster.run(GRACE / 2)
    shop.cluster.update_tags("n2", load="3")
    assert (len(shop.down()), shop.follower("n1").ever_alerted()) == (2, set())
    shop.cluster.run(GRACE / 2)
    assert shop.follower("n1").ever_alerted() == shop.down()


def test_a_node_that_nobody_follows_gives_the_same_list(shop):
    shop = shop()
    shop.cluster.update_tags("n4", role="web", health="critical")
    shop.cluster.fail("n3")
    shop.cluster.run(GRACE)
    shop.cluster.unload("follower", on="n2")
    outages = shop.cluster._hosts.node("n2").daemon.agent.outages.current()
    assert {it.key for it in outages} == shop.down() > SHOP_ON_N3
    assert ("service", "", "web", "") in shop.down()


def test_status_names_cause_and_remedy_and_only_strict_counts_instances(shop):
    shop = shop()
    shop.cluster.update_tags("n2", role="web", health="critical")
    shop.cluster.update_tags("n4", role="web")
    shop.cluster.fail("n3")
    lines, faults, strict = shop.status()
    assert lines == [
        "Cluster: 1 service(s) down, 1 failed member(s), 2 critical instance(s); "
        "3 of 3 members answered",
        "Down: shop has no healthy instance",
        "repair one of its instances, or start another",
        "Down: web on n2 is critical",
        "serfctl status on n2 shows the check that fails",
        "Failed: n3: out of service; check the host and start serfd on it; "
        "if it is gone for good, serfctl force-leave n3",
        "Services: shop: 0 of 1 healthy; critical: n3",
        "web: 1 of 2 healthy; critical: n2",
    ]  # fmt: skip
    assert faults == ["1 service(s) down", "1 member(s) down"]
    assert strict == [*faults, "2 instance(s) down"]


@pytest.mark.parametrize("check", ["service:cart", "own-id", "follower:cart"])
def test_the_problem_of_a_check_stands_for_its_instance_whatever_its_id(shop, check):
    shop = shop()
    registry = shop.agent("n2").registry
    if check == "follower:cart":  # as for a container that has crashed
        crashed = ProvidedInstance({}, "critical", "it broke", has_ended=True)
        registry.provide("follower", {"cart": crashed})
    else:
        registry.register("cart", {"check": {"id": check, "ttl": "1h"}})
        registry.report(check, "critical", "it broke")
    shop.cluster.run(2)
    lines, _, strict = shop.status()
    rows = [line for line in lines if line.startswith(("Down:", "Warning:"))]
    assert rows[0] == "Down: cart has no healthy instance"
    assert [line.endswith("it broke") for line in rows[1:]] == [True]
    assert "1 instance(s) down" in strict


def test_an_outage_that_a_member_reports_fails_status_and_a_warning_does_not(shop):
    shop = shop()
    shop.agent("n2").report_problem(NodeProblem("file", "the disk is full", "free it"))
    assert shop.status()[1:] == ([], [])
    shop.agent("n2").report_problem(NodeProblem("job", "backup failed", "run it", is_outage=True))
    lines, faults, strict = shop.status()
    assert lines[:2] == [
        "Cluster: 1 outage(s), 1 warning(s); 4 of 4 members answered",
        "Down: n2: backup failed",
    ]
    assert faults == strict == ["1 other outage(s)"]


@pytest.mark.parametrize("kind", ["check", "deploy", "return"])
def test_an_outage_of_what_runs_on_one_member_fails_only_strict(shop, kind):
    shop = shop()
    shop.agent("n2").report_problem(NodeProblem(kind, "it is out", "fix it", is_outage=True))
    assert shop.status()[1:] == ([], ["1 other outage(s)"])


def test_a_service_that_is_starting_fails_only_strict(shop):
    shop = shop()
    shop.cluster.set_service("n2", "cart", "critical")
    assert shop.status()[1:] == ([], ["1 service(s) down", "1 instance(s) down"])
    shop.cluster.run(31)
    assert shop.status()[1] == ["1 service(s) down"]


def test_a_member_that_a_person_has_taken_out_may_stay_away(shop):
    shop = shop(return_timeout="20s")
    shop.agent("n3").registry.set_maintenance("", enable=True)
    shop.cluster.run(2)
    shop.cluster.fail("n3")
    shop.cluster.run(60)
    assert [each.name for each in shop.agent("n1").missing_members()] == ["n3"]
    assert (shop.follower("n1").ever_alerted(), shop.status()[2]) == (set(), [])


@pytest.mark.parametrize("end", ["fail", "leave"])
def test_a_host_that_does_not_return_from_its_reboot_is_down_after_return_timeout(shop, end):
    shop = shop(return_timeout="60s")
    shop.agent("n3").drain(until_restart=True, force=True, delay=0)
    shop.cluster.run(3)
    getattr(shop.cluster, end)("n3")
    shop.cluster.run(40)
    shop.cluster.restart("n2")  # which learns how long n3 has been away
    assert (shop.down(), shop.status()[2]) == (set(), [])
    shop.cluster.run(22)
    assert shop.follower("n1").ever_alerted() == shop.down("n2") == SHOP_ON_N3
    lines, faults, _ = shop.status()
    assert "Down: n3: not back from a reboot or a deploy within return_timeout" in lines
    assert lines[-1] == "Services: shop: 0 of 1 healthy; critical: n3"
    assert faults == ["1 service(s) down", "1 member(s) down"]
    shop.agent("n4").force_leave("n3")
    shop.cluster.run(2)
    assert shop.down("n1") == shop.down("n2") == shop.down("n4") == set()


def test_return_timeout_does_not_begin_anew_on_a_node_that_was_paused(shop):
    shop = shop(return_timeout="150s")
    shop.agent("n3").drain(until_restart=True, force=True, delay=0)
    shop.cluster.run(3)
    shop.cluster.simulation.pause("n1", 100)
    shop.crash("n3")
    shop.cluster.run(165)
    assert shop.down("n1") == shop.down("n2") == SHOP_ON_N3


def test_a_host_that_began_its_reboot_in_a_rack_that_was_cut_off_stays_down(shop):
    shop = shop(size=6, return_timeout="20s")
    with shop.cluster.simulation.partition({"n2", "n3"}):
        shop.cluster.run(90)
        shop.agent("n3").registry.set_maintenance("", enable=True, until_restart=True)
        shop.cluster.run(3)
        shop.cluster.leave("n3")
        shop.cluster.run(60)
    for _ in range(60):
        shop.cluster.run(1)
        assert all(shop.down(name) >= SHOP_ON_N3 for name in ("n1", "n4", "n5", "n6"))


def test_a_host_whose_tags_leave_room_only_for_its_health_is_expected_back_too(shop):
    shop = shop(return_timeout="20s")
    agent = shop.agent("n3")
    room = agent.tags_room({"health": "critical", "long": "x" * 300})
    shop.cluster.update_tags("n3", long="x" * (300 + room))
    before = dict(shop.cluster.member("n3", seen_by="n1").tags)
    agent.registry.set_maintenance("", enable=True, until_restart=True)
    shop.cluster.run(2)
    assert shop.cluster.member("n3", seen_by="n1").tags == before | {"health": "maint"}
    shop.cluster.leave("n3")
    shop.cluster.run(25)
    assert shop.follower("n1").ever_alerted() == SHOP_ON_N3


def test_the_instances_of_a_running_member_are_down_when_it_says_that_it_is_overdue(shop):
    shop = shop(return_timeout="20s")
    shop.agent("n3").drain(until_restart=True, force=True, delay=0)  # but no restart follows
    shop.cluster.run(15)
    assert shop.down() == set()
    shop.cluster.run(10)
    assert shop.follower("n1").ever_alerted() == CRITICAL_SHOP


def test_a_node_that_is_cut_off_judges_nothing(shop):
    shop = shop()
    with shop.cluster.partition("n1"):
        assert shop.down() is None
        lines, _, strict = shop.status()
        assert lines[1].startswith("Unknown: this node cannot tell what is down; isolated")
        assert "unknown what is down" in strict
    shop.cluster.run(10)
    assert (shop.down(), shop.follower("n1").ever_alerted()) == (set(), set())
    assert shop.follower("n1").lists[0] is None


def test_a_lone_survivor_names_both_explanations_and_the_members_that_it_misses(shop):
    shop = shop(3)
    shop.crash("n2", "n3")
    shop.cluster.run(60)
    lines, _, strict = shop.status()
    assert lines[1:3] == [
        "Unknown: this node cannot tell what is down; isolated: no other member answers",
        "either all other members are down, or this one is cut off: check its network first",
    ]
    assert any(line.startswith("Failed: n2, n3: ") for line in lines)
    assert "unknown what is down" in strict


def test_a_node_that_wakes_from_a_pause_judges_nothing_from_its_old_view(shop):
    shop = shop()
    shop.cluster.set_service("n3", "shop", "critical")
    seen, agent = [], shop.agent("n1")
    agent.every(0.05, lambda: seen.append(agent.outages()))
    simulation = shop.cluster.simulation
    simulation.pause("n1", 120)
    with simulation.partition({"n1"}):  # as for a suspended machine, no packets wait for n1
        shop.cluster.run(90)
        shop.agent("n3").registry.register("shop", {"port": 8081})  # n1 must also fetch this
        shop.cluster.run(29)
    seen.clear()
    with simulation.slow("n1", 0.1):
        shop.cluster.run(15)
    assert (seen[0], seen[-1], set(seen)) == (None, (), {None, ()})
    assert shop.follower("n1").lists[-1] == ()


def test_the_survivor_of_two_misses_the_other_also_after_its_own_restart(shop):
    shop = shop(2, owner="n2", retry_join=["192.0.2.1"])
    shop.cluster.fail("n2")
    before = shop.down()
    assert ("service", "", "shop", "") in before
    shop.cluster.run(2)
    shop.crash("n1")
    shop.boot("n1")
    assert shop.down() is None
    shop.cluster.run(GRACE + 2)
    assert shop.follower("n1").ever_alerted() == before


def test_the_remedy_for_several_members_names_the_first(shop):
    shop = shop()
    shop.cluster.fail("n3")
    shop.cluster.fail("n4")
    [line] = [each for each in shop.status()[0] if each.startswith("Failed:")]
    assert line.endswith("serfctl force-leave n3, and likewise for the others")
