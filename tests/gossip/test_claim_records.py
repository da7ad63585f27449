"""Claims to a member's name: when the holder is pinged, and which claims make room."""

from serfd.gossip.claim_records import REST, Claim, Claims
from serfd.wire.swim_messages import Alive

VSN = bytes((1, 5, 2, 2, 5, 5))


def rumour(name: str = "n", incarnation: int = 1, host: int = 9) -> Alive:
    return Alive(incarnation, name, bytes((10, 0, 0, host)), 7946, b"", VSN)


def claim(name: str = "n", seq: int = 1, now: float = 0.0) -> Claim:
    return Claim(rumour(name), seq, now, claimant_seq=10_000 + seq, deadline=now + 4.0, wait=0.25)


def test_each_wait_is_twice_the_last_one_until_the_deadline() -> None:
    one = claim()
    now, times = 0.0, []
    while now < one.deadline:
        now = one.next_step(now)
        times.append(now)
    assert times == [0.25, 0.75, 1.75, 3.75, 4.0]


def test_a_claim_is_news_once_and_again_some_time_after_an_answer() -> None:
    held = Claims()
    assert held.is_news(rumour(), 0.0)
    held.add(claim(seq=7))
    assert not held.is_news(rumour(), 0.1)
    assert held.answered(8, 0.2) is None
    assert held.answered(7, 0.2) is held.get("n")
    assert held.open("n") is None
    assert not held.is_news(rumour(), 0.1 + REST)
    assert held.is_news(rumour(), 0.2 + REST)


def test_only_newer_rumours_of_the_first_claimant_are_noted() -> None:
    held = Claims()
    one = claim()
    held.add(one)
    held.is_news(rumour(incarnation=3), 0.1)
    held.is_news(rumour(incarnation=2), 0.1)
    held.is_news(rumour(incarnation=9, host=8), 0.1)
    assert one.rumour == rumour(incarnation=3)


def test_the_number_of_claims_is_limited_and_settled_ones_make_room() -> None:
    held = Claims(claims_max=2)
    held.add(claim("a", 1))
    held.add(claim("b", 2))
    assert not held.is_news(rumour("c"), 1.0)
    held.answered(2, 1.0)
    assert held.is_news(rumour("c"), 1.0)
    held.add(claim("c", 3))
    assert len(held) == 2
    assert held.get("b") is None
    held.drop("a")
    assert held.answered(1, 2.0) is None
