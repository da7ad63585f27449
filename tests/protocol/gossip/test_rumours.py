"""Rumours about members, refutations and suspicions."""

from random import Random

import pytest

from serfd.protocol.gossip.member_table import META_SIZE_MAX, STATE_SIZE_MAX
from serfd.protocol.gossip.peer import State
from serfd.protocol.wire.serf_messages import READS_NOTHING
from serfd.protocol.wire.swim_messages import (
    Alive,
    Dead,
    IndirectPing,
    Message,
    Ping,
    Suspect,
    encode,
)
from tests.one_node import VSN, OneNode, health, state

NAME_LONG = "x" * 65_400


@pytest.mark.parametrize(
    "message",
    [
        OneNode.alive("n3", node=NAME_LONG),
        Suspect(1, NAME_LONG, "n2"),
        Suspect(1, "n2", NAME_LONG),
        Dead(1, "n2", NAME_LONG),
        IndirectPing(7, b"\x0a\0\0\2", 7946, NAME_LONG, True, b"\x0a\0\0\2", 7946, "n2"),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_rumour_with_too_long_a_name_is_neither_kept_nor_passed_on(
    message: Message, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", "n3", "n4")
    for _ in range(1000):
        one.hear(message, source="n3")
    one.run_until(5.0, answering=["n2", "n3", "n4"])
    one.run_until(20.0)
    assert set(one.statuses()) == {"n1", "n2", "n3", "n4"}
    assert all(len(encode(m)) < 1000 for _, m in one.sent)
    assert one.node.memberlist.symptoms.dropped == 1000
    (line,) = [r.getMessage() for r in caplog.records if "Dropped" in r.getMessage()]
    assert line.endswith("its name has 65400 bytes, at most 255 are possible")


def test_refutations_are_logged_at_most_once_a_second(caplog: pytest.LogCaptureFixture) -> None:
    one = OneNode("n2")
    for incarnation in range(1, 100):
        one.hear(Suspect(incarnation, "n1", "n2"))
    assert caplog.text.count("Refuting a suspicion by n2") == 1


@pytest.mark.parametrize(
    ("accuser", "level", "what"),
    [
        # A rumour that still goes around after the node left and came back.
        ("n1", "INFO", "the farewell of an earlier life"),
        ("n2", "WARNING", "a death notice by n2"),
    ],
)
def test_only_a_death_notice_by_another_node_is_logged_as_a_warning(
    accuser: str, level: str, what: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    one = OneNode("n2")
    one.hear(Dead(1, "n1", accuser))
    lines = [(record.levelname, record.message) for record in caplog.records]
    assert (level, f"Refuting {what} (incarnation now 2)") in lines


def suspect_of_four() -> OneNode:
    one = OneNode("n2", "n3", "n4")
    one.hear(Suspect(1, "n2", "n3"))
    assert state(one, "n2") is State.SUSPECT
    return one


def dies_at(one: OneNode) -> float:
    one.events()
    while state(one, "n2") is State.SUSPECT:
        due = one.node.next_wakeup()
        assert due is not None
        one.run_until(due, answering=["n3", "n4"])
    return one.now


def test_an_unconfirmed_suspect_of_four_dies_when_those_of_real_agents_do() -> None:
    one = suspect_of_four()
    # This node's failed probe is one confirmation: 24 s become 11.38 s, as measured. Since no
    # probe was answered, the suspect is pinged a last time, which may take half a second.
    assert 11.37 <= dies_at(one) <= 11.89
    assert ("member-failed", ["n2"]) in one.events()


def test_confirmations_are_passed_on_and_shorten_the_timeout() -> None:
    one = suspect_of_four()
    one.hear(Suspect(1, "n2", "n4"))
    one.hear(Suspect(1, "n2", "n9"))
    one.run_until(0.1)
    assert {m.accuser for _, m in one.take(Suspect)} >= {"n9"}
    assert dies_at(one) == pytest.approx(4.0, abs=0.01)


@pytest.mark.parametrize(
    ("answering", "is_trusted"), [(["n3"], True), ([], False)], ids=["heard", "unheard"]
)
def test_a_node_that_is_cut_off_just_before_its_verdict_does_not_trust_it(answering, is_trusted):
    one = OneNode("n2", "n3")
    one.hear(Suspect(1, "n2", "n3"))
    one.run_until(3.4, answering=["n3"])  # The suspicion lasts 4 s, and its last ping 0.5 s.
    while state(one, "n2") is State.SUSPECT:
        assert one.now < 10
        one.run_until(one.node.next_wakeup(), answering=answering)
    assert one.statuses()["n2"] == "failed"
    assert bool(one.node.trust) is is_trusted


def test_a_newer_incarnation_ends_a_suspicion() -> None:
    one = suspect_of_four()
    one.hear(OneNode.alive("n2", 2))
    assert state(one, "n2") is State.ALIVE
    one.run_until(30.0, answering=["n2", "n3", "n4"])
    assert state(one, "n2") is State.ALIVE
    assert {name for name, _ in one.events()} == {"member-join"}


@pytest.mark.parametrize(
    "rumour",
    [
        Suspect(1, "n1", "n2"),
        Dead(1, "n1", "n2"),
        Dead(1, "n1", "n1"),
        Alive(1, "n1", bytes((10, 0, 0, 1)), 7946, b"forged", VSN),
    ],
)
def test_rumours_about_this_node_are_refuted_immediately(rumour: Suspect | Dead | Alive) -> None:
    one = OneNode("n2")
    one.sent.clear()
    one.hear(rumour)
    one.run_until(0.01)
    refutations = [m for _, m in one.take(Alive) if m.node == "n1"]
    assert refutations
    assert refutations[0].incarnation == 2
    assert refutations[0].meta == b"\xff\x80" + READS_NOTHING
    assert health(one) == 1


@pytest.mark.parametrize(
    ("rumours", "target", "source", "asked"),
    [
        ([], "n1", "n9", ["n9"]),
        ([], "n7", "n9", []),
        ([OneNode.alive("n9")], "n1", "n9", []),
        ([OneNode.alive("n9"), Dead(1, "n9", "n2")], "n1", "n9", ["n9"]),
        ([OneNode.alive("n9"), Dead(1, "n9", "n2")], "n1", "n8", []),
        ([OneNode.alive("n9"), Dead(1, "n9", "n9")], "n1", "n9", []),
    ],
    ids=["unknown", "for another node", "alive", "failed", "another address", "left"],
)
def test_a_node_that_pings_and_stays_missing_is_asked_once(rumours, target, source, asked):
    one = OneNode("n2")
    for rumour in rumours:
        one.hear(rumour)
    for seq in range(10):
        one.hear(Ping(seq, target, bytes((10, 0, 0, 9)), 7946, "n9"), source=source)
    # A failed member that answers pings would be joined for that reason.
    answering = ["n2"] if len(rumours) > 1 else ["n2", "n9"]
    one.run_until(2.9, answering=answering)
    assert one.connects() == []
    one.run_until(6.0, answering=answering)
    assert [name for _, name in one.connects()] == asked


def test_a_node_that_waits_to_join_asks_an_unknown_node_that_pings_it_at_once():
    one = OneNode(retry_join=["10.0.0.2"])
    for seq in range(10):
        one.hear(Ping(seq, "n1", bytes((10, 0, 0, 9)), 7946, "n9"), source="n9")
    assert [name for _, name in one.connects()] == ["n9"]


@pytest.mark.slow
def test_invented_members_that_fill_the_table_do_not_keep_a_new_one_out() -> None:
    one = OneNode("n2")
    one.run_until(5.0, answering=["n2"])
    table = one.node.memberlist.table
    invented = one.alive("n9", meta=bytes(META_SIZE_MAX))
    while STATE_SIZE_MAX - table.size > 2 * META_SIZE_MAX:
        table.alive(invented._replace(node=f"{len(table):0200}"), one.now, Random(1))
    for number in range(3, 200):
        one.hear(one.alive(f"n{number}", meta=bytes(META_SIZE_MAX)))
    assert table.size <= STATE_SIZE_MAX
    # Not all of a flood get in, as each costs time.
    assert "n199" not in one.statuses()
    one.now += 1.0
    one.hear(one.alive("n250"))
    assert one.statuses()["n250"] == one.statuses()["n2"] == "alive"


@pytest.mark.parametrize("pause", [0.0, 60.0])
def test_the_verdict_of_a_member_that_has_failed_is_only_a_suspicion(pause):
    one = OneNode("n2", "n3", "n4")
    one.hear(Dead(1, "n3", "n4"))
    one.run_until(pause, answering=["n2", "n4"])
    for _ in range(3):
        one.hear(Dead(1, "n2", "n3"))
    assert state(one, "n2") is State.SUSPECT
    one.hear(Dead(1, "n2", "n4"))
    assert state(one, "n2") is State.DEAD


def test_a_change_of_tags_is_not_gossiped_back_to_its_sender() -> None:
    one = OneNode("n2", "n3")
    one.run_until(5.0, answering=["n2", "n3"])
    one.sent.clear()
    update = OneNode.alive("n2")._replace(incarnation=9, meta=b"\xff\x81\xa1a\xa1b")
    one.hear(update, source="n2")
    one.run_until(10.0, answering=["n2", "n3"])
    assert {to for to, message in one.sent if message == update} == {"n3"}
