"""Two Serf agents and two serfd agents form one cluster and all see the same members."""

import signal

import pytest

from tests.end_to_end.processes import all_see, all_see_exactly, all_see_tags, free_port, until

pytestmark = pytest.mark.interop

FOUR = {"s1": "serf", "d1": "serfd", "s2": "serf", "d2": "serfd"}
OTHER = {"serf": "serfd", "serfd": "serf"}
BOTH_KINDS = pytest.mark.parametrize("kind", ["serf", "serfd"])


@BOTH_KINDS
@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]"])
def test_an_agent_joins_one_of_the_other_kind(agents, kind, host):
    joins = agents.start(kind, "joins", "-tag=role=web", host=host)
    joined = agents.start(OTHER[kind], "joined", "-tag=role=db", host=host)
    joins.join(joined)
    all_see_exactly([joins, joined], {"joins": "alive", "joined": "alive"})
    assert joins.members() == joined.members()
    assert joined.members()["joins"].address == joins.bind
    assert joins.members()["joined"].tags == {"role": "db"}


@BOTH_KINDS
def test_an_agent_is_reached_at_the_address_that_it_advertises(agents, kind):
    # It listens on all addresses and advertises one that no other agent uses.
    port = free_port("0.0.0.0")
    everywhere = agents.prepare(kind, "everywhere", f"-advertise=127.0.0.3:{port}")
    everywhere.launch(f"0.0.0.0:{port}", f"127.0.0.1:{free_port()}")
    everywhere.wait_until_ready()
    other = agents.start(OTHER[kind], "other")
    assert other.join(everywhere) == 1
    both = {"everywhere": "alive", "other": "alive"}
    all_see_exactly([everywhere, other], both)
    assert other.members()["everywhere"].address == f"127.0.0.3:{port}"
    # Joins work at that address too: a third agent joins there and learns of all members.
    third = agents.start("serfd", "third")
    with third.client() as client:
        assert client.join([f"127.0.0.3:{port}"]) == 1
    all_see_exactly([everywhere, other, third], {**both, "third": "alive"})


def test_all_four_agents_see_the_same_members_and_tags(agents):
    tags = {
        "s1": ["-tag=role=web", "-tag=dc=east"],
        "d1": ["-tag=role=web", "-tag=über=größe"],
        "s2": [],
        "d2": ["-tag=empty=", "-tag=a=b=c"],
    }
    four = agents.cluster(FOUR, options_of=tags)
    views = {name: agent.members() for name, agent in four.items()}
    assert views["s1"] == views["d1"] == views["s2"] == views["d2"]
    assert {name: seen.tags for name, seen in views["s1"].items()} == {
        "s1": {"role": "web", "dc": "east"},
        "d1": {"role": "web", "über": "größe"},
        "s2": {},
        "d2": {"empty": "", "a": "b=c"},
    }


def test_a_change_of_tags_on_either_kind_is_seen_by_all(agents):
    four = agents.cluster(FOUR, "-tag=dc=east", "-tag=role=web")
    for name in ("s2", "d2"):
        with four[name].client() as client:
            client.tags({"role": f"changed on {name}"}, delete=["dc"])
    for name in ("s2", "d2"):
        all_see_tags(four.values(), name, {"role": f"changed on {name}"})
    for agent in four.values():
        assert agent.tags_of("s1") == {"dc": "east", "role": "web"}


@pytest.mark.parametrize("how", ["by RPC", "by SIGINT"])
def test_all_see_an_agent_of_either_kind_that_leaves_as_left(agents, how):
    four = agents.cluster(FOUR)
    for name in ("s2", "d2"):
        if how == "by RPC":
            with four[name].client() as client:
                client.leave()
        else:
            four[name].signal(signal.SIGINT)
        all_see([four["s1"], four["d1"]], **{name: "left"})
    assert four["d2"].exit_code() == 0
    all_see_exactly(
        [four["s1"], four["d1"]], {"s1": "alive", "d1": "alive", "s2": "left", "d2": "left"}
    )


@BOTH_KINDS
def test_an_agent_forces_a_failed_member_of_the_other_kind_to_leave_and_prunes_it(agents, kind):
    four = agents.cluster(FOUR)
    forcing, *_ = (agent for agent in four.values() if agent.kind == kind)
    *_, killed = (agent for agent in four.values() if agent.kind != kind)
    others = [agent for agent in four.values() if agent is not killed]
    killed.kill()
    all_see(others, **{killed.name: "failed"})
    with forcing.client() as client:
        client.force_leave(killed.name)
        all_see(others, **{killed.name: "left"})

        # Serf misses a prune that arrives just after it has learned of the leave in a push/pull,
        # since the leave then counts as later; a user would repeat the command.
        def is_pruned() -> bool:
            client.force_leave(killed.name, prune=True)
            return all(killed.name not in agent.statuses() for agent in others)

        until(f"{killed.name} is pruned by all", is_pruned)
    all_see_exactly(others, {agent.name: "alive" for agent in others})
