"""How far incarnations may jump, so that a member can always answer."""

from typing import Any

import pytest

from serfd.protocol.effects import Connect
from serfd.protocol.gossip.incarnations import (
    ANSWER_BURST,
    ANSWER_RATE,
    HIGHEST,
    LEAP_MAX,
    NEWCOMER_MAX,
    STEP_BURST,
    STEP_MAX,
    STEP_RATE,
    IncarnationLimits,
    after,
)
from serfd.protocol.gossip.peer import State
from serfd.protocol.gossip.state_requests import EXCHANGE_DELAY
from serfd.protocol.wire.serf_messages import READS_NOTHING
from serfd.protocol.wire.swim_messages import (
    Alive,
    Dead,
    NodeState,
    Suspect,
    encode_push_pull,
)
from tests.one_node import OneNode


@pytest.mark.parametrize(
    ("held", "incarnation", "is_believed"),
    [
        (1, 2, True),
        (1, LEAP_MAX, True),
        (1, LEAP_MAX + 1, False),
        (1, HIGHEST, False),
        (LEAP_MAX, LEAP_MAX + STEP_MAX, True),
        (LEAP_MAX, LEAP_MAX + STEP_MAX + 1, False),
        # A known incarnation is not a jump; none may advance to where no answer is possible.
        (HIGHEST, HIGHEST, True),
        (HIGHEST - 2, HIGHEST - 1, True),
        (HIGHEST - 2, HIGHEST, False),
        # Nodes that join later must believe a member whose incarnation others have advanced.
        (None, 1, True),
        (None, LEAP_MAX + 1000, True),
        (None, NEWCOMER_MAX + 1, False),
    ],
)
def test_an_incarnation_may_jump_up_to_a_limit_and_above_it_in_steps(
    held: int | None, incarnation: int, is_believed: bool
) -> None:
    assert (IncarnationLimits().alive("n3", incarnation, held, 0.0) is None) is is_believed


@pytest.mark.parametrize(
    ("held", "incarnation", "is_believed"),
    [
        (1, LEAP_MAX, True),
        (1, LEAP_MAX + 1, False),
        (LEAP_MAX + 5, LEAP_MAX + 5, True),
        (LEAP_MAX + 5, LEAP_MAX + 6, False),
    ],
)
def test_above_the_limit_only_a_known_incarnation_can_be_accused(
    held: int, incarnation: int, is_believed: bool
) -> None:
    assert (IncarnationLimits().accusation(incarnation, held) is None) is is_believed


@pytest.mark.parametrize(
    ("own", "incarnation", "is_answered"),
    [
        (1, LEAP_MAX - 1, True),
        # The answer would be beyond what others believe.
        (1, LEAP_MAX, False),
        (LEAP_MAX, LEAP_MAX, True),
        (LEAP_MAX, LEAP_MAX + 1, False),
    ],
)
def test_a_node_answers_only_rumours_whose_answer_others_believe(
    own: int, incarnation: int, is_answered: bool
) -> None:
    assert (IncarnationLimits().about_self(incarnation, own, 0.0) is None) is is_answered


def test_above_the_limit_each_member_has_few_steps_a_second() -> None:
    reach = IncarnationLimits()
    held = LEAP_MAX
    while reach.alive("n3", held + STEP_MAX, held, 0.0) is None:
        held += STEP_MAX
    assert held == LEAP_MAX + int(STEP_BURST) * STEP_MAX
    assert reach.alive("n4", held + 1, held, 0.0) is None
    assert reach.alive("n3", held + 1, held, 1 / STEP_RATE) is None
    assert reach.alive("n3", 5, 4, 1 / STEP_RATE) is None


def test_others_believe_more_steps_than_a_node_takes() -> None:
    reach = IncarnationLimits()
    answers = 0
    while reach.about_self(LEAP_MAX, LEAP_MAX, 0.0) is None:
        answers += 1
    assert (answers < STEP_BURST, ANSWER_RATE < STEP_RATE) == (True, True)


def test_the_highest_incarnation_is_its_own_successor() -> None:
    assert (after(1), after(HIGHEST - 1), after(HIGHEST)) == (2, HIGHEST, HIGHEST)


ABSURD = [LEAP_MAX + 1, HIGHEST - 1, HIGHEST]


def has_gossip_about(one: OneNode, name: str) -> bool:
    """Whether the node gossips about this member within the next seconds."""
    one.sent.clear()
    one.run_until(one.now + 3.0, answering=["n2", "n3", "n4"])
    return any(isinstance(m, Alive | Suspect | Dead) and m.node == name for _, m in one.sent)


def member(one: OneNode, name: str) -> tuple[State, int]:
    peer = one.node.memberlist.table.get(name)
    assert peer is not None
    return peer.state, peer.incarnation


@pytest.mark.parametrize("incarnation", ABSURD)
@pytest.mark.parametrize("by_stream", [False, True])
def test_a_rumour_with_an_absurd_incarnation_is_neither_believed_nor_passed_on(
    incarnation: int, by_stream: bool
) -> None:
    one = OneNode("n2", "n3", "n4")
    one.run_until(20.0, answering=["n2", "n3", "n4"])
    rumour = one.alive("n3", incarnation, meta=b"\xff\x81\xa4role\xa4evil")
    if by_stream:
        states = [
            NodeState("n3", rumour.addr, 7946, rumour.meta, incarnation, kind, rumour.vsn)
            for kind in State
        ]
        one.accept(encode_push_pull(states, b"", join=False), source="n4")
    else:
        for message in (Suspect(incarnation, "n3", "n4"), Dead(incarnation, "n3", "n4"),
                        Dead(incarnation, "n3", "n3"), rumour):  # fmt: skip
            one.hear(message, source="n4")
    assert member(one, "n3") == (State.ALIVE, 1)
    assert not has_gossip_about(one, "n3")
    assert one.node.memberlist.symptoms.dropped == 4


@pytest.mark.parametrize("incarnation", ABSURD)
def test_no_rumour_takes_this_nodes_incarnation_beyond_an_answer(
    incarnation: int,
) -> None:
    one = OneNode("n2", "n3", "n4")
    one.run_until(20.0, answering=["n2", "n3", "n4"])
    for _ in range(3):
        one.hear(Suspect(incarnation, "n1", "n2"), Dead(incarnation, "n1", "n2"))
        one.hear(one.alive("n1", incarnation))
    assert member(one, "n1") == (State.ALIVE, 1)
    # A credible rumour is still answered, and the answer is gossiped.
    one.hear(Suspect(1, "n1", "n2"))
    assert member(one, "n1") == (State.ALIVE, 2)
    assert has_gossip_about(one, "n1")


def entry(name: str, incarnation: int, state: State = State.ALIVE, **fields: Any) -> NodeState:
    """An entry of a peer's state."""
    a = OneNode.alive(name, incarnation, **fields)
    return NodeState(a.node, a.addr, a.port, a.meta, incarnation, state, a.vsn)


def asked(one: OneNode, *answer: NodeState) -> list[str]:
    """Return the members that the node has asked for their state; each gives this answer."""
    streams = one.connects()
    for stream, _ in streams:
        one.reply(stream, encode_push_pull(list(answer), b"", join=False))
    return [name for _, name in streams]


def test_an_accusation_that_only_this_node_has_heard_does_not_move_it() -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    one.hear(Suspect(LEAP_MAX, "n1", "n2"), source="n3")
    assert asked(one, entry("n1", 1, meta=b"\xff\x80" + READS_NOTHING)) == ["n3"]
    assert member(one, "n1") == (State.ALIVE, 1)


@pytest.mark.parametrize("belief", State)
def test_an_accusation_that_a_member_believes_is_answered(belief: State) -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    one.hear(Suspect(LEAP_MAX, "n1", "n2"), source="n3")
    assert asked(one, entry("n1", LEAP_MAX, belief)) == ["n3"]
    assert member(one, "n1") == (State.ALIVE, LEAP_MAX + 1)


def test_no_member_can_move_a_node_to_where_new_members_do_not_believe_it() -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    for incarnation in (NEWCOMER_MAX, HIGHEST):
        one.hear(Suspect(incarnation, "n1", "n2"), source="n3")
        asked(one, entry("n1", incarnation, State.SUSPECT))
    assert member(one, "n1") == (State.ALIVE, 1)


def test_an_accusation_by_a_stranger_leads_to_a_question_to_some_member() -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    one.hear(Suspect(LEAP_MAX, "n1", "n2"), source="n99")
    assert asked(one) == []
    one.run_until(EXCHANGE_DELAY, answering=["n2", "n3"])
    assert asked(one)[0] in {"n2", "n3"}


@pytest.mark.parametrize("held", [1, LEAP_MAX + 1000])
def test_a_member_is_believed_when_it_is_asked_itself(held: int) -> None:
    one = OneNode("n2")
    one.hear(one.alive("n3", held))
    one.take_effects(Connect)
    one.hear(one.alive("n3", HIGHEST - 9), source="n2")
    answer = entry("n3", LEAP_MAX + 5, meta=b"\xff\x81\xa4role\xa3new")
    assert asked(one, answer) == ["n3"]
    assert member(one, "n3") == (State.ALIVE, LEAP_MAX + 5)
    assert one.node.members()[-1].tags == {"role": "new"}


def test_a_member_is_not_believed_about_another_one() -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    one.hear(one.alive("n3", LEAP_MAX + 1), source="n2")
    assert asked(one, entry("n2", LEAP_MAX + 5)) == ["n3"]
    assert member(one, "n2") == (State.ALIVE, 1)


def test_rumours_with_high_incarnations_lead_to_few_questions() -> None:
    one = OneNode("n2", "n3")
    one.take_effects(Connect)
    for _ in range(1000):
        one.hear(one.alive("n3", HIGHEST - 1), Suspect(HIGHEST - 1, "n1", "n2"))
    assert sorted(asked(one)) == ["n2", "n3"]


def test_constant_rumours_use_up_almost_nothing_of_the_range() -> None:
    one = OneNode("n2", "n3")
    one.hear(Suspect(LEAP_MAX - 1, "n1", "n2"))
    assert member(one, "n1") == (State.ALIVE, LEAP_MAX)
    for _ in range(1000):
        one.hear(Suspect(member(one, "n1")[1], "n1", "n2"))
    assert member(one, "n1")[1] == LEAP_MAX + ANSWER_BURST
