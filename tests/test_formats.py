"""Messages of a later release. tests/storage/test_every_file.py has the stored files."""

from typing import Literal

import msgpack
import pytest
from msgspec import Struct

from serfd.agent.problem_list import ProblemList
from serfd.events import Service
from serfd.hooks import LongTopic, hookimpl
from serfd.serf.own_tags import OwnTags
from serfd.wire import service_messages as wire
from serfd.wire.serf_messages import after_tags, decode_tags
from tests.sim.clusters import make

ROW = ["web", "web", 80, "", [], {}, 1, []]
DIGEST = bytes(range(15))


class Ask(Struct):
    serial: int = 0
    offset: int = 0


class Fruit(Struct):
    kind: Literal["apple", "pear"]


class Basket:
    def __init__(self, agent):
        self.agent, self.content = agent, []

    @hookimpl
    def start(self):
        self.topic = LongTopic(self.agent, "fruit", Ask, list[Fruit], lambda *_: self.content)

    @hookimpl
    async def user_event(self):
        if self.agent.name == "n1":
            self.answers = await self.topic.survey(["n2"], Ask())


def test_an_unknown_part_of_an_answer_costs_at_most_its_entry_and_is_named(serf_cluster):
    cluster = serf_cluster(2)
    asker, other = cluster.load(Basket, on=["n1", "n2"])
    other.content = [{"kind": "fig"}, {"kind": "pear", "size": 2}, {"kind": "apple"}]
    cluster.user_event("ask")
    assert asker.answers == {"n2": [Fruit("pear"), Fruit("apple")]}
    (problem,) = asker.agent.problems()
    assert problem.cause.startswith("the answers about fruit of n2 have parts")
    assert problem.cause.endswith(
        "0 is left out (Invalid enum value 'fig' - at `$.kind`); 1/size is ignored"
    )
    del other.content[:2]
    cluster.user_event("ask again")
    assert asker.agent.problems() == []


def test_an_unknown_field_costs_nothing_and_a_further_column_costs_its_instance():
    rows = [[*ROW, {"later": 1}], ["api", *ROW[1:], {}, "tenth"]]
    valid, faults = wire.decode_definitions(msgpack.packb(rows))
    assert valid == {0: Service(id="web", name="web", port=80)}
    assert (faults[0], faults[1][:11]) == ("the field 'later' is ignored", "instance 2:")


@pytest.mark.parametrize("count", [0, 13, 14, 15, 16])
def test_the_full_digest_is_no_tag(count):
    tags = OwnTags({f"t{n}": "" for n in range(count)}, protocol=5)
    tags.announce("1AAAA")
    before = tags.meta
    tags.announce("1AAAA", DIGEST)
    assert (wire.full_digest_in(before), wire.full_digest_in(tags.meta)) == (None, DIGEST)
    assert (decode_tags(tags.meta), after_tags(tags.meta)) == (
        decode_tags(before),
        after_tags(before),
    )


def test_the_full_digest_gives_way_to_tags():
    tags = OwnTags({"long": "x" * 470}, protocol=5)
    tags.announce("1AAAA", DIGEST)
    assert (wire.full_digest_in(tags.meta), tags.hides_later_fields) == (None, True)
    tags.replace({})
    assert (wire.full_digest_in(tags.meta), tags.hides_later_fields) == (DIGEST, False)


def test_a_member_passes_on_unknown_fields_and_the_older_definitions(monkeypatch):
    cluster = make(2, 1)
    origin, reader = (cluster.processes[key] for key in ("n0", "n1"))
    full, older = msgpack.packb([[*ROW, {"later": 1}]]), msgpack.packb([ROW])
    monkeypatch.setattr(wire, "encode_row", lambda _: full[1:])  # as a later release would
    cluster.issue(
        origin, origin.node.publish_services(cluster.now, [Service(id="web", name="web")])
    )
    cluster.run_until(lambda: reader.node.member("n0").services, 5.0)
    for definitions in full, older:
        answer = reader.node.layer.services.answer(wire.digest_of(definitions))
        assert msgpack.unpackb(answer) == [definitions]
    (problem,) = ProblemList(reader.node, 7946, lambda: 0).current([])
    assert (problem.kind, "of n0" in problem.cause, "'later'" in problem.cause) == (
        "format",
        True,
        True,
    )
