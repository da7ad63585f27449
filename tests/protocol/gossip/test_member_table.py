"""Which rumour wins, with a row for each rule (spec/gossip 5.3 to 5.6, 5.9, 6.1)."""

from itertools import permutations
from random import Random
from typing import Any

import pytest

from serfd.protocol.gossip.decisions import (
    Accused,
    Conflict,
    Crowded,
    Gone,
    Hearsay,
    Ignored,
    Refute,
    Revived,
    RumourRefused,
    Suspected,
)
from serfd.protocol.gossip.member_table import (
    MEMBERS_MAX,
    META_SIZE_MAX,
    STATE_SIZE_MAX,
    MemberTable,
)
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.wire.swim_messages import Alive, Dead, Suspect, encode_node_state

VSN = bytes((1, 5, 2, 2, 5, 5))
HERE, THERE = b"\x0a\0\0\1", b"\x0a\0\0\2"


def table(*, reclaim_time: float = 0.0, members_max: int = 100) -> MemberTable:
    local = Peer("me", HERE, 7946, b"\xff\x80", VSN)
    made = MemberTable(local, reclaim_time=reclaim_time, forget_after=30.0, members_max=members_max)
    made.start(0.0)
    return made


def alive(incarnation: int = 1, node: str = "n", addr: bytes = HERE, meta: bytes = b"m",
          vsn: bytes = VSN, port: int = 1) -> Alive:  # fmt: skip
    return Alive(incarnation, node, addr, port, meta, vsn)


def holding(state: State | None, incarnation: int = 5, *, reclaim_time: float = 0.0) -> MemberTable:
    """A table with `n` in this state; None: `n` is unknown."""
    made = table(reclaim_time=reclaim_time)
    if state is not None:
        made.alive(alive(incarnation), 1.0, Random(1))
        if state is State.SUSPECT:
            made.suspect(Suspect(incarnation, "n", "x"), 2.0)
        elif state is State.DEAD:
            made.dead(Dead(incarnation, "n", "x"), 2.0)
        elif state is State.LEFT:
            made.dead(Dead(incarnation, "n", "n"), 2.0)
    return made


def state_of(made: MemberTable) -> State | None:
    peer = made.get("n")
    return peer.state if peer else None


@pytest.mark.parametrize(
    ("held", "incarnation", "becomes", "decision"),
    [
        (None, 1, State.ALIVE, Revived),
        (None, 0, None, RumourRefused),  # incarnation 0 never takes effect
        (State.ALIVE, 4, State.ALIVE, Ignored),
        (State.ALIVE, 5, State.ALIVE, Ignored),
        (State.ALIVE, 6, State.ALIVE, Revived),
        (State.SUSPECT, 5, State.SUSPECT, Ignored),  # only a higher incarnation clears a suspicion
        (State.SUSPECT, 6, State.ALIVE, Revived),
        (State.DEAD, 5, State.DEAD, Ignored),
        (State.DEAD, 6, State.ALIVE, Revived),
        (State.LEFT, 5, State.LEFT, Ignored),
        (State.LEFT, 6, State.ALIVE, Revived),
    ],
)
def test_alive(held: State | None, incarnation: int, becomes: State | None, decision: type) -> None:
    made = holding(held)
    assert isinstance(made.alive(alive(incarnation), 9.0, Random(1)), decision)
    assert state_of(made) is becomes


@pytest.mark.parametrize(
    ("held", "incarnation", "becomes", "decision"),
    [
        (None, 9, None, Ignored),
        (State.ALIVE, 4, State.ALIVE, Ignored),
        (State.ALIVE, 5, State.SUSPECT, Suspected),
        (State.ALIVE, 6, State.SUSPECT, Suspected),
        (State.SUSPECT, 4, State.SUSPECT, Ignored),
        (State.SUSPECT, 5, State.SUSPECT, Accused),
        (State.SUSPECT, 6, State.SUSPECT, Accused),
        (State.DEAD, 6, State.DEAD, Ignored),  # the dead are not suspected
        (State.LEFT, 6, State.LEFT, Ignored),
    ],
)
def test_suspect(
    held: State | None, incarnation: int, becomes: State | None, decision: type
) -> None:
    made = holding(held)
    assert isinstance(made.suspect(Suspect(incarnation, "n", "y"), 9.0), decision)
    assert state_of(made) is becomes


@pytest.mark.parametrize(
    ("held", "incarnation", "accuser", "becomes", "decision"),
    [
        (None, 9, "y", None, Ignored),
        (State.ALIVE, 4, "y", State.ALIVE, Ignored),
        (State.ALIVE, 5, "y", State.DEAD, Gone),
        (State.ALIVE, 5, "n", State.LEFT, Gone),  # `n` itself says so
        (State.SUSPECT, 5, "y", State.DEAD, Gone),
        (State.SUSPECT, 4, "y", State.SUSPECT, Ignored),
        (State.DEAD, 6, "n", State.DEAD, Ignored),  # dead never becomes left
        (State.LEFT, 6, "y", State.LEFT, Ignored),  # nor the reverse
    ],
)
def test_dead(
    held: State | None, incarnation: int, accuser: str, becomes: State | None, decision: type
) -> None:
    made = holding(held)
    assert isinstance(made.dead(Dead(incarnation, "n", accuser), 9.0), decision)
    assert state_of(made) is becomes


@pytest.mark.parametrize(
    ("held", "reclaim_time", "now", "may_move"),
    [
        (State.ALIVE, 0.0, 9.0, True),
        (State.SUSPECT, 0.0, 9.0, True),
        (State.ALIVE, 30.0, 99.0, False),
        (State.LEFT, 1e9, 9.0, True),  # a member that left has released its name
        (State.DEAD, 0.0, 2.0, True),
        (State.DEAD, 30.0, 31.9, False),
        (State.DEAD, 30.0, 32.0, True),
    ],
)
def test_another_address_for_a_known_name_is_a_conflict_unless_the_old_one_is_silent(
    held: State, reclaim_time: float, now: float, may_move: bool
) -> None:
    made = holding(held, reclaim_time=reclaim_time)
    peer = made.get("n")
    assert peer is not None
    # A lower incarnation, because the new owner starts at 1.
    rumour = alive(1, addr=THERE)
    assert isinstance(made.alive(rumour, now, Random(1)), Conflict)
    assert peer.addr != THERE
    assert made.may_move(peer, now) is may_move
    found = made.alive(rumour, now, Random(1), moves=True)
    assert isinstance(found, Revived)
    assert found.joined is (held >= State.DEAD)
    assert (found.before is not None) is (held <= State.SUSPECT)
    assert peer.addr == THERE


def test_the_same_address_in_another_form_is_another_address() -> None:
    made = holding(State.ALIVE)
    mapped = b"\0" * 10 + b"\xff\xff" + HERE
    assert isinstance(made.alive(alive(9, addr=mapped), 9.0, Random(1)), Conflict)


@pytest.mark.parametrize(
    ("rumour", "decision"),
    [
        (Alive(1, "me", HERE, 7946, b"\xff\x80", VSN), Ignored),  # its own announcement
        (Alive(0, "me", HERE, 7946, b"old", VSN), Ignored),
        (Alive(1, "me", HERE, 7946, b"other", VSN), Refute),
        (Alive(2, "me", HERE, 7946, b"\xff\x80", VSN), Refute),
        (Alive(9, "me", THERE, 7946, b"\xff\x80", VSN), Conflict),
    ],
)
def test_alive_about_this_node(rumour: Alive, decision: type) -> None:
    assert isinstance(table().alive(rumour, 9.0, Random(1)), decision)


def test_every_accusation_of_this_node_is_refuted_with_a_higher_incarnation() -> None:
    made = table()
    assert made.suspect(Suspect(1, "me", "x"), 9.0) == Refute(1)
    assert made.refute(1).incarnation == 2
    assert made.dead(Dead(7, "me", "me"), 9.0) == Refute(7)  # whatever the accuser
    assert made.refute(7).incarnation == 8
    assert isinstance(made.suspect(Suspect(3, "me", "x"), 9.0), Ignored)


def test_a_leaving_node_neither_refutes_nor_believes_that_it_is_alive() -> None:
    made = table()
    made.leaving = True
    assert isinstance(made.dead(Dead(1, "me", "me"), 9.0), Gone)
    assert isinstance(made.alive(Alive(9, "me", HERE, 7946, b"", VSN), 9.0, Random(1)), Ignored)


def test_new_metadata_of_a_present_member_is_an_update() -> None:
    made = holding(State.ALIVE)
    decision = made.alive(alive(6, meta=b"new"), 9.0, Random(1))
    assert isinstance(decision, Revived)
    assert not decision.joined
    assert decision.before is not None
    assert (decision.before.meta, decision.peer.meta) == (b"m", b"new")
    made = holding(State.DEAD)
    decision = made.alive(alive(6, meta=b"new"), 9.0, Random(1))
    assert isinstance(decision, Revived)
    assert (decision.joined, decision.before) == (True, None)


def test_rumours_of_one_incarnation_have_the_same_result_in_any_order() -> None:
    rumours: list[Alive | Suspect | Dead] = [
        alive(5),
        Suspect(5, "n", "x"),
        Dead(5, "n", "x"),
        alive(5, meta=b"m"),
    ]
    ends = set()
    for order in permutations(rumours):
        made = table()
        made.alive(alive(4), 0.0, Random(1))
        for rumour in order:
            match rumour:
                case Alive():
                    made.alive(rumour, 1.0, Random(1))
                case Suspect():
                    made.suspect(rumour, 1.0)
                case Dead():
                    made.dead(rumour, 1.0)
        ends.add(state_of(made))
    assert ends == {State.DEAD}


@pytest.mark.parametrize(
    ("rumour", "why"),
    [
        (alive(addr=b"\1\2\3"), "its address has 3 bytes"),
        (alive(addr=b""), "its address has 0 bytes"),
        (alive(vsn=b""), "it has 0 version numbers"),
        (alive(vsn=VSN + b"\0"), "it has 7 version numbers"),
        (alive(vsn=bytes((1, 5, 9, 2, 5, 5))), "protocol version (9)"),
        (alive(vsn=bytes((3, 5, 3, 2, 5, 5))), "protocol version (3)"),  # does not speak our 2
        (alive(vsn=bytes((0, 5, 2, 2, 5, 5))), "protocol version (2)"),
        (alive(vsn=bytes((1, 5, 2, 2, 9, 9))), "delegate protocol version (9)"),
        (alive(meta=bytes(META_SIZE_MAX + 1)), "its tags have 513 bytes, at most 512"),
    ],
)
def test_an_invalid_or_incompatible_member_is_refused(rumour: Alive, why: str) -> None:
    made = table()
    decision = made.alive(rumour, 0.0, Random(1))
    assert isinstance(decision, RumourRefused)
    assert why in decision.why
    assert [state.name for state in made.states()] == ["me"]


@pytest.mark.parametrize("misfit", [{"vsn": b""}, {"meta": bytes(META_SIZE_MAX + 1)}], ids=list)
def test_a_known_member_does_not_become_invalid_or_incompatible(
    misfit: dict[str, Any],
) -> None:
    made = holding(State.ALIVE)
    assert isinstance(made.alive(alive(6, **misfit), 9.0, Random(1)), RumourRefused)
    peer = made.get("n")
    assert peer is not None
    assert (peer.versions, peer.meta, peer.incarnation) == (VSN, b"m", 5)


def test_an_invalid_member_cannot_claim_a_name() -> None:
    claim = alive(6, addr=b"\1\2\3\5", meta=bytes(META_SIZE_MAX + 1))
    assert isinstance(holding(State.ALIVE).alive(claim, 9.0, Random(1)), RumourRefused)


def test_the_longest_metadata_is_accepted() -> None:
    assert isinstance(table().alive(alive(meta=bytes(META_SIZE_MAX)), 0.0, Random(1)), Revived)


def test_the_number_of_members_is_limited() -> None:
    made = table(members_max=3)
    decisions = [made.alive(alive(node=f"n{i}"), 0.0, Random(1)) for i in range(3)]
    assert [type(decision) for decision in decisions] == [Revived, Revived, Crowded]
    # Only members that have never answered give way.
    for peer in made:
        peer.is_known = peer.name != "n1"
    decision = made.alive(alive(node="n2"), 0.0, Random(1))
    assert isinstance(decision, Crowded)
    assert decision.peer.name == "n1"
    decision.peer.is_known = True
    assert isinstance(made.alive(alive(node="n2"), 0.0, Random(1)), RumourRefused)


def state_size(made: MemberTable) -> int:
    """Bytes that the entries take in a state exchange."""
    return sum(len(encode_node_state(entry)) for entry in made.states())


@pytest.mark.slow
def test_all_entries_together_have_at_most_as_many_bytes_as_a_peer_accepts() -> None:
    made = table(members_max=MEMBERS_MAX)
    full = bytes(META_SIZE_MAX)
    decisions = {
        type(made.alive(alive(node=f"{n:0255}", meta=full), 0.0, Random(1))) for n in range(10_000)
    }
    assert decisions == {Revived, Crowded}
    assert STATE_SIZE_MAX - 2000 < state_size(made) <= STATE_SIZE_MAX
    # They do not grow above it later either, and forgotten members make room.
    count = len(made)
    while isinstance(made.alive(alive(node=f"{len(made)}", meta=b""), 0.0, Random(1)), Revived):
        assert len(made) < count + 20
    assert isinstance(
        made.alive(alive(2, node=f"{len(made) - 1}", meta=full), 0.0, Random(1)), RumourRefused
    )
    for peer in list(made):
        made.dead(Dead(peer.incarnation, peer.name, "x"), 0.0)
    made.next_probed(100.0, Random(1))
    while len(made) > 1:
        made.next_probed(100.0, Random(1))
    assert made.size == 0


@pytest.mark.parametrize("accuser", ["n2", "n3"], ids=["left", "died"])
def test_a_member_that_was_gone_for_long_may_come_back_at_any_incarnation(accuser: str) -> None:
    made = table()
    made.alive(alive(5, node="n2"), 0.0, Random(1))
    made.dead(Dead(5, "n2", accuser), 0.0)
    # Otherwise members that have forgotten it would believe its new life, and this node the old.
    assert isinstance(made.alive(alive(1, node="n2"), 29.0, Random(1)), Ignored)
    assert made.alive(alive(6, node="n2"), 31.0, Random(1)) == Hearsay()
    assert isinstance(made.alive(alive(1, node="n2"), 31.0, Random(1), is_first_hand=True), Revived)


def test_each_round_probes_every_present_member_once_and_never_this_node() -> None:
    made = table()
    rng = Random(3)
    for i in range(9):
        made.alive(alive(node=f"n{i}"), 0.0, rng)
    made.dead(Dead(1, "n3", "x"), 0.0)
    for _ in range(3):
        seen: list[str] = []
        while len(seen) < 8:
            peer = made.next_probed(0.0, rng)
            if peer is not None:
                seen.append(peer.name)
        assert sorted(seen) == [f"n{i}" for i in range(9) if i != 3]


def test_a_node_without_other_members_probes_none() -> None:
    assert table().next_probed(0.0, Random(1)) is None


@pytest.mark.parametrize("state", [State.DEAD, State.LEFT])
def test_a_member_that_is_gone_for_long_is_forgotten_at_the_end_of_a_round(state: State) -> None:
    made = holding(state)  # since second 2
    for now, known in ((31.9, True), (32.1, False)):
        for _ in range(4):
            made.next_probed(now, Random(1))
        assert (made.get("n") is not None) == known
    assert len(made) == 1


def test_gossip_goes_to_present_and_recently_dead_members_but_not_to_those_that_left() -> None:
    made = table()
    rng = Random(1)
    for name in ("alive", "suspect", "dead", "long-dead", "left"):
        made.alive(alive(node=name), 0.0, rng)
    made.suspect(Suspect(1, "suspect", "x"), 1.0)
    made.dead(Dead(1, "long-dead", "x"), 1.0)
    made.dead(Dead(1, "dead", "x"), 50.0)
    made.dead(Dead(1, "left", "left"), 50.0)
    chosen = made.next_to_gossip(10, died_after=30.0)
    assert {peer.name for peer in chosen} == {"alive", "suspect", "dead"}
    assert {peer.name for peer in made.choose_alive(10, rng)} == {"alive"}


@pytest.mark.parametrize("size", [3, 5, 40])
def test_chosen_members_are_different_and_as_many_as_possible(size: int) -> None:
    made = table()
    rng = Random(1)
    for i in range(size):
        made.alive(alive(node=f"n{i}"), 0.0, rng)
    names = [peer.name for peer in made.choose_alive(3, rng, but=made.get("n0"))]
    assert len(set(names)) == len(names) == min(3, size - 1)
    assert "n0" not in names
    assert "me" not in names


def table_of_suspects(size: int, survivors: int) -> MemberTable:
    """Return a table in which only the members from n0 up to this number are alive."""
    made = table(members_max=size + 2)
    rng = Random(1)
    for number in range(size):
        made.alive(alive(node=f"n{number}"), 0.0, rng)
    for number in range(survivors, size):
        made.suspect(Suspect(1, f"n{number}", "x"), 1.0)
    return made


@pytest.mark.parametrize("survivors", [0, 2])
def test_a_mass_failure_costs_no_scan_of_the_table_for_each_member(survivors: int) -> None:
    class CountedOrder(list):
        reads = 0

        def __getitem__(self, index):
            self.reads += 1
            return super().__getitem__(index)

        def __iter__(self):
            self.reads += len(self)
            return super().__iter__()

    size = 1000
    made = table_of_suspects(size, survivors)
    made._order = order = CountedOrder(made._order)
    rng = Random(1)
    for number in range(survivors, size):
        made.dead(Dead(1, f"n{number}", "x"), 2.0)
        assert len(made.choose_alive(3, rng)) == survivors
    assert order.reads < 2 * size


def test_the_last_living_members_are_chosen_as_they_come_and_go() -> None:
    made = table_of_suspects(1000, survivors=2)
    rng = Random(1)

    def chosen(**options) -> set[str]:
        return {peer.name for peer in made.choose_alive(5, rng, **options)}

    assert chosen() == {"n0", "n1"}
    made.suspect(Suspect(1, "n0", "x"), 2.0)
    assert chosen() == {"n1"}
    made.alive(alive(node="n7", incarnation=2), 3.0, rng)
    assert chosen() == {"n1", "n7"}
    made.alive(alive(node="new"), 3.0, rng)
    made.remove(made.get("n1"), 3.0)
    assert chosen() == {"n7", "new"}
    assert chosen(but=made.get("new")) == {"n7"}


@pytest.mark.parametrize("size", [1, 2, 9, 10])
def test_gossip_goes_to_each_member_in_turn(size: int) -> None:
    made = table()
    rng = Random(1)
    for i in range(size):
        made.alive(alive(node=f"n{i}"), 0.0, rng)
    sent = [peer.name for _ in range(4 * size) for peer in made.next_to_gossip(3, died_after=0.0)]
    if size <= 3:
        assert len(sent) == 4 * size * size
    # Any `size` successive copies of a message reach all members.
    for start in range(len(sent) - size):
        assert len(set(sent[start : start + size])) == size
    assert "me" not in sent


def test_the_number_of_present_members_is_right_after_every_change() -> None:
    made = table()
    assert (made.present, made.anyone_else) == (1, False)
    made.alive(alive(), 0.0, Random(1))
    assert (made.present, made.anyone_else) == (2, True)
    made.suspect(Suspect(1, "n", "x"), 0.0)
    assert made.present == 2
    made.dead(Dead(1, "n", "x"), 0.0)
    assert (made.present, made.anyone_else) == (1, False)
