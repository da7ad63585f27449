"""The holder is a member that works: `requires`, `give_up_after`, and `settle` at a failover."""

from contextlib import contextmanager
from itertools import groupby

import pytest

from serfd.config.load import convert
from serfd.config.services import ServiceSettings
from serfd.features.failover.election.elected_keys import TAGS_SPARED
from serfd.features.services.checks.verdict import Health
from serfd.hooks import ConfigError, OwnedResource, ResourceSettings
from tests.plugins.agents import Idle
from tests.plugins.owner.resources import MAJORITY, NODES, Programs, table

pytestmark = pytest.mark.slow

either_way = pytest.mark.parametrize(
    "voting", [MAJORITY, {"prefer": NODES}], ids=["quorum", "none"]
)
either_reload = pytest.mark.parametrize(
    "host_keys", [{}, {"hook_timeout": "20s"}], ids=["hook", "replaced"]
)
CHECKS = {"proxy": {"ttl": "1h"}, "disk": {"ttl": "1h"}}


def agent(cluster, node):
    return cluster.plugin("owner", on=node).agent


def report(cluster, status, *nodes, check="proxy"):
    for node in nodes:
        agent(cluster, node).registry.node_checks("health").report(check, Health[status.upper()])
    cluster.run(3)


def checked(serf_cluster, **settings):
    """n1 holds, and all checks pass."""
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    cluster.load("health", on=NODES, checks=CHECKS, hold="0s")
    programs.load("owner", {"ip": table("ip", **settings)})
    for check in CHECKS:
        report(cluster, "passing", *NODES, check=check)
    cluster.run(45)
    assert programs.running == {"ip@n1"}
    programs.story()
    return cluster, programs


@either_way
def test_it_moves_to_a_member_whose_check_passes_and_stays_if_there_is_none(serf_cluster, voting):
    cluster, programs = checked(serf_cluster, requires=["proxy"], **voting)
    report(cluster, "critical", "n1", check="disk")
    report(cluster, "warning", "n1")
    report(cluster, "critical", "n2")
    assert programs.story() == ""
    report(cluster, "critical", "n1")
    assert programs.story() == "-ip@n1 +ip@n3"
    report(cluster, "critical", "n3")
    cluster.run(30)
    assert programs.story() == ""
    report(cluster, "passing", "n2")
    assert programs.story() == "-ip@n3 +ip@n2"


def test_a_failing_holder_does_not_let_go_for_a_member_that_is_starting(serf_cluster):
    cluster, programs = checked(serf_cluster, requires=["proxy"], **MAJORITY)
    report(cluster, "critical", "n3", "n2")
    report(cluster, "critical", "n1")
    cluster.leave("n2")
    cluster.restart("n2")
    assert cluster.plugin("owner", on="n2").first_tags() == {"unfit-ip": "1"}
    cluster.run(20)
    assert programs.story() == ""


def with_bystander(serf_cluster):
    """n1 holds, and one more member is no voter."""
    tags = {"health": "passing|critical"}
    cluster, programs = checked(serf_cluster, requires=["proxy"], tags=tags, **MAJORITY)
    cluster.join("bystander")
    return cluster, programs


@contextmanager
def cut_off(cluster, node, others):
    """The node stays alive for all, because members that it still reaches answer for it."""
    with cluster.simulation.cut([node], others), cluster.simulation.cut(others, [node]):
        yield


def test_a_failing_candidate_takes_over_while_the_only_healthy_one_has_no_quorum(serf_cluster):
    cluster, programs = with_bystander(serf_cluster)
    report(cluster, "critical", "n2", "n3")
    with cut_off(cluster, "n1", ["n2", "n3"]):
        cluster.run(9)
        assert programs.story() == "-ip@n1 +ip@n2"
        cluster.run(60)
        assert programs.story() == ""
    cluster.run(5)
    assert programs.story() == "-ip@n2 +ip@n1"


def test_a_failing_holder_does_not_let_go_for_a_healthy_candidate_without_a_quorum(serf_cluster):
    cluster, programs = with_bystander(serf_cluster)
    report(cluster, "critical", "n3")
    with cut_off(cluster, "n2", ["n1", "n3"]):
        report(cluster, "critical", "n1")
        cluster.run(60)
        assert programs.story() == ""
    cluster.run(5)
    assert programs.story() == "-ip@n1 +ip@n2"


def test_a_healthy_candidate_that_reaches_only_the_failing_one_is_passed_over(serf_cluster):
    cluster, witnesses = serf_cluster(5), ["n3", "n4", "n5"]
    programs, candidates = Programs(cluster), ["n1", "n2"]
    cluster.load("health", on=candidates, checks=CHECKS, hold="0s")
    voting = {"quorum": "majority of 5", "prefer": candidates, "witnesses": witnesses}
    programs.load("owner", {"ip": table("ip", requires=["proxy"], **voting)}, on=candidates)
    report(cluster, "passing", "n1")
    report(cluster, "critical", "n2")
    cluster.run(45)
    assert programs.story() == "+ip@n1"
    with cut_off(cluster, "n1", witnesses):
        cluster.run(90)
        assert programs.story() == "-ip@n1 +ip@n2"


def test_a_failing_holder_without_room_for_its_tag_lets_go_unasked(serf_cluster):
    cluster, programs = checked(serf_cluster, requires=["proxy"], **MAJORITY)
    n1 = agent(cluster, "n1")
    cluster.update_tags("n1", filler="x" * (n1.tags_room({"filler": "x" * 300}) + 298))
    with cluster.errors_allowed():
        report(cluster, "critical", "n1")
    assert "unfit-ip" not in n1.tags
    assert programs.story() == "-ip@n1 +ip@n2"


def test_a_holder_that_is_waited_for_does_not_start_before_its_check_has_a_result(
    serf_cluster, monkeypatch
):
    settings = {"requires": ["proxy"], "wait_for_restart": "40s", **MAJORITY}
    cluster, programs = checked(serf_cluster, **settings)
    cluster.stop("n1")
    cluster.run(10)
    # The other members keep their last results.
    monkeypatch.setattr(type(agent(cluster, "n2").registry), "passes", lambda *_: None)
    programs.calls.clear()
    cluster.restart("n1")
    cluster.run(1)
    assert programs.calls == ["-ip@n1"]
    cluster.run(60)
    assert programs.story() == "-ip@n1 +ip@n2"


def test_a_check_keeps_its_result_while_its_plugin_is_reloaded(serf_cluster):
    cluster, programs = checked(serf_cluster, requires=["proxy"], **MAJORITY)
    cluster.reload("health", on="n1", checks=CHECKS, hold="1s", hook_timeout="20s")
    cluster.run(5)
    assert programs.story() == ""
    cluster.unload("health", on="n1")
    cluster.run(5)
    assert programs.story() == "-ip@n1 +ip@n2"
    assert programs.problems("owner", "n1") == [
        "owner ip requires 'proxy', but n1 has no such check or service"
    ]


def test_a_required_service_needs_one_instance_that_serves(serf_cluster):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("owner", {"ip": table("ip", requires=["web"], **MAJORITY)})
    for node, instance in ("n1", "a"), ("n1", "b"), ("n3", "a"):
        agent(cluster, node).registry.register(instance, {"name": "web", "port": 80})
    cluster.run(45)
    for instance, holder in ("a", "n1"), ("b", "n3"):
        agent(cluster, "n1").registry.set_maintenance(instance, enable=True)
        cluster.run(3)
        assert programs.running == {f"ip@{holder}"}


@pytest.mark.parametrize(
    ("first_result", "story"), [("passing", ""), ("critical", "-db@n1 +db@n2")]
)
def test_a_check_that_a_reload_adds_counts_from_its_first_result(serf_cluster, first_result, story):
    cluster = serf_cluster(3, services={"volume": {}})
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", requires=["volume"], sticky=True, **MAJORITY)})
    cluster.run(45)
    assert programs.story() == "+db@n1"
    registry = agent(cluster, "n1").registry
    registry.prepare({"volume": convert({"check": {"ttl": "1h"}}, ServiceSettings)})()
    cluster.run(20)
    assert programs.story() == ""
    registry.report("volume", first_result)
    cluster.run(20)
    assert programs.story() == story


def test_a_check_without_a_result_does_not_hide_one_that_fails(serf_cluster):
    cluster = serf_cluster(1)
    cluster.load(Idle)
    registry = cluster.plugin("idle").agent.registry
    registry.register("web", {"checks": [{"id": name, "ttl": "1h"} for name in "ab"]})
    assert (registry.passes("web"), registry.passes("a")) == (None, None)
    registry.report("a", "critical")
    assert (registry.passes("web"), registry.passes("a")) == (False, False)


def test_a_resource_stays_if_the_same_reload_changes_it_and_adds_a_check(serf_cluster):
    cluster = serf_cluster(3, services={"volume": {}})
    programs, settings = Programs(cluster), {"requires": ["volume"], "sticky": True, **MAJORITY}
    programs.load("owner", {"db": table("db", **settings)})
    cluster.run(45)
    agent(cluster, "n1").registry.register_check("volume", {"id": "new", "ttl": "1h"})
    cluster.reload("owner", on="n1", things={"db": table("db", rank_timeout="3s", **settings)})
    cluster.run(20)
    assert programs.running == {"db@n1"}


def test_without_requires_a_critical_holder_warns_while_another_is_healthy(serf_cluster):
    cluster, programs = checked(serf_cluster, **MAJORITY)
    report(cluster, "critical", "n1", "n2")
    assert programs.problems("owner", "n1") == [
        "owner ip stays on n1, which is critical, although n3 is healthy"
    ]
    report(cluster, "critical", "n3")
    assert (programs.problems("owner", "n1"), programs.story()) == ([], "")


@pytest.mark.parametrize("limit", [{}, {"give_up_after": "5s"}])
def test_a_working_database_stays_although_an_unrelated_check_is_critical(serf_cluster, limit):
    cluster, programs = checked(serf_cluster, sticky=True, **limit, **MAJORITY)
    report(cluster, "critical", "n1", check="disk")
    cluster.run(150)
    assert (programs.running, programs.story()) == ({"ip@n1"}, "")


@either_way
def test_a_check_that_passes_only_on_the_holder_prevents_no_move(serf_cluster, voting):
    cluster, programs = checked(serf_cluster, **voting)
    report(cluster, "critical", "n2", "n3")
    moved = agent(cluster, "n1").resources.move("ip", "n2")
    cluster.run(3)
    assert (moved.result.holder, programs.story()) == ("n2", "-ip@n1 +ip@n2")
    report(cluster, "critical", "n1")
    report(cluster, "passing", "n2")
    cluster.run(90)
    report(cluster, "critical", "n2")  # now all are
    cluster.run(90)
    assert programs.story() == ""


def test_a_healthy_member_is_proposed_only_while_it_has_the_table(serf_cluster):
    def advice():
        return [each for each in programs.problems("owner", "n1") if "is healthy" in each]

    cluster, programs = checked(serf_cluster, **MAJORITY)
    report(cluster, "critical", "n1", "n2")
    cluster.unload("owner", on="n3")
    cluster.run(10)
    assert advice() == []
    programs.load("owner", {"ip": table("ip", **MAJORITY)}, on="n3")
    cluster.run(10)
    assert advice() == ["owner ip stays on n1, which is critical, although n3 is healthy"]


@pytest.mark.parametrize("step", ["+db@n1", "+ip@n1"])
def test_a_group_whose_start_keeps_failing_moves_and_does_not_come_back(serf_cluster, step):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    cluster.run(45)
    things = {"db": table("db", give_up_after="20s", **MAJORITY), "ip": table("ip", follows="db")}
    programs.failing.add(step)
    with cluster.errors_allowed():
        programs.load("owner", things)
        cluster.run(18)
        assert "db@n2" not in programs.running
        cluster.run(5)
    assert programs.running == {"db@n2", "ip@n2"}
    programs.story()
    cluster.run(200)
    assert programs.story() == ""
    programs.failing.clear()
    agent(cluster, "n2").resources.move("db", "n1")
    cluster.run(3)
    assert programs.running == {"db@n1", "ip@n1"}


def tried(programs):
    """Return the members that have tried to start `db`, once for each turn."""
    starts = (step.removeprefix("+db@") for step in programs.calls if step.startswith("+db@"))
    return " ".join(name for name, _ in groupby(starts))


@pytest.mark.parametrize(
    "settings",
    [MAJORITY, {"prefer": NODES}, {**MAJORITY, "rank": ["?", "db"]}],
    ids=["quorum", "none", "rank"],
)
def test_those_that_have_not_given_up_go_first_then_the_one_that_did_longest_ago(
    serf_cluster, settings
):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.outputs = {"?db@n1": "3", "?db@n2": "2", "?db@n3": "1"}
    programs.failing = {f"+db@{node}" for node in NODES}
    with cluster.errors_allowed():
        programs.load("owner", {"db": table("db", give_up_after="70s", **settings)})
        cluster.run(4.5 * 70)
        assert tried(programs) == "n1 n2 n3 n1 n2"
        programs.failing.remove("+db@n3")
        cluster.run(3 * 70)
    assert (tried(programs), programs.running) == ("n1 n2 n3 n1 n2 n3", {"db@n3"})


@either_way
@either_reload
def test_a_reload_returns_nothing_to_a_member_that_has_given_up(serf_cluster, voting, host_keys):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.failing = {"+db@n1"}
    with cluster.errors_allowed():
        programs.load("owner", {"db": table("db", give_up_after="5s", **voting)})
        cluster.run(100)
        assert programs.running == {"db@n2"}
        programs.story()
        things = {"db": table("db", give_up_after="6s", **voting)}
        cluster.reload("owner", things=things, **host_keys)
        cluster.run(60)
    assert programs.story() == ""


@either_way
@pytest.mark.parametrize(("back_for", "successor"), [(3, "n3"), (50, "n2")])
def test_at_a_failover_a_settled_candidate_goes_first(serf_cluster, voting, back_for, successor):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", settle="40s", **voting)})
    cluster.run(80)
    cluster.restart("n2")
    cluster.run(back_for)
    programs.story()
    cluster.leave("n1")
    cluster.run(12)
    assert programs.story() == f"-db@n1 +db@{successor}"


@either_reload
def test_a_reload_does_not_undo_a_move(serf_cluster, host_keys):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", **MAJORITY)})
    cluster.run(45)
    agent(cluster, "n1").resources.move("db", "n3")
    cluster.run(5)
    things = {"db": table("db", **MAJORITY, rank_timeout="3s")}
    cluster.reload("owner", on="n3", things=things, **host_keys)
    cluster.run(60)
    assert programs.running == {"db@n3"}


@either_way
@either_reload
@pytest.mark.parametrize("tags", [{}, {"health": "passing"}], ids=["any member", "healthy ones"])
def test_a_reload_keeps_a_resource_on_the_last_drained_holder(
    serf_cluster, host_keys, voting, tags
):
    cluster, programs = checked(serf_cluster, tags=tags, **voting)
    for node in reversed(NODES):
        agent(cluster, node).resources.set_drained(is_drained=True)
    report(cluster, "critical", "n1")
    things = {"ip": table("ip", tags=tags, rank_timeout="3s", **voting)}
    cluster.reload("owner", on="n1", things=things, **host_keys)
    cluster.run(30)
    assert programs.story() == "-ip@n1 +ip@n1"
    agent(cluster, "n2").resources.set_drained(is_drained=False)
    cluster.run(5)
    assert programs.story() == "-ip@n1 +ip@n2"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"requires": [""]}, "requires has an empty name"),
        ({"assume_restart": True}, "assume_restart is set, but wait_for_restart is missing"),
        ({"wait_for_restart": "2h"}, "wait_for_restart is 7200 s, expected 0 to 3600"),
        ({"requires": ["proxy"], "follows": "db"}, "requires cannot be set together with follows"),
    ],
)
def test_wrong_settings_are_refused(serf_cluster, settings, message):
    with pytest.raises(ConfigError, match=message):
        serf_cluster(1).load("owner", things={"ip": table("ip", **settings)})


def test_a_plugin_keeps_its_own_setting_called_requires(serf_cluster):
    class Plugin:
        class Settings(ResourceSettings, frozen=True, kw_only=True):
            requires: int = 0

        def __init__(self, agent, settings):
            self.resource = OwnedResource(agent, "it", settings, lambda: None, start_max=0)

    cluster = serf_cluster(1)
    plugin = cluster.load(Plugin, requires=3)
    cluster.run(5)
    assert plugin.resource.is_wanted


def fill_tags(cluster, node):
    room = agent(cluster, node).tags_room({"filler": "x" * 32})
    cluster.update_tags(node, filler="x" * (room + 30))


@either_way
def test_members_without_room_for_their_tags_tell_their_fitness_in_votes(serf_cluster, voting):
    cluster, programs = checked(serf_cluster, requires=["proxy"], **voting)
    for node in NODES:
        fill_tags(cluster, node)
    report(cluster, "critical", "n2", "n3")
    report(cluster, "critical", "n1")
    cluster.run(30)
    assert programs.story() == ""
    report(cluster, "passing", "n3")
    assert programs.story() == "-ip@n1 +ip@n3"
    assert "unfit-ip" not in agent(cluster, "n1").tags
    cluster.update_tags("n1", filler=None)
    cluster.run(1)
    assert "unfit-ip" in agent(cluster, "n1").tags


def test_many_unfit_resources_keep_their_holders_and_leave_room_for_maintenance(serf_cluster):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    names = [f"customer-data-{number:02}" for number in range(24)]
    cluster.load("health", on=NODES, checks={"proxy": {"ttl": "1h"}}, hold="0s")
    settings = {"requires": ["proxy"], "quorum": "majority of 3", "settle": "1s"}
    programs.load("owner", {name: table(name, **settings) for name in names})
    report(cluster, "passing", *NODES)
    cluster.run(5)
    report(cluster, "critical", *NODES)
    cluster.run(10)
    assert sorted(each.partition("@")[0] for each in programs.running) == names
    assert agent(cluster, "n1").tags_room() >= TAGS_SPARED
    fill_tags(cluster, "n1")
    for number in range(12):
        cluster.set_service("n1", f"web{number}", port=80 + number)
    agent(cluster, "n1").registry.set_maintenance("", enable=True)
    cluster.run(5)
    seen = agent(cluster, "n2").member("n1")
    assert (seen.tags["health"], len(seen.services)) == ("maint", 12)
    assert sorted(each.partition("@")[0] for each in programs.running) == names
    assert programs.overlaps == []


def test_a_health_that_finds_no_room_is_a_problem_until_it_is_announced(serf_cluster):
    cluster, _ = checked(serf_cluster, **MAJORITY)
    n1 = agent(cluster, "n1")
    cluster.update_tags("n1", filler="x" * (n1.tags_room({"filler": "x" * 300}) + 300))
    with cluster.errors_allowed():
        report(cluster, "critical", "n1")
    assert [it.subject for it in n1.problems() if it.kind == "tags"] == ["health"]
    cluster.update_tags("n1", filler=None)
    cluster.run(1)
    assert n1.tags["health"] == "critical"
    assert not [it for it in n1.problems() if it.kind == "tags"]


@pytest.mark.parametrize(
    ("failing", "settings", "holder"),
    [
        ("+db@n1", {}, "n2"),
        ("+db@n1", {"give_up_after": "auto"}, "n2"),
        ("+db@n1", {"give_up_after": "0s"}, "n1"),
        ("+ip@n1", {}, "n1"),
        ("?db@n1", {}, "n1"),
        ("?db@n1", {"give_up_after": "1m"}, "n2"),
    ],
)
def test_by_default_only_the_leaders_failed_start_moves_a_group(
    serf_cluster, failing, settings, holder
):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    cluster.run(45)
    leader = table("db", check=["?", "db"], prefer=NODES, **settings)
    programs.failing.add(failing)
    with cluster.errors_allowed():
        programs.load("owner", {"db": leader, "ip": table("ip", follows="db")})
        cluster.run(55)
        assert tried(programs) == "n1"
        cluster.run(200)
    assert tried(programs).split()[-1] == holder
