"""Which message is sent next, how often, and how many fit a packet."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.protocol.effects import Address
from serfd.protocol.gossip.broadcast_queue import (
    TRACKED_MAX,
    BroadcastQueue,
    Target,
    retransmit_limit,
)


def queue(*messages: bytes, size_max: int = 100) -> BroadcastQueue:
    made = BroadcastQueue(size_max=size_max, message_max=1000)
    for message in messages:
        made.add(message)
    return made


def take(q: BroadcastQueue, limit: int = 1000, *, overhead: int = 2, transmits_max: int = 4,
         count: int = 100) -> list[bytes]:  # fmt: skip
    return q.take(limit, overhead=overhead, transmits_max=transmits_max, count=count)


@pytest.mark.parametrize(
    ("members", "times"),
    [(1, 4), (2, 4), (3, 8), (9, 8), (10, 12), (99, 12), (100, 16), (5000, 16)],
)
def test_the_number_of_transmits_grows_with_the_cluster(members: int, times: int) -> None:
    assert retransmit_limit(4, members) == times
    assert retransmit_limit(2, members) == times  # lower multipliers are raised
    assert retransmit_limit(6, members) == times * 6 // 4


def test_the_longest_message_goes_first_then_the_newest() -> None:
    q = queue(b"a", b"ccc", b"bb", b"dd")
    sent = [take(q, count=1, transmits_max=1) for _ in range(4)]
    assert sent == [[b"ccc"], [b"dd"], [b"bb"], [b"a"]]


def test_a_packet_has_its_messages_in_the_order_in_which_they_were_added() -> None:
    q = queue(b"a")
    take(q)
    q.add(b"ccc")
    q.add(b"bb")
    assert take(q) == [b"a", b"ccc", b"bb"]


def test_the_message_that_was_sent_least_often_goes_first() -> None:
    q = queue(b"long-and-old")
    take(q)
    q.add(b"new")
    assert q.has_news(1)
    assert take(q, 5) == [b"new"]
    assert not q.has_news(1)
    assert q.has_news(2)


def test_a_packet_is_filled_with_the_messages_that_fit_including_their_overhead() -> None:
    q = queue(b"x" * 50, b"y" * 40, b"z" * 10)
    assert take(q, 64, overhead=2) == [b"x" * 50, b"z" * 10]
    assert take(q, 41, overhead=2) == [b"z" * 10]  # 40 + 2 bytes do not fit into 41


def test_at_most_count_messages_are_taken() -> None:
    assert len(take(queue(*[b"%d" % i for i in range(10)]), count=3)) == 3


def test_a_message_leaves_the_queue_after_its_last_transmit_and_its_handle_is_finished() -> None:
    q = BroadcastQueue(size_max=10, message_max=100)
    q.add(b"m", handle="t")
    for _ in range(3):
        assert take(q, transmits_max=4) == [b"m"]
        assert q.finished == []
    assert take(q, transmits_max=4) == [b"m"]
    assert (q.finished, len(q), take(q)) == ([("t", True)], 0, [])


def test_in_a_small_cluster_no_member_gets_a_message_again_until_all_have_got_it() -> None:
    q = queue(b"long-and-first", b"short")
    a, b = (Target(Address(f"127.0.0.{n}", 1), others=2) for n in (1, 2))

    def sent_to(target: Target, limit: int = 1000) -> list[bytes]:
        return q.take(limit, overhead=2, transmits_max=4, count=100, target=target)

    assert sent_to(a) == [b"long-and-first", b"short"]
    assert sent_to(a) == []
    assert sent_to(b, 8) == [b"short"]
    # Both have the short message, so it starts again. The long one waits for `b`.
    assert sent_to(a) == [b"short"]
    assert sent_to(b) == [b"long-and-first", b"short"]
    assert len(q) == 1


def test_a_member_that_sent_a_message_does_not_get_it_back_but_its_turn_counts() -> None:
    q = queue(b"message")
    a, b = (Target(Address(f"127.0.0.{n}", 1), others=2) for n in (1, 2))

    def sent_to(target: Target) -> list[bytes]:
        return q.take(1000, overhead=2, transmits_max=4, count=100, target=target)

    assert q.is_copy(b"message", a.address)
    assert not q.is_copy(b"another", a.address)
    assert [sent_to(target) for target in (a, b, a)] == [[], [b"message"], []]
    assert len(q) == 1
    assert sent_to(b) == [b"message"]
    assert len(q) == 0
    assert not q.is_copy(b"message", a.address)


def test_a_flood_of_copies_from_many_addresses_is_not_remembered_endlessly() -> None:
    q = queue(b"message")
    sources = [Address("127.0.0.1", port) for port in range(1, TRACKED_MAX + 3)]
    for source in sources:
        assert q.is_copy(b"message", source)
    first, last = (Target(source, others=2) for source in (sources[0], sources[-1]))
    assert [q.take(99, overhead=2, transmits_max=4, count=1, target=t) for t in (first, last)] == [
        [],
        [b"message"],
    ]


def test_the_number_of_transmits_is_that_at_the_time_of_sending() -> None:
    q = queue(b"m")
    for _ in range(3):
        take(q, transmits_max=4)
    take(q, transmits_max=8)  # the cluster has grown, so this is not the last transmit
    assert len(q) == 1


def test_a_message_with_the_same_name_replaces_and_finishes_the_older_one() -> None:
    q = BroadcastQueue(size_max=10, message_max=100)
    q.add(b"old", name="n1", handle="t")
    q.add(b"new", name="n1")
    q.add(b"other", name="n2")
    assert q.finished == [("t", True)]
    assert sorted(take(q)) == [b"new", b"other"]


def test_a_full_queue_drops_the_most_often_sent_then_the_shortest_then_the_oldest() -> None:
    q = queue(b"sent-often", size_max=3)
    take(q)
    for message in (b"aa", b"b", b"c"):
        q.add(message)
    assert (len(q), q.dropped) == (3, 1)
    q.add(b"dd")
    assert sorted(take(q)) == [b"aa", b"c", b"dd"]


def test_the_handle_of_a_dropped_message_says_whether_it_had_been_sent() -> None:
    q = BroadcastQueue(size_max=1, message_max=100)
    q.add(b"a", handle="never sent")
    q.add(b"longer")
    take(q)
    q.add(b"the longest", handle="sent once")
    take(q)
    take(q)
    q.add(b"newer")
    assert q.finished == [("never sent", False), ("sent once", True)]


def test_a_message_that_fits_no_packet_is_dropped_and_its_handle_finished() -> None:
    q = BroadcastQueue(size_max=10, message_max=5)
    q.add(b"123456", handle="t")
    assert (len(q), q.dropped, q.finished, q.has_news(9)) == (0, 1, [("t", False)], False)


@given(st.lists(st.binary(min_size=1, max_size=40), max_size=40), st.integers(1, 6))
def test_every_message_is_sent_exactly_the_given_number_of_times(
    messages: list[bytes], times: int
) -> None:
    q = queue(*messages)
    sent: list[bytes] = []
    for _ in range(1000):
        packet = take(q, 60, transmits_max=times)
        assert sum(map(len, packet)) + 2 * len(packet) <= 60
        if not packet:
            break
        sent += packet
    assert sorted(sent) == sorted(messages * times)
