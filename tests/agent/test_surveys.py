"""Many clients that ask at the same time all get a healthy member's long answer."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from serfd.agent import asking, surveys
from serfd.agent.asking import NoAnswer
from serfd.agent.surveys import ANSWER_TIME, PART_SIZE, LongTopic
from serfd.base.bounded import BoundedMap
from serfd.features.status.feature import StatusFeature
from serfd.features.status.long_question import LongQuestion
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator

LONG = 3 * PART_SIZE


class Ask(LongQuestion, frozen=True):
    size: int = LONG


class ForgetfulTopic(LongTopic):
    """Forgets as a busy member does: each long answer pushes out the 16th before it."""

    def _listen(self):
        self._being_read = BoundedMap(16)
        super()._listen()

    def _part_for(self, member, question):
        reader = (member, question.serial)
        content = self._being_read.get(reader)
        if content is None:
            if question.offset:
                return NoAnswer.SILENT
            content = asking.pack(self._reply(member, question))
            if len(content) > PART_SIZE:
                self._being_read[reader] = content
        return surveys._Part(len(content), content[question.offset :][:PART_SIZE])


class Members:
    """n1 answers with the bytes that are asked for, and the others ask it."""

    def __init__(self, cluster, size, kind=LongTopic):
        self.cluster = cluster
        self.replies = 0
        agents = [cluster._hosts[f"n{number + 1}"].daemon.agent for number in range(size)]
        self.answerer = kind(agents[0], "/test", Ask, bytes, self._reply)
        self.askers = [LongTopic(agent, "/test", Ask, bytes, self._reply) for agent in agents[1:]]

    def _reply(self, asker, question):
        self.replies += 1
        return bytes(question.size)

    def begin(self, sizes):
        """Let each of the others ask for answers of these sizes."""
        asks = [topic.ask("n1", Ask(size=size)) for size in sizes for topic in self.askers]
        return [Deferred.fromCoroutine(ask) for ask in asks]

    def finish(self, asks):
        """Return the answers, and the seconds until the last."""
        began = self.cluster.now
        answers = [self.cluster._wait.deferred(ask, takes=30) for ask in asks]
        return answers, self.cluster.now - began

    def part(self, serial, offset, size=LONG):
        return self.answerer._part_for("n2", Ask(serial, offset, size))


@pytest.mark.parametrize("kind", [LongTopic, ForgetfulTopic])
def test_forty_clients_of_one_member_cost_forty_replies_and_no_timeout(serf_cluster, kind):
    members = Members(serf_cluster(2), 2, kind)
    answers, seconds = members.finish(members.begin([LONG] * 40))
    assert answers == [bytes(LONG)] * 40
    assert members.replies == 40
    assert seconds < ANSWER_TIME
    (asker,) = members.askers
    assert not asker._turns._running
    assert not asker._turns._waiting


def test_the_clients_of_five_members_cost_no_timeout(serf_cluster):
    members = Members(serf_cluster(6), 6)
    answers, seconds = members.finish(members.begin([LONG] * 8))
    assert answers == [bytes(LONG)] * 40
    assert seconds < ANSWER_TIME


@pytest.mark.parametrize("sizes", [[LONG] * 8, [1, LONG] * 8])
def test_an_answer_that_a_member_has_dropped_is_fetched_again(serf_cluster, sizes):
    members = Members(serf_cluster(6), 6, ForgetfulTopic)
    answers, _ = members.finish(members.begin(sizes))
    assert answers == [bytes(size) for size in sizes for _ in members.askers]
    assert members.replies > len(answers)


def test_the_parts_of_two_answers_are_not_mixed(serf_cluster):
    class Replacing(ForgetfulTopic):
        def _part_for(self, member, question):
            part = super()._part_for(member, question)
            if members.replies == 1:  # as for a copy of the question, after a drop
                self._being_read[member, question.serial] = asking.pack(b"x" * 2 * LONG)
            return part

    members = Members(serf_cluster(2), 2, Replacing)
    assert members.finish(members.begin([LONG]))[0] == [bytes(LONG)]


def test_a_member_that_never_sends_the_rest_is_silent(serf_cluster, monkeypatch):
    monkeypatch.setattr(surveys, "KEPT_MAX", 0)
    members = Members(serf_cluster(2), 2)
    assert members.finish(members.begin([LONG]))[0] == [NoAnswer.SILENT]
    assert members.replies == surveys.ATTEMPTS_MAX


def test_the_timeouts_of_a_silent_member_do_not_add_up(serf_cluster):
    members = Members(serf_cluster(2), 2)
    with members.cluster.simulation.partition({"n1"}):
        answers, seconds = members.finish(members.begin([LONG] * 100))
    assert answers == [NoAnswer.SILENT] * 100
    assert seconds < 3 * ANSWER_TIME


def test_short_answers_wait_for_one_round_trip_at_most(serf_cluster):
    members = Members(serf_cluster(2), 2)
    (asker,) = members.askers
    asks = members.begin([1] * 100)
    waiting = []
    asks[0].addCallback(lambda _: waiting.extend(asker._turns._waiting))
    members.finish(asks)
    assert not waiting


def test_clients_that_go_away_hold_up_no_other(serf_cluster):
    members = Members(serf_cluster(2), 2)
    asks = members.begin([LONG] * 20)
    for ask in reversed(asks[:12]):
        ask.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert members.finish(asks[12:])[0] == [bytes(LONG)] * 8


def test_a_slow_reader_keeps_its_answer_and_can_repeat_its_last_question(serf_cluster, monkeypatch):
    monkeypatch.setattr(surveys, "KEPT_MAX", 2)
    members = Members(serf_cluster(1), 1)
    parts = []
    for number, offset in enumerate([0, PART_SIZE, 2 * PART_SIZE, LONG, LONG], start=1):
        parts.append(members.part(0, offset))
        members.part(number, 0)
    assert asking.unpack(b"".join(part.content for part in parts[:-1]), bytes) == bytes(LONG)
    assert parts[-1] == parts[-2]
    assert members.part(0, 0) is NoAnswer.SILENT  # a late copy makes no other answer


def test_only_unread_answers_count_towards_the_limit_of_bytes(serf_cluster, monkeypatch):
    monkeypatch.setattr(surveys, "KEPT_SIZE_MAX", 2 * LONG + PART_SIZE)
    members = Members(serf_cluster(1), 1)
    members.part(0, 0)
    for serial in range(1, 10):
        members.part(serial, 0)
        members.part(serial, LONG)
    members.part(10, 0)
    assert members.part(0, PART_SIZE) is not NoAnswer.SILENT
    members.part(11, 0)
    assert members.part(10, PART_SIZE) is NoAnswer.SILENT


@pytest.mark.parametrize("since", [0, 3600])
def test_forty_lists_of_all_deliveries_name_no_healthy_member(serf_cluster, since):
    cluster = serf_cluster(2, hook_timeout="5m")
    agent = cluster._hosts["n1"].daemon.agent
    operator = Operator(cluster)
    cluster.load(operator.plugin, on=["n1", "n2"])
    operator.slow = {"v0"}
    operator.send(*(f"v{number}" for number in range(15)), wait=0.1)
    alone = Client(cluster).unfinished(since=since)
    survey = StatusFeature.of(agent).delivery_survey
    reads = [Deferred.fromCoroutine(survey.read("", since)) for _ in range(40)]
    listings = [cluster._wait.deferred(read) for read in reads]
    operator.slow.clear()
    assert [listing["Unanswered"] for listing in listings] == [{}] * 40
    assert {len(listing["Deliveries"]) for listing in listings} == {len(alone["Deliveries"])}
