"""Which messages are gossiped, when, and in which order."""

from collections.abc import Hashable
from random import Random

import pytest

from serfd.config.settings import PROFILES
from serfd.protocol.context import Context
from serfd.protocol.effects import SendPacket
from serfd.protocol.gossip.broadcast_queue import TRACKED_MAX
from serfd.protocol.gossip.flood import RELAYED_MAX
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.outbox import MESSAGES_MAX, Outbox, OutboxTopic
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.wire.packet import PARTS_MAX
from serfd.protocol.wire.swim_messages import Ack, Alive, Suspect, User, encode
from tests.contexts import new_context
from tests.one_node import VSN, OneNode, address
from tests.protocol.gossip.messages import PING


def test_a_new_message_is_sent_immediately_and_again_every_interval() -> None:
    one = OneNode("n2", "n3")
    one.run_until(0.9)
    one.sent.clear()
    one.hear(Suspect(1, "n3", "n9"))
    heard_at = one.now
    times: list[float] = []
    while one.now < heard_at + 0.9:
        due = one.node.next_wakeup()
        assert due is not None
        if due > heard_at + 0.9:
            break
        one.run_until(due)
        times += [one.now - heard_at] * sum(m.accuser == "n9" for _, m in one.take(Suspect))
    assert len(times) == 8
    assert times[0] < 0.006
    assert max(times) <= 0.65


def test_an_idle_node_has_no_gossip_timer() -> None:
    one = OneNode("n2")
    one.run_until(0.95)
    assert len(one.node.memberlist.outbox.rumours) == 0
    due = one.node.next_wakeup()
    assert due is not None
    assert due >= 1.0  # the next probe


def test_a_node_without_other_members_does_not_wake_up_to_gossip() -> None:
    one = OneNode()
    assert len(one.node.memberlist.outbox.rumours) == 1
    one.run_until(0.1)
    due = one.node.next_wakeup()
    assert due is not None
    assert due >= 1.0


def test_a_flood_of_messages_is_sent_in_few_packets_at_intervals() -> None:
    one = OneNode(*[f"n{i}" for i in range(2, 12)])
    one.run_until(0.9)
    one.effects.clear()
    for i in range(12, 212):
        one.hear(OneNode.alive(f"n{i}"))
    one.run_until(1.0)
    packets = one.take_effects(SendPacket)
    # In 100 ms there are at most twenty rounds of 5 ms, to three members each.
    assert 10 < len(packets) <= 66


class Owner:
    """The layer above an outbox: notes what it is notified of."""

    def __init__(self) -> None:
        self.over: list[tuple[Hashable, bool]] = []
        self.packets = 0

    def broadcast_over(self, handle: Hashable, *, in_time: bool) -> None:
        self.over.append((handle, in_time))

    def messages_taken(self) -> None:
        self.packets += 1


def outbox(
    *names: str,
    owner: Owner | None = None,
    seal_overhead: int = 0,
    context: Context | None = None,
) -> Outbox:
    """The outbox of a node that knows these members."""
    table = MemberTable(
        Peer("n1", bytes((10, 0, 0, 1)), 7946, b"", VSN), reclaim_time=0.0, forget_after=30.0
    )
    table.start(0.0)
    for name in names:
        table.alive(OneNode.alive(name), 0.0, Random(1))
    return Outbox(
        context or new_context(),
        PROFILES["lan"],
        table,
        serf_members=["n1", *names],
        seal_overhead=seal_overhead,
        broadcast_timeout=5.0,
        delegate=owner or Owner(),
        gossip_due=lambda: None,
        flood_due=lambda: None,
    )


def test_the_number_of_waiting_rumours_and_messages_is_limited(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.gossip.outbox.RUMOURS_MAX", 500)
    context = new_context()
    box = outbox("n2", context=context)
    for number in range(MESSAGES_MAX + 1000):
        box.add_rumour(b"rumour", f"x{number}")
        for topic in OutboxTopic:
            box.add(topic, b"message")
    assert context.sizes.read() == {
        "flooded events": (0, RELAYED_MAX),
        "rumours": (500, 500),
        "intent messages": (MESSAGES_MAX, MESSAGES_MAX),
        "query messages": (MESSAGES_MAX, MESSAGES_MAX),
        "event messages": (MESSAGES_MAX, MESSAGES_MAX),
    }
    assert len(box) == 500 + 3 * MESSAGES_MAX
    assert box.dropped == MESSAGES_MAX + 500 + 3 * 1000


def packet_size(parts: list[bytes]) -> int:
    """Bytes of a compound of these parts."""
    return 2 + sum(2 + len(part) for part in parts)


@pytest.mark.parametrize("seal_overhead", [0, 29])
@pytest.mark.parametrize("topics_first", [True, False])
def test_a_packet_is_filled_to_its_limit_and_not_beyond(
    seal_overhead: int, *, topics_first: bool
) -> None:
    box = outbox("n2", "n3", seal_overhead=seal_overhead)
    limit = PROFILES["lan"].packet_size_max - seal_overhead
    for number in range(200):
        box.add_rumour(bytes(20), f"x{number}")
        for topic in OutboxTopic:
            box.add(topic, bytes(20))
    if topics_first:
        box.fill(0, address("n2"))
    for _ in range(4):
        parts = box.fill_round(address("n2"))
        assert limit - 25 < packet_size(parts) <= limit
        own = bytes(100)
        beside = box.fill_beside((own,), address("n2"))
        # As in memberlist, the header of the compound is not counted here.
        assert limit - 25 < packet_size([own, *beside]) <= limit + 2


def test_the_longest_message_fits_a_packet_exactly() -> None:
    box = outbox("n2", seal_overhead=29)
    box.add(OutboxTopic.EVENT, bytes(box.message_max))
    box.add(OutboxTopic.EVENT, bytes(box.message_max + 1))
    assert box.dropped == 1
    (part,) = box.fill_round(address("n2"))
    assert packet_size([part]) + 29 == PROFILES["lan"].packet_size_max


def test_a_packet_has_room_for_one_part_beside_as_many_as_old_peers_can_read() -> None:
    box = outbox("n2")
    for number in range(200):
        box.add_rumour(b"r", f"x{number}")
        box.add(OutboxTopic.INTENT, b"i")
    for _ in range(2):
        assert len(box.fill_round(address("n2"))) == PARTS_MAX - 1


@pytest.mark.parametrize(("others", "is_tracked"), [(TRACKED_MAX, True), (TRACKED_MAX + 1, False)])
def test_in_a_small_cluster_a_member_does_not_get_a_message_twice_in_a_row(
    others: int, *, is_tracked: bool
) -> None:
    box = outbox(*(f"n{number}" for number in range(2, others + 2)))
    box.add(OutboxTopic.INTENT, b"leave")
    assert box.fill_round(address("n2")) == [b"\x08leave"]
    assert (box.fill_round(address("n2")) == []) is is_tracked


def test_a_message_is_not_passed_on_to_the_member_it_came_from() -> None:
    box = outbox("n2", "n3")
    box.pass_on(OutboxTopic.EVENT, b"event", address("n2"))
    assert box.fill_round(address("n2")) == []
    assert box.fill_round(address("n3")) == [b"\x08event"]
    assert box.is_copy(b"event", address("n3"))


@pytest.mark.parametrize("others", [2, TRACKED_MAX, TRACKED_MAX + 1])
def test_a_member_that_pings_often_leaves_a_message_to_others(others: int) -> None:
    box = outbox(*(f"n{number}" for number in range(2, others + 2)))
    box.add(OutboxTopic.INTENT, b"leave")
    filled = [box.fill_beside((encode(PING),), address("n2")) for _ in range(100)]
    assert filled == [[b"\x08leave"], *[[]] * 99]
    assert box.fill_beside((encode(PING),), address("n3")) == [b"\x08leave"]
    box.round_started()
    assert len(box) == 1


def test_the_queues_of_the_serf_layer_take_turns() -> None:
    box = outbox("n2")
    for topic in OutboxTopic:
        for _ in range(10):
            box.add(topic, topic.value.encode() + bytes(1200))
    first = [box.fill_round(address("n2"))[0][1:5] for _ in range(6)]
    assert sorted(first[:3]) == [b"Even", b"Inte", b"Quer"]
    assert first[3:] == first[:3]


def test_a_handle_is_over_when_its_message_was_sent_often_enough() -> None:
    owner = Owner()
    box = outbox("n2", owner=owner)
    box.add(OutboxTopic.INTENT, b"leave", "handle")
    box.await_broadcast("handle")
    for _ in range(4):
        assert owner.over == []
        assert box.fill_round(address("n2")) == [b"\x08leave"]
    assert owner.over == [("handle", True)]
    assert (len(box), box.fill_round(address("n2")), owner.packets) == (0, [], 4)


def test_a_handle_that_nobody_waits_for_is_not_reported() -> None:
    owner = Owner()
    box = outbox("n2", owner=owner)
    box.add_rumour(b"alive", "n1", "handle")
    box.add_rumour(b"newer", "n1")
    assert owner.over == []


def test_a_handle_is_over_but_not_in_time_if_its_message_is_dropped(monkeypatch) -> None:
    monkeypatch.setattr("serfd.protocol.gossip.outbox.RUMOURS_MAX", 1)
    owner = Owner()
    box = outbox("n2", owner=owner)
    box.add_rumour(b"a", "n1", "handle")
    box.await_broadcast("handle")
    box.add_rumour(b"longer", "n2")
    assert owner.over == [("handle", False)]


def test_rumours_and_events_take_turns_when_both_fill_packets() -> None:
    one = OneNode("n2")
    one.run_until(5.0, answering=["n2"])
    one.sent.clear()
    for i in range(40):
        meta = b"\xff\x80" + bytes(498)
        one.hear(Alive(1, f"x{i}", bytes((10, 9, 0, i)), 7946, meta, VSN))
        one.node.user_event(one.now, f"e{i}", bytes(480))
    packets: list[set[type]] = []
    while len(packets) < 10:
        before = len(one.sent)
        one.hear(PING)
        packets.append({type(message) for _, message in one.sent[before:]})
    # Each message leaves no room for one of the other kind.
    assert packets.count({Ack, Alive}) == packets.count({Ack, User}) == 5
