"""Names that are claimed from another address."""

import pytest

from serfd.protocol.gossip.conflicts import CLAIM_BACKOFF, CONFLICTS_MAX, NAMESAKE_PINGS
from serfd.protocol.wire.swim_messages import (
    Ack,
    Alive,
    Dead,
    IndirectPing,
    Message,
    Ping,
    Suspect,
)
from tests.one_node import OneNode

THERE = bytes((10, 0, 0, 99))


def place(one: OneNode, name: str) -> bytes:
    peer = one.node.memberlist.table.get(name)
    assert peer is not None
    return peer.addr


def test_the_name_of_a_silent_holder_moves_to_its_claimant_and_no_member_has_failed() -> None:
    one = OneNode("n2", "n3")
    one.events()
    one.hear(OneNode.alive("n2", addr=THERE))
    assert [to for to, ping in one.take(Ping) if ping.node == "n2"] == ["n2", "n99"]  # immediately
    one.run_until(1.1, answering=["n3", "n99"])
    assert place(one, "n2") == THERE
    assert one.events() == [("member-update", ["n2"])]
    assert one.statuses()["n2"] == "alive"


def test_a_holder_that_has_answered_before_has_as_much_time_as_a_suspect() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3", "n99"])
    one.hear(OneNode.alive("n2", addr=THERE))
    one.run_until(8.9, answering=["n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    one.run_until(9.1, answering=["n3", "n99"])
    assert place(one, "n2") == THERE


@pytest.mark.parametrize("notice", [None, Dead(1, "n2", "n9"), Dead(1, "n2", "n2")])
@pytest.mark.parametrize("first", [True, False], ids=["notice-first", "claim-first"])
def test_a_holder_that_answers_keeps_its_name_whatever_the_rumours(
    notice: Dead | None, first: bool
) -> None:
    one = OneNode("n2", "n3")
    claim = OneNode.alive("n2", 9, addr=THERE, meta=b"\xff\x81\xa1x\xa1y")
    heard: list[Message] = [claim]
    if notice is not None:
        heard = [notice, claim] if first else [claim, notice]
    for message in heard:
        one.hear(message)
    one.run_until(30.0, answering=["n2", "n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    member = one.node.member("n2")
    assert member is not None
    assert member.tags == {}


def test_other_members_are_asked_once_to_ping_the_holder_and_only_if_it_stays_silent() -> None:
    one = OneNode("n2", "n3", "n4", "n5")
    others = ["n3", "n4", "n5"]
    one.run_until(5.0, answering=["n2", *others])
    one.sent.clear()
    claim = OneNode.alive("n2", addr=THERE)
    one.hear(claim)
    ((_, ping),) = [(to, ping) for to, ping in one.take(Ping) if to == "n2"]

    def asked(until: float) -> list[str]:
        one.run_until(until, answering=[*others, "n99"])
        found = one.take(IndirectPing)
        return sorted(to for to, request in found if request.seq == ping.seq)

    assert asked(5.45) == []
    assert asked(5.8) == others
    assert asked(8.9) == []


def test_a_claim_is_gossiped_if_the_holder_stays_silent() -> None:
    one = OneNode("n2", "n3", "n4", "n5")
    one.run_until(5.0, answering=["n2", "n3", "n4", "n5", "n99"])
    claim = OneNode.alive("n2", addr=THERE)
    one.hear(claim)
    one.run_until(5.45, answering=["n3", "n4", "n5", "n99"])
    assert claim not in [message for _, message in one.take(Alive)]
    one.run_until(5.8, answering=["n3", "n4", "n5", "n99"])
    assert claim in [message for _, message in one.take(Alive)]


def test_a_name_that_has_moved_is_not_suspected_because_of_a_probe_of_the_old_address() -> None:
    one = OneNode("n2")
    one.sent.clear()
    while not one.take(Ping):
        one.run_until(one.now + 0.1)
    started = one.now
    one.hear(OneNode.alive("n2", addr=THERE))
    one.hear(Dead(1, "n2", "n3"))
    one.run_until(started + 0.6, answering=["n99"])
    assert place(one, "n2") == THERE
    one.sent.clear()
    one.run_until(started + 5.0, answering=["n99"])
    assert one.take(Suspect) == []
    assert one.statuses()["n2"] == "alive"


def test_a_claim_is_void_as_soon_as_its_holder_is_present_again() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n2"))
    one.hear(OneNode.alive("n2", 5, addr=THERE))
    one.hear(OneNode.alive("n2", 2))
    one.run_until(5.0, answering=["n2", "n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    assert one.statuses()["n2"] == "alive"


def test_a_claim_against_an_answering_holder_is_reported_as_a_name_conflict(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", "n3")
    one.hear(OneNode.alive("n2", addr=THERE))
    assert "conflict" not in caplog.text
    one.run_until(0.9, answering=["n2", "n3", "n99"])
    line = "Name conflict for 'n2': both 10.0.0.2:7946 and 10.0.0.99:7946 are claiming it"
    assert line in caplog.text


def test_claims_to_many_names_do_not_wait_for_each_other() -> None:
    names = [f"n{number}" for number in range(2, 60)]
    one = OneNode(*names)
    one.events()
    for name in names:
        one.hear(OneNode.alive(name, addr=bytes((10, 0, 1, 99))))
    one.run_until(1.1, answering=["n99"])
    assert {place(one, name)[2] for name in names} == {1}
    assert not any(kind == "member-failed" for kind, _ in one.events())


def test_a_death_notice_during_a_claim_hastens_it_and_is_not_a_failure() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3", "n99"])
    one.events()
    one.hear(OneNode.alive("n2", addr=THERE))
    one.hear(Dead(1, "n2", "n3"))
    one.run_until(5.6, answering=["n3", "n99"])
    assert place(one, "n2") == THERE
    assert one.events() == [("member-update", ["n2"])]


@pytest.mark.parametrize("incarnation", [0, 2**31 + 1000, 2**32 - 1])
def test_a_death_notice_that_is_not_credible_does_not_hasten_a_claim(incarnation: int) -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3", "n99"])
    one.hear(OneNode.alive("n2", addr=THERE))
    one.hear(Dead(incarnation, "n2", "n3"))
    one.run_until(6.5, answering=["n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    one.run_until(8.0, answering=["n2", "n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))


def test_a_refused_claim_is_raised_again_when_the_holder_dies() -> None:
    one = OneNode("n2", "n3")
    one.hear(OneNode.alive("n2", addr=THERE))
    one.run_until(2.0, answering=["n2", "n3", "n99"])
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    one.events()
    one.hear(Dead(1, "n2", "n3"))
    one.run_until(2.6, answering=["n3", "n99"])
    assert one.events() == [("member-failed", ["n2"]), ("member-join", ["n2"])]
    assert place(one, "n2") == THERE


def test_after_a_refused_claim_the_holder_is_not_pinged_again_for_a_while() -> None:
    one = OneNode("n2", "n3")
    one.hear(OneNode.alive("n2", addr=THERE))
    one.run_until(0.9, answering=["n2", "n3", "n99"])
    one.sent.clear()
    for _ in range(100):
        one.hear(OneNode.alive("n2", addr=THERE))
    assert one.take(Ping) == []
    one.run_until(CLAIM_BACKOFF + 1.0, answering=["n2", "n3"])
    one.sent.clear()
    one.hear(OneNode.alive("n2", addr=THERE))
    assert [to for to, _ in one.take(Ping)] == ["n2", "n99"]


def test_each_pause_between_the_pings_to_a_claimant_is_twice_the_last() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3"])
    one.hear(OneNode.alive("n2", addr=THERE))
    pinged_after = []
    for quarters in range(24):
        one.run_until(5.0 + quarters / 4, answering=["n3"])
        pinged_after += [quarters / 4 for to, _ in one.take(Ping) if to == "n99"]
    assert pinged_after == [0.0, 0.25, 0.75, 1.75, 3.75]


def test_a_name_moves_with_the_newest_rumour_of_its_first_claimant() -> None:
    one = OneNode("n2", "n3")
    for incarnation in (1, 3, 2):
        one.hear(OneNode.alive("n2", incarnation, addr=THERE))
    one.hear(OneNode.alive("n2", 9, addr=bytes((10, 0, 0, 98))))
    one.run_until(1.1, answering=["n3", "n98", "n99"])
    moved = one.node.memberlist.table.get("n2")
    assert (moved.addr, moved.incarnation) == (THERE, 3)


@pytest.mark.slow
def test_the_number_of_conflicts_is_limited_and_settled_ones_make_room() -> None:
    one = OneNode()
    rumours = [OneNode.alive("n2", node=f"m{number}") for number in range(CONFLICTS_MAX + 1)]
    for rumour in rumours:
        one.hear(rumour)
    for rumour in rumours:
        one.hear(rumour._replace(addr=THERE))
    holders = {ping.node: ping.seq for to, ping in one.take(Ping) if to == "n2"}
    assert list(holders) == [rumour.node for rumour in rumours[:-1]]
    one.hear(Ack(holders["m5"]))
    one.hear(rumours[-1]._replace(addr=THERE))
    one.run_until(1.1, answering=["n99"])
    assert [rumour.node for rumour in rumours if place(one, rumour.node) != THERE] == ["m5"]


def test_a_node_raises_its_incarnation_above_that_of_an_earlier_life_at_another_address() -> None:
    one = OneNode("n2", "n3")
    one.run_until(2.0, answering=["n2", "n3"])
    one.hear(OneNode.alive("n1", 7, addr=THERE))
    one.run_until(2.4, answering=["n2", "n3"])
    assert one.node.memberlist.local.incarnation == 1
    one.run_until(2.9, answering=["n2", "n3"])
    assert one.node.memberlist.local.incarnation == 8
    # If a node answers there, the cluster votes on the name instead.
    one.sent.clear()
    one.hear(OneNode.alive("n1", 20, addr=THERE))
    ((_, ping),) = [(to, ping) for to, ping in one.take(Ping) if to == "n99"]
    one.hear(Ack(ping.seq), source="n99")
    one.run_until(4.0, answering=["n2", "n3"])
    assert one.node.memberlist.local.incarnation == 8


def test_a_claim_from_a_silent_address_is_neither_granted_nor_gossiped() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3"])
    one.events()
    claim = OneNode.alive("n2", addr=THERE)
    one.hear(claim)
    one.run_until(6.0, answering=["n3"])
    one.hear(Dead(1, "n2", "n3"))
    one.run_until(6.1, answering=["n3"])
    assert one.events() == [("member-failed", ["n2"])]
    assert place(one, "n2") == bytes((10, 0, 0, 2))
    assert claim not in [message for _, message in one.take(Alive)]


@pytest.mark.parametrize("others", [[], ["n2"]])
def test_only_a_lone_node_pings_its_namesake_again_and_only_until_that_is_silent(
    others: list[str],
) -> None:
    one = OneNode(*others)
    one.hear(OneNode.alive("n1", addr=THERE), source="n99")
    [(_, ping)] = one.take(Ping)
    one.hear(Ack(ping.seq), source="n99")
    one.run_until(60.0, answering=others)
    assert [to for to, _ in one.take(Ping)].count("n99") == (0 if others else NAMESAKE_PINGS)
    assert one.node.memberlist.conflicts.namesake is None


def test_a_node_is_not_its_own_namesake_at_another_form_of_its_address() -> None:
    one = OneNode()
    one.hear(OneNode.alive("n1", addr=bytes(10) + b"\xff\xff" + bytes((10, 0, 0, 1))))
    [(to, ping)] = one.take(Ping)
    one.hear(Ack(ping.seq), source=to)
    assert (to, one.node.memberlist.conflicts.namesake) == ("n1", None)


@pytest.mark.parametrize("notice", [Dead(1, "n2", "n2"), Dead(1, "n2", "n3")])
@pytest.mark.parametrize(("round_trip", "status"), [(2.0, "alive"), (4.5, None)])
def test_a_member_that_returns_behind_a_slow_link_has_as_much_time_as_a_suspect(
    notice: Dead, round_trip: float, status: str | None
) -> None:
    one = OneNode("n2", "n3")
    one.hear(notice)
    before = one.statuses()["n2"]
    claim = OneNode.alive("n2", 5, addr=THERE)
    one.hear(claim)
    (ping,) = [ping for to, ping in one.take(Ping) if to == "n99"]
    one.run_until(1.0, answering=["n3"])
    one.hear(claim)  # a further copy must not void the pings that are on their way
    one.run_until(round_trip, answering=["n3"])
    one.hear(Ack(ping.seq), source="n99")
    one.run_until(round_trip + 0.01, answering=["n3"])
    assert one.statuses()["n2"] == (status or before)
    assert (place(one, "n2") == THERE) is (status == "alive")


def test_a_silent_claimant_does_not_hold_up_a_member_that_returns_at_a_third_address() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n3"))
    one.hear(OneNode.alive("n2", 5, addr=bytes((10, 0, 0, 98))))
    one.run_until(0.6, answering=["n3"])
    one.hear(OneNode.alive("n2", 6, addr=THERE))
    one.run_until(1.2, answering=["n3", "n99"])
    assert place(one, "n2") == THERE


def test_a_third_address_does_not_replace_a_claimant_that_has_answered() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3"])
    one.events()
    one.hear(OneNode.alive("n2", 2, addr=THERE))
    one.run_until(5.6, answering=["n3", "n99"])
    one.hear(Dead(1, "n2", "n3"), OneNode.alive("n2", 1, addr=bytes((10, 0, 0, 98))))
    one.run_until(10.0, answering=["n3", "n99"])
    assert one.events() == [("member-update", ["n2"])]
    assert place(one, "n2") == THERE


def test_a_claimant_that_comes_up_during_the_wait_is_admitted_within_a_probe_timeout() -> None:
    one = OneNode("n2", "n3")
    one.hear(Dead(1, "n2", "n3"))
    one.hear(OneNode.alive("n2", addr=THERE))
    one.run_until(1.8, answering=["n3"])
    one.sent.clear()
    one.run_until(2.35, answering=["n3", "n99"])
    assert place(one, "n2") == THERE
