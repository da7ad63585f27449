"""The rules for "may this member act?", side by side in each situation that a member can be in."""

import pytest

from serfd.agent.outages.rules import MEETING_TIME
from serfd.hooks import Trust
from serfd.hooks._bundled import Situation, may_act, situation_of
from tests.plugins.agents import Idle, agent_in

SITUATIONS = {
    "trusted": Situation(Trust.TRUSTED),
    "woken": Situation(Trust.TRUSTED, is_catching_up=True),
    "joining": Situation(Trust.JOINING),
    "restarted-survivor": Situation(Trust.JOINING, is_restarted_survivor=True),
    "fetching": Situation(Trust.FETCHING),
    "cut-off": Situation(Trust.ISOLATED),
    "survivor": Situation(Trust.ISOLATED, is_survivor=True),
    "recovering": Situation(Trust.RECOVERING),
    "left": Situation(Trust.LEFT),
}
RULES = {
    "waits": lambda it: may_act.is_completing(it.trust),
    "gives up waiting": lambda it: may_act.is_on_its_own(it.trust),
    "doubts failures": lambda it: may_act.may_be_cut_off(it.trust),
    "distrust is usual": lambda it: may_act.is_usual_distrust(it.trust),
    "writes": lambda it: may_act.may_write_list(it.trust, allow_empty=False),
    "writes, allow_empty": lambda it: may_act.may_write_list(it.trust, allow_empty=True),
    "takes turns": may_act.may_take_turns,
    "refuses turns": may_act.why_no_turns,
    "runs once": lambda it: may_act.may_run_once(it, has_unseen=False, acts_alone=False),
    "runs once, unseen": lambda it: may_act.may_run_once(it, has_unseen=True, acts_alone=False),
    "leases, quorum 1": lambda it: may_act.may_take_lease(it.trust, quorum=1, acts_alone=False),
    "leases, quorum 2": lambda it: may_act.may_take_lease(it.trust, quorum=2, acts_alone=False),
    "lists outages": lambda it: not may_act.doubt_about_outages(it),
    "reports at 59 s": lambda it: may_act.may_report(it, uptime=59),
    "reports at 60 s": lambda it: may_act.may_report(it, uptime=60),
    "is stale": may_act.is_stale,
}
TABLE = """
                    | trusted woken joining restarted-survivor fetching cut-off survivor recovering left
waits               |    .      .      x            x             x        .       .         x       .
gives up waiting    |    .      .      .            .             .        x       x         .       x
doubts failures     |    .      .      .            .             .        x       x         x       .
distrust is usual   |    .      .      x            x             x        .       .         .       x
writes              |    x      x      .            .             .        .       .         .       .
writes, allow_empty |    x      x      .            .             .        x       x         x       x
takes turns         |    x      x      .            .             .        .       x         .       .
refuses turns       |    .      .      x            x             x        x       .         x       x
runs once           |    x      x      .            .             .        .       x         .       .
runs once, unseen   |    x      x      .            .             .        .       .         .       .
leases, quorum 1    |    x      x      .            .             .        x       x         .       .
leases, quorum 2    |    x      x      .            .             x        x       x         x       .
lists outages       |    x      .      .            x             .        .       x         .       .
reports at 59 s     |    x      .      .            .             .        x       x         .       .
reports at 60 s     |    x      .      x            x             .        x       x         .       .
is stale            |    .      x      .            .             .        .       .         .       .
"""  # noqa: E501
ROWS = {
    name.strip(): cells.split()
    for name, cells in (line.split("|") for line in TABLE.strip("\n").splitlines())
}


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_decides_as_the_table_says(rule):
    found = {name: "x" if RULES[rule](it) else "." for name, it in SITUATIONS.items()}
    assert found == dict(zip(ROWS[""], ROWS[rule], strict=True))


def test_the_table_has_every_state_of_trust():
    assert {each.trust for each in SITUATIONS.values()} == set(Trust)


def test_alone_after_lets_a_member_that_has_met_nobody_run_jobs_and_hold_resources():
    assert may_act.may_run_once(SITUATIONS["joining"], has_unseen=True, acts_alone=True)
    assert may_act.may_take_lease(Trust.JOINING, quorum=1, acts_alone=True)


def test_a_member_that_loses_one_peer_is_a_survivor_and_one_that_loses_two_is_cut_off(serf_cluster):
    for size, expected in (2, "survivor"), (3, "cut-off"):
        cluster = serf_cluster(size)
        agent = agent_in(cluster)
        assert situation_of(agent) == SITUATIONS["trusted"]
        with cluster.partition("n1"):
            assert situation_of(agent) == SITUATIONS[expected]


def test_a_survivor_that_restarts_is_joining_until_it_has_waited_for_its_peer(serf_cluster):
    cluster = serf_cluster(2, retry_join=["192.0.2.1"])
    cluster.load(Idle)
    cluster.fail("n2")
    cluster.stop("n1")
    cluster._hosts.node("n1").start(cluster.simulation.restart("n1", rejoin=False))
    cluster.run(1)
    assert situation_of(cluster.plugin("idle").agent) == SITUATIONS["joining"]
    cluster.run(MEETING_TIME)
    assert situation_of(cluster.plugin("idle").agent) == SITUATIONS["restarted-survivor"]


def test_a_member_that_wakes_from_a_pause_knows_it_until_it_has_caught_up(serf_cluster):
    cluster, seen = serf_cluster(3), []
    agent = agent_in(cluster)
    cluster.simulation.pause("n1", 20)
    with cluster.simulation.partition({"n1"}):
        cluster.run(19)
    agent.every(0.05, lambda: seen.append(situation_of(agent)))
    with cluster.simulation.slow("n1", 0.1):
        cluster.run(10)
    assert (seen[0], seen[-1]) == (SITUATIONS["woken"], SITUATIONS["trusted"])
