"""Statuses and healths compare with their texts, and are otherwise ordinary enums."""

import json
import pickle

import msgspec
import pytest

from serfd.events import HEALTHS, MemberEventKind, Status, Trust
from serfd.hooks import Health, ProvidedInstance


@pytest.mark.parametrize("kind", [Status, Health, Trust, MemberEventKind])
def test_a_member_equals_itself_and_its_text_and_no_other(kind):
    for one in kind:
        assert pickle.loads(pickle.dumps(one)) is one
        for other in kind:
            is_same = one is other
            assert [one == other, one == other.text, other.text == one] == [is_same] * 3
            assert [one != other, one != other.text, other.text != one] == [not is_same] * 3
        assert one not in (None, "", object())


@pytest.mark.parametrize("kind", [Status, Health, Trust, MemberEventKind])
def test_a_member_hashes_and_prints_as_its_text(kind):
    for one in kind:
        assert one in {one.text}
        assert {one: "found"}[one.text] == "found"
        assert str(one) == f"{one}" == one.text
        assert f"{one:>20}" == one.text.rjust(20)


@pytest.mark.parametrize("kind", [Status, Health])
def test_order_encodings_and_formats_for_numbers_are_those_of_the_number(kind):
    for number, one in enumerate(kind):
        assert one == number
        assert kind(number) is one
        assert json.dumps(one) == msgspec.json.encode(one).decode() == str(number)
        assert f"{one:d}" == f"{one:.0f}" == str(number)
    assert sorted(reversed(kind)) == list(kind)


def test_a_health_is_ordered_among_the_texts_of_an_instance():
    assert [each for each in HEALTHS if each >= Health.CRITICAL] == ["critical", "maint"]
    assert [each for each in HEALTHS if each > Health.CRITICAL] == ["maint"]
    assert [each for each in HEALTHS if each <= Health.WARNING] == ["passing", "warning"]
    assert [each for each in HEALTHS if each < Health.WARNING] == ["passing"]
    with pytest.raises(TypeError, match="'ill' is no health"):
        _ = Health.WARNING < "ill"


def test_a_health_is_accepted_wherever_its_text_is(serf_cluster):
    class Reader:
        def __init__(self, agent):
            self.agent = agent

    cluster = serf_cluster(2)
    agent = cluster.load(Reader).agent
    cluster.set_service("n2", "web", Health.CRITICAL, port=80)
    assert not agent.registry.provide("reader", {"db": ProvidedInstance({}, status=Health.WARNING)})
    cluster.run(5)
    assert [each.health for each in agent.services()] == [Health.WARNING, Health.CRITICAL]
