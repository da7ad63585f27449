"""Messages of a later release. tests/system/storage/test_every_file.py has the stored files."""

import json
from functools import partial
from typing import Literal

import msgpack
import pytest
from msgspec import Struct

from serfd.agent.problem_list import ProblemList
from serfd.events import Service
from serfd.features.services.drain.order_messages import Reply
from serfd.hooks import LongTopic, Topic, hookimpl
from serfd.protocol.extensions.leases import votes
from serfd.protocol.formats import NAMED_MAX
from serfd.protocol.gossip.questions import Question
from serfd.protocol.gossip.symptoms import SYMPTOM_TIME
from serfd.protocol.wire import service_messages as wire
from serfd.protocol.wire import watch_messages
from serfd.protocol.wire.ballots import Ballot
from serfd.protocol.wire.service_transfers import NO_BASE, encode_request
from tests.plugins.agents import Idle
from tests.sim.clusters import make

ROW = ["web", "web", 80, "", [], {}, 1, []]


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


def causes(cluster, name):
    return [it.cause for it in cluster.plugin(on=name).agent.problems()]


def send(cluster, topic, message):
    """Send a question from n2 to n1, and return the answers."""
    answers, question = [], Question("n1", msgpack.packb(message))
    daemon = cluster.plugin(on="n2").agent._agent
    daemon.ask_member(topic, question, lambda _, answer: answers.append(answer))
    cluster.run(1)
    return answers


ORDER = {"enable": True, "wait": False}


@pytest.mark.parametrize(
    ("topic", "message", "is_answered", "named"),
    [
        ("~drain", [3, 1, "web"], True, ""),
        ("~drain", [3, 1, "web", "later"], True, "drain/3 is ignored"),
        ("~drain", [99, 1], True, "a message about drain is left out"),
        ("/maint", [1, 0, 5, ORDER], True, ""),
        ("/maint", [1, 0, 5, ORDER | {"later": 1}], True, "maint/3/later is ignored"),
        ("/status", [1, 0, "later"], True, "status/2 is ignored"),
        ("/check", 5, False, "a message about check is left out"),
    ],
)
def test_the_unknown_part_of_a_question_is_named(serf_cluster, topic, message, is_answered, named):
    cluster = serf_cluster(2)
    cluster.load(Idle, on=["n1", "n2"])
    assert bool(send(cluster, topic, message)) is is_answered
    expected = f"the messages of n2 have parts that this serfd does not know: {named}"
    assert (causes(cluster, "n1"), causes(cluster, "n2")) == ([expected] if named else [], [])


@pytest.mark.parametrize("own_process", [False, True])
def test_an_unknown_key_of_a_jobs_report_is_named(serf_cluster, own_process):
    cluster = serf_cluster(2)
    jobs = {"sweep": {"command": ["true"], "unsigned": True}}
    cluster.load("runner", own_process=own_process, jobs=jobs)
    report = {"id": "0123456789abcdef", "node": "n2", "ok": True}
    cluster.user_event("run-done", json.dumps(report))
    idle = cluster.load(Idle)
    assert idle.agent.problems() == []
    cluster.user_event("run-done", json.dumps(report).encode()[:-1] + b',"next\xff":[1]}')
    assert [it.cause for it in idle.agent.problems()] == [
        "the messages of n2 have parts that this serfd does not know: runner/next\ufffd is ignored"
    ]


def test_unknown_parts_of_questions_are_limited_and_forgotten(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(Idle, on=["n1", "n2"])
    for number in range(2 * NAMED_MAX):
        send(cluster, "/maint", [1, 0, 5, ORDER | {f"later{number}": 1}])
    (cause,) = causes(cluster, "n1")
    assert cause.endswith("maint/3/later2 is ignored; and 1 more")
    cluster.run(SYMPTOM_TIME)
    assert causes(cluster, "n1") == []
    send(cluster, "/status", [1, 0, "later"])
    assert causes(cluster, "n1")[0].endswith("does not know: status/2 is ignored")


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(("kind", "is_named"), [(Reply, True), (Ask, False)])
def test_an_unknown_key_of_an_answer_is_named_unless_its_type_is_a_plugins(
    serf_cluster, kind, is_named, own_process
):
    class Asker(Idle):
        @hookimpl
        def start(self):
            self.agent.answer(Topic("it", bool, dict), lambda *_: {"later": 1})

        @hookimpl
        async def user_event(self):
            self.answer = await self.agent.ask("n2", Topic("it", bool, kind), question=True)

    cluster = serf_cluster(2)
    asker, _ = cluster.load(Asker, on=["n1", "n2"], own_process=own_process)
    cluster.user_event("ask")
    assert asker.answer == kind()
    assert ["asker it/later is ignored" in it for it in causes(cluster, "n1")] == [True] * is_named


@pytest.mark.parametrize("later", [{}, {b"Later": 1}])
def test_an_unknown_key_of_a_heartbeat_is_named_and_costs_nothing(serf_cluster, monkeypatch, later):
    def encode_as_a_later_release(message):
        content = encode(message)
        if not isinstance(message, watch_messages.Heartbeat):
            return content
        fields = msgpack.unpackb(content[1:], raw=True) | later
        return content[:1] + msgpack.packb(fields, use_bin_type=False)

    encode = watch_messages.encode
    monkeypatch.setattr(watch_messages, "encode", encode_as_a_later_release)
    cluster = serf_cluster(3, fail_after="2s")
    first, *_ = cluster.load(Idle, on=cluster.names)
    cluster.run(5)
    named = "the messages of n2, n3 have parts that this serfd does not know: heartbeat/Later"
    assert causes(cluster, "n1") == [f"{named} is ignored"] * len(later)
    assert first.agent.fail_after == 2


@pytest.mark.parametrize("further", [0, 1, 5])
@pytest.mark.parametrize(("what", "reader"), [("ballot", "n1"), ("vote", "n0")])
def test_further_elements_of_a_ballot_or_vote_are_named(monkeypatch, what, reader, further):
    def encode_as_a_later_release(*message):
        content = encode(*message)
        elements = [*msgpack.unpackb(content[2:]), *range(further)]
        return content[:2] + msgpack.packb(elements)

    encode, heard, cluster = getattr(votes, f"encode_{what}"), [], make(2, 1)
    monkeypatch.setattr(votes, f"encode_{what}", encode_as_a_later_release)
    asker, longest = cluster.processes["n0"], Ballot(b"key", 1, 1, 5.0, restart_wait=1.0)
    cluster.issue(
        asker,
        asker.node.call(
            cluster.now, partial(asker.node.memberlist.votes.ask, ["n1"], longest, heard.append)
        ),
    )
    cluster.run(0.1)
    problems = ProblemList(cluster.processes[reader].node, 7946, lambda: 0).current([])
    named = [it.cause.rpartition(": ")[2] for it in problems]
    assert (len(heard), named) == (1, [f"the end of a {what} is ignored"] if further else [])


def test_an_unknown_field_costs_nothing_and_a_further_column_costs_its_instance():
    rows = [[*ROW, {"later": 1}], ["api", *ROW[1:], {}, "tenth"]]
    valid, faults = wire.decode_definitions(msgpack.packb(rows))
    assert valid == {0: Service(id="web", name="web", port=80)}
    assert (faults[0], faults[1][:11]) == ("the field 'later' is ignored", "instance 2:")


def test_a_member_passes_on_unknown_fields(monkeypatch):
    cluster = make(2, 1)
    origin, reader = (cluster.processes[key] for key in ("n0", "n1"))
    full = msgpack.packb([[*ROW, {"later": 1}]])
    monkeypatch.setattr(wire, "encode_row", lambda _: full[1:])  # as a later release would
    cluster.issue(
        origin,
        origin.node.call(
            cluster.now,
            partial(origin.node.layer.services.publish, [Service(id="web", name="web")]),
        ),
    )
    cluster.run_until(lambda: reader.node.member("n0").services, 5.0)
    answer = reader.node.layer.services.answer(encode_request({wire.digest_of(full): NO_BASE}))
    assert msgpack.unpackb(answer) == [full]
    (problem,) = ProblemList(reader.node, 7946, lambda: 0).current([])
    assert (problem.kind, "of n0" in problem.cause, "'later'" in problem.cause) == (
        "format",
        True,
        True,
    )
