"""Rates, shares and limited log lines."""

import logging
from random import Random

import pytest

from serfd.base.limits import (
    SOURCES_MAX,
    Backoff,
    Bucket,
    HostShares,
    LimitedLog,
    Rates,
    Shares,
    network_of,
)


def test_a_bucket_allows_a_burst_and_then_its_rate() -> None:
    bucket = Bucket(rate=2.0, burst=3.0)
    assert [bucket.take(10.0) for _ in range(4)] == [True, True, True, False]
    assert not bucket.take(10.4)
    assert bucket.take(10.5)
    assert [bucket.take(100.0) for _ in range(4)] == [True, True, True, False]


def test_a_charge_beyond_what_is_there_has_to_be_made_good_first() -> None:
    bucket = Bucket(rate=1.0, burst=2.0)
    bucket.charge(0.0, 5.0)
    assert not bucket.take(3.5)
    assert bucket.take(4.0)


def test_a_bucket_says_how_much_is_missing() -> None:
    bucket = Bucket(rate=0.5, burst=2.0)
    assert bucket.missing(0.0) == -1.0
    bucket.charge(0.0, 4.0)
    assert bucket.missing(0.0) == 3.0
    assert bucket.missing(2.0) == 2.0


def test_each_source_has_a_bucket_of_its_own() -> None:
    rates = Rates(rate=1.0, burst=1.0)
    assert rates.of("a").take(0.0)
    assert not rates.of("a").take(0.0)
    assert rates.of("b").take(0.0)


def test_the_source_not_seen_for_longest_is_forgotten() -> None:
    rates = Rates(rate=0.0, burst=1.0)
    for source in range(SOURCES_MAX):
        assert rates.of(str(source)).take(0.0)
    assert not rates.of("0").take(0.0)
    assert rates.of("new").take(0.0)
    assert len(rates) == SOURCES_MAX
    assert not rates.of("0").take(0.0)
    assert rates.of("1").take(0.0)


def test_one_source_cannot_take_every_place() -> None:
    shares = Shares(total=3, each=2)
    assert [shares.take("a") for _ in range(3)] == [True, True, False]
    assert shares.refusal("a") == "limit of 2 per source reached"
    assert shares.take("b")
    assert not shares.take("c")
    assert shares.refusal("c") == "limit of 3 in total reached"
    shares.give_back("a")
    assert shares.take("c")
    assert (shares.held_by("a"), shares.held_by("c"), shares.taken) == (1, 1, 3)


def test_of_a_flood_of_lines_one_a_second_is_logged_and_says_how_many_were_left_out(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = LimitedLog(logging.getLogger("flood"))
    for tick in range(100):
        log(logging.WARNING, "relay", tick / 50, "Refused relay %d", tick)
    log(logging.WARNING, "other", 2.0, "Another kind")
    assert caplog.messages == [
        "Refused relay 0",
        "Refused relay 50 (49 more suppressed)",
        "Another kind",
    ]


def test_the_source_with_most_places_is_known() -> None:
    shares = Shares(total=9, each=9)
    for source in ("a", "b", "b", "c"):
        assert shares.take(source)
    assert shares.largest() == ("b", 2)
    shares.give_back("b")
    assert shares.largest() == ("a", 1)


@pytest.mark.parametrize(
    ("host", "network"),
    [
        ("10.0.0.7", "10.0.0.7"),
        ("::ffff:10.0.0.7", "10.0.0.7"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
    ],
)
def test_one_host_can_have_every_address_of_its_ipv6_network(host: str, network: str) -> None:
    assert network_of(host) == network


def test_the_hosts_of_an_ipv6_network_leave_slots_for_others() -> None:
    shares = HostShares(total=8, each=3)
    assert [shares.take(f"fd00::{number % 3}") for number in range(9)] == [True] * 6 + [False] * 3
    assert shares.take("10.0.0.7")
    shares.give_back("fd00::1")
    assert shares.take("fd00::9")


def test_a_backoff_doubles_its_pause_up_to_the_longest():
    backoff = Backoff(first=1.5, longest=10.0)
    assert [backoff.pause(n) for n in range(-1, 6)] == [0, 0, 1.5, 3, 6, 10, 10]
    assert backoff.pause(10**6) == 10


def test_jitter_shortens_a_pause_by_up_to_a_half():
    random = Random(1)
    pauses = [Backoff(1.0, 8.0).pause(9, random) for _ in range(200)]
    assert 4 <= min(pauses) < 4.5
    assert 7.5 < max(pauses) <= 8


def test_reservations_beyond_the_burst_are_spaced_evenly():
    bucket = Bucket(rate=2.0, burst=2.0)
    assert [bucket.reserve(10.0) for _ in range(5)] == [0, 0, 0.5, 1.0, 1.5]
    assert bucket.reserve(11.0) == 1.0
