"""When a node examines its network by itself, and with how many members. On virtual time."""

from itertools import pairwise

import pytest

from serfd.features.status.doctor.doctor import ROUTINE_INTERVAL, SAMPLE, TICK, Doctor
from serfd.protocol.extensions.examiner import Examiner
from serfd.protocol.wire.swim_messages import Ping
from tests.features.status.doctor.faulty_network import announce, blamed, network

__all__ = ["network"]

QUIET = {"probe_interval": "24h", "push_pull_interval": "0s"}
"""Gossip that notices no fault, so that the test decides about symptoms."""


@pytest.fixture
def visits(network, monkeypatch):
    """When each round of visits has begun, and how many members it has tested."""
    rounds, visit = [], Doctor._visit

    def noted(doctor, visits, *args, **options):
        rounds.append((network.seconds(), len(visits)))
        return visit(doctor, visits, *args, **options)

    monkeypatch.setattr(Doctor, "_visit", noted)
    return rounds


@pytest.mark.parametrize(
    ("joins", "tick"),
    [([SAMPLE], 1), ([SAMPLE + 1], 2), ([9, 9, SAMPLE], 3), ([9] * 6, 4)],
)
def test_a_crowd_of_joins_puts_off_the_examination_by_at_most_three_ticks(
    network, visits, joins, tick
):
    network.grow(1, gossip=QUIET)
    network.doctors[1].start()
    started = network.seconds()
    for batch, count in enumerate(joins):
        for number in range(count):
            announce(network, 1, f"m{batch}{number}", f"10.0.{batch + 1}.{number}")
        network.run(TICK)
    network.run(2 * TICK)
    assert visits[0][0] - started == pytest.approx(tick * TICK, abs=1)


@pytest.fixture
def lasting_fault(network):
    """n3 has listed for over seven minutes that its TCP port is closed."""
    network.grow(3, gossip=QUIET)
    network.closed.add("10.0.0.3")
    network.doctors[3].start()
    network.run(450)
    assert blamed(network.agents[3].problems()) == {("tcp", "n3")}


@pytest.mark.slow
def test_the_pause_doubles_while_a_finding_stays_and_starts_anew_with_another(
    network, visits, lasting_fault
):
    def pauses():
        return [later - earlier for (earlier, _), (later, _) in pairwise(visits)]

    network.run(450)
    del visits[1]  # It has confirmed the new finding.
    assert pauses() == pytest.approx([30, 30, 30, 60, 120, 240, 240], abs=TICK)
    assert {count for _, count in visits} == {2}
    network.agents[3].wall_clock = lambda: network.seconds() + 90
    visits.clear()
    network.run(300)
    assert blamed(network.agents[3].problems()) == {("tcp", "n3"), ("clock", "n3")}
    del visits[1]  # It has confirmed the new finding.
    assert pauses()[0] == pytest.approx(30, abs=TICK)


@pytest.mark.slow
def test_a_repaired_fault_is_listed_for_at_most_four_minutes(network, visits, lasting_fault):
    visits.clear()
    while not visits:
        network.run(1)
    network.run(10)
    network.closed.clear()
    network.run(240)
    assert network.agents[3].problems() == []


@pytest.mark.slow
def test_the_doctor_clears_a_repaired_fault_at_once(network, lasting_fault):
    network.closed.clear()
    assert network.examine(3).findings == network.agents[3].problems() == []


@pytest.mark.slow
def test_after_the_doctor_has_shown_a_fault_its_repair_is_noticed_soon(network, lasting_fault):
    assert blamed(network.examine(3).findings) == {("tcp", "n3")}
    network.closed.clear()
    network.run(40)
    assert network.agents[3].problems() == []


@pytest.mark.slow
@pytest.mark.parametrize("is_repaired", [True, False])
def test_a_reload_clears_a_finding_only_if_its_cause_is_repaired(
    network, lasting_fault, is_repaired
):
    if is_repaired:
        network.closed.clear()
    network.doctors[3].reloaded()
    assert network.agents[3].problems()
    network.run(2 * TICK)
    assert bool(network.agents[3].problems()) is not is_repaired


@pytest.fixture
def examined(network, visits):
    """n3 has examined its connections to three members, and found nothing."""
    network.grow(4, gossip=QUIET)
    network.doctors[3].start()
    network.run(40)
    assert [count for _, count in visits] == [3]
    visits.clear()


def have_symptoms(network, seconds):
    for _ in range(seconds // 10):
        network.agents[3].problem_list.symptoms.exchange_failed()
        network.run(10)


def test_a_reload_of_a_healthy_node_brings_no_examination(network, visits, examined):
    network.doctors[3].reloaded()
    network.run(60)
    assert visits == []


@pytest.mark.slow
def test_symptoms_are_followed_up_with_one_member_beside_the_routine(network, visits, examined):
    have_symptoms(network, int(ROUTINE_INTERVAL))
    assert [count for _, count in visits] == [1, 1, 1, 1, 3]


def test_a_fault_that_a_follow_up_meets_is_confirmed_with_all(network, examined):
    network.closed.add("10.0.0.3")
    have_symptoms(network, 40)
    assert blamed(network.agents[3].problems()) == {("tcp", "n3")}


def test_a_member_that_cannot_take_all_tests_does_not_end_a_follow_up(
    network, visits, examined, monkeypatch
):
    def like_serf(examiner, ping, source, answer=Examiner.stream_pinged):
        return answer(examiner, Ping(ping.seq, ping.node), source)

    monkeypatch.setattr(Examiner, "stream_pinged", like_serf)
    have_symptoms(network, 30)
    assert [count for _, count in visits] == [1, 3]


@pytest.mark.slow
def test_a_lasting_clock_fault_does_not_delay_the_search_for_the_cause_of_symptoms(network, visits):
    network.grow(3, gossip=QUIET)
    network.agents[3].wall_clock = lambda: network.seconds() + 90
    network.doctors[3].start()
    network.run(450)
    visits.clear()
    while not visits:
        network.run(1)
    network.closed.add("10.0.0.3")
    have_symptoms(network, 60)
    assert ("tcp", "n3") in blamed(network.agents[3].problems())
