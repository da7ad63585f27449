"""The ring that recognizes messages that arrive again."""

import pytest

from serfd.protocol.serf.recent_ring import (
    ITEM_SIZE,
    KEPT_SIZE_MAX,
    PER_TIME_MAX,
    RING_SIZE,
    RecentRing,
)


def test_the_same_message_is_new_only_once() -> None:
    ring: RecentRing[str] = RecentRing()
    assert ring.is_new(3, "x", clock=4)
    assert not ring.is_new(3, "x", clock=4)
    assert ring.is_new(3, "y", clock=4)
    assert ring.is_new(4, "x", clock=5)
    assert list(ring) == [(3, ["x", "y"]), (4, ["x"])]


@pytest.mark.parametrize(
    ("ltime", "clock", "new"),
    [(1, RING_SIZE, True), (1, RING_SIZE + 1, True), (1, RING_SIZE + 2, False), (88, 600, True),
     (87, 600, False)],
)  # fmt: skip
def test_a_message_that_is_too_old_is_not_new(ltime: int, clock: int, *, new: bool) -> None:
    ring: RecentRing[str] = RecentRing()
    assert ring.is_new(ltime, "x", clock=clock) is new


def test_a_later_time_replaces_an_earlier_one_in_its_slot() -> None:
    ring: RecentRing[str] = RecentRing()
    ring.is_new(7, "x", clock=8)
    assert ring.is_new(7 + RING_SIZE, "x", clock=8 + RING_SIZE)
    assert list(ring) == [(7 + RING_SIZE, ["x"])]


def test_one_time_holds_a_limited_number_of_messages() -> None:
    ring: RecentRing[int] = RecentRing()
    assert sum(ring.is_new(1, i, clock=2) for i in range(PER_TIME_MAX + 10)) == PER_TIME_MAX


def test_the_oldest_of_long_messages_are_forgotten_and_never_new_again() -> None:
    ring: RecentRing[str] = RecentRing()
    size = KEPT_SIZE_MAX // 3 - ITEM_SIZE
    for ltime in (5, 3, 9):
        assert ring.is_new(ltime, "x", clock=10, size=size)
    assert ring.is_new(7, "x", clock=10, size=size)
    assert sorted(ring) == [(5, ["x"]), (7, ["x"]), (9, ["x"])]
    assert not ring.is_new(3, "x", clock=10, size=size)
    assert not ring.is_new(2, "y", clock=10)
    # A message that is older than all others in the ring is new nevertheless, once.
    assert ring.is_new(4, "x", clock=10, size=size)
    assert not ring.is_new(4, "x", clock=10, size=size)
    assert sorted(ring) == [(5, ["x"]), (7, ["x"]), (9, ["x"])]


def test_a_replaced_slot_no_longer_counts_towards_the_size() -> None:
    ring: RecentRing[str] = RecentRing()
    for turn in range(4):
        assert ring.is_new(
            7 + turn * RING_SIZE, "x", 8 + turn * RING_SIZE, size=KEPT_SIZE_MAX // 2 - ITEM_SIZE
        )
    ring.is_new(8, "y", clock=9, size=KEPT_SIZE_MAX // 2 - ITEM_SIZE)
    assert len(list(ring)) == 2
