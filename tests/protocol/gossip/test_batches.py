"""New members that are merged in batches have the same outcome as states merged one by one."""

import logging
from functools import partial
from random import Random

import pytest

from serfd.events import MemberEvent
from serfd.protocol.effects import Emit
from serfd.protocol.gossip import member_table, merges
from serfd.protocol.gossip.incarnations import LEAP_MAX, NEWCOMER_MAX
from serfd.protocol.gossip.member_table import META_SIZE_MAX, MemberTable
from serfd.protocol.gossip.peer import State
from serfd.protocol.gossip.rumours import Rumours
from serfd.protocol.serf.members import Members
from serfd.protocol.serf.membership import Membership
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import LeaveIntent, encode
from serfd.protocol.wire.swim_messages import NAME_SIZE_MAX, Dead, encode_push_pull
from tests.one_node import VSN, OneNode, address
from tests.protocol.gossip.messages import node_state

NUMBERS = range(1, 120)
"""The members that states list; the first is the node under test."""
ODDITIES = {
    "name": ["", "x" * NAME_SIZE_MAX, "x" * (NAME_SIZE_MAX + 1), "é" * 127, "é" * 128, "\udcff"],
    "addr": [b"", bytes(5), bytes((192, 168, 0, 1)), bytes(10) + b"\xff\xff\x0a\0\0\x09"],
    "port": [0, 1, 65535],
    "meta": [b"", b"role", b"r" * META_SIZE_MAX, b"r" * (META_SIZE_MAX + 1)],
    "incarnation": [0, 2, LEAP_MAX, LEAP_MAX + 1, NEWCOMER_MAX, NEWCOMER_MAX + 1],
    "state": [State.SUSPECT, State.DEAD, State.LEFT, 9],
    "vsn": [b"", VSN[:5], bytes((1, 5, 2, 2, 5, 4)), bytes((6, 9, 7, 2, 5, 5))],
}


def drawn_state(rng):
    """Return a peer's state in which some entries are odd, invalid or repeated."""
    states, odd_share = [], rng.choice([0, 0.1, 0.5])
    for number in rng.choices(NUMBERS, k=rng.choice([1, merges.STEP, merges.STEP + 1, 70])):
        state = node_state(f"n{number}")
        while rng.random() < odd_share:
            field = rng.choice(list(ODDITIES))
            state = state._replace(**{field: rng.choice(ODDITIES[field])})
        states.append(state)
    listed = PushPullState(1, {state.name: 0 for state in states}, [], 1, [], 1)
    return encode_push_pull(states, encode(listed), join=False)


def start_node(rng, patch):
    """Return a node with some limits that a few states reach, and with drawn settings."""
    if rng.random() < 0.3:
        limited = partial(MemberTable, members_max=rng.randrange(2, 60))
        patch.setattr("serfd.protocol.gossip.memberlist.MemberTable", limited)
    if rng.random() < 0.3:
        patch.setattr(member_table, "STATE_SIZE_MAX", rng.randrange(100, 4000))
    if rng.random() < 0.5:
        limit = rng.choice([{"members_max": rng.randrange(5, 60)}, {"names_size_max": 600}])
        patch.setattr("serfd.protocol.serf.serf_layer.Members", partial(Members, **limit))
    settings = {"remembered": []} if rng.random() < 0.3 else {}
    if rng.random() < 0.3:
        settings["cidrs_allowed"] = ("10.0.0.0/26",)
    if rng.random() < 0.7:
        settings |= {"coalesce_period": 0, "quiescent_period": 0}
    return OneNode(**settings)


def outcome(seed, patch, caplog):
    """Play joins, state exchanges and failures; return all that the node knows and has done."""
    rng, seen = Random(seed), []
    caplog.clear()
    one = start_node(rng, patch)
    table = one.node.memberlist.table
    for _ in range(4):
        if rng.random() < 0.5:
            one.node.join(one.now, [address("n2")], replay=False)
            one.reply(one.connects()[-1][0], drawn_state(rng))
        else:
            one.accept(drawn_state(rng))
        one.run_until(one.now + 0.1)
        seen.append([(it.name, it.told_by, it.changed_at) for it in table])
        seen.append([list(table.states()), table.size, table.present, table.version])
        for number in rng.sample(NUMBERS, 20):
            one.hear(Dead(1, f"n{number}", rng.choice(["n2", f"n{number}"])))
        one.hear_serf(LeaveIntent(5, f"n{rng.choice(NUMBERS[1:])}", prune=False))
        one.run_until(one.now + rng.choice([0.1, 3]))
        if rng.random() < 0.5:
            table.forget_gone(one.now + 1000)  # They leave tombstones.
            if rng.random() < 0.5:
                table.tombstones.clear()
        for effect in one.take_effects(object):
            if isinstance(effect, Emit) and isinstance(effect.event, MemberEvent):
                seen += [(effect.event.kind, member) for member in effect.event.members]
            else:
                seen.append(type(effect))
    metrics = one.node.layer._context.metrics
    return seen, one.sent, one.node.members(), metrics.counters, sorted(caplog.messages)


@pytest.mark.parametrize(
    "seeds", [range(2), pytest.param(range(2, 100), marks=pytest.mark.slow)], ids=str
)
def test_batches_give_the_same_table_rumours_and_events_as_single_states(seeds, caplog):
    caplog.set_level(logging.INFO, "serfd")
    for seed in seeds:
        with pytest.MonkeyPatch.context() as patch:
            in_batches = outcome(seed, patch, caplog)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Rumours, "admit", lambda *_, **__: 0)
            assert in_batches == outcome(seed, patch, caplog), f"seed {seed}"


def test_new_members_pass_the_layers_together_and_each_is_logged(monkeypatch, caplog):
    one, sizes, joined = OneNode("n2"), [], Membership.joined

    def counted(membership, peers, *, is_news):
        sizes.append(len(peers))
        joined(membership, peers, is_news=is_news)

    monkeypatch.setattr(Membership, "joined", counted)
    caplog.set_level(logging.INFO, "serfd")
    caplog.clear()
    states = [node_state(f"n{number}") for number in (3, 4, 2, *range(5, 60))]
    one.accept(encode_push_pull(states, b"", join=False))
    assert sizes == [2, 47, 8]  # n2 is known, and a step has 50 states
    assert caplog.messages == [f"EventMemberJoin: n{it} 10.0.0.{it}" for it in range(3, 60)]


def test_port_0_in_the_answer_to_a_first_join_stands_for_this_nodes_port():
    one = OneNode()
    one.node.join(one.now, [address("n2")], replay=False)
    answer = encode_push_pull([node_state("n2")._replace(port=0)], b"", join=True)
    one.reply(one.connects()[0][0], answer)
    assert [member.port for member in one.node.members()] == [7946, 7946]
