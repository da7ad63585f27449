"""`agent.ask` and `agent.answer`, in the daemon's process and in a plugin's own."""

import asyncio
import re
from pathlib import Path

import pytest
from twisted.internet.defer import CancelledError

from serfd.hooks import Encoding, NoAnswer, Struct, Topic, hookimpl


class Sum(Struct):
    numbers: list[int]


SUM = Topic("sum", Sum, tuple[str, int])


class Adder:
    def __init__(self, agent):
        self.agent, self.askers, self.delay = agent, [], 0
        self.end = agent.answer(SUM, self.add)

    async def add(self, member, question):
        self.askers.append(member)
        await asyncio.sleep(self.delay)
        return self.agent.name, sum(question.numbers)

    @hookimpl
    async def user_event(self):
        await asyncio.sleep(5)


@pytest.fixture(params=[False, True], ids=["in the daemon", "own process"])
def adders(request, serf_cluster):
    cluster = serf_cluster(3)
    return cluster, *cluster.load(Adder, on=["n1", "n2"], own_process=request.param)


def outcome(cluster, asked):
    """Return the result of a question, and the seconds that it took."""
    results, began = [], cluster.now
    asked.addBoth(lambda result: results.append((result, round(cluster.now - began, 1))))
    cluster.run(20)
    return results[0]


def ask(cluster, asker, member, topic=SUM, **options):
    return outcome(cluster, asker.agent.ask(member, topic, Sum([1, 2]), **options))


def memberlist(cluster, name):
    return cluster.simulation.processes[name].node.memberlist


def lose_questions(cluster, name, count):
    """Return the list of the times at which a member loses its next questions."""
    questions, times, began = memberlist(cluster, name).questions, [], cluster.now
    received = questions.received

    def receive(*ping):
        if len(times) < count:
            times.append(round(cluster.now - began, 1))
        else:
            received(*ping)

    questions.received = receive
    return times


def test_a_member_answers_and_learns_who_asks(adders):
    cluster, n1, n2 = adders
    assert ask(cluster, n1, "n2") == (("n2", 3), 0)
    assert n2.askers == ["n1"]


def test_a_node_asks_itself_without_the_network(adders):
    cluster, n1, _ = adders
    lose_questions(cluster, "n1", 100)
    assert ask(cluster, n1, "n1") == (("n1", 3), 0)


def test_a_member_without_the_plugin_or_the_topic_is_absent(adders):
    cluster, n1, n2 = adders
    assert ask(cluster, n1, "n3") == (NoAnswer.ABSENT, 0)
    assert ask(cluster, n1, "n2", Topic("product", Sum, int)) == (NoAnswer.ABSENT, 0)
    n2.end()
    assert ask(cluster, n1, "n2") == (NoAnswer.ABSENT, 0)


def test_a_member_that_acks_a_question_like_any_ping_is_too_old(adders):
    cluster, n1, _ = adders
    old = memberlist(cluster, "n3")
    old.questions.received = old.prober.answer_ping
    assert ask(cluster, n1, "n3") == (NoAnswer.TOO_OLD, 0)


def test_a_lost_question_is_repeated(adders):
    cluster, n1, _ = adders
    lose_questions(cluster, "n2", 2)
    assert ask(cluster, n1, "n2") == (("n2", 3), 0.5)


def test_a_silent_member_is_asked_less_often_until_the_deadline(adders):
    cluster, n1, _ = adders
    times = lose_questions(cluster, "n2", 100)
    assert ask(cluster, n1, "n2", timeout=7, interval=0.5) == (NoAnswer.SILENT, 7)
    assert times == [0, 0.5, 1, 1.5, 2, 4, 6]
    assert ask(cluster, n1, "nobody") == (NoAnswer.SILENT, 2)


def test_a_cancelled_question_is_not_repeated(adders):
    cluster, n1, _ = adders
    times = lose_questions(cluster, "n2", 100)
    (asked := n1.agent.ask("n2", SUM, Sum([]))).cancel()
    assert outcome(cluster, asked)[0].type is CancelledError
    assert times == [0]


@pytest.mark.parametrize("topic", [Topic("sum", Sum, float), Topic("sum", list[int], int)])
def test_a_member_whose_topic_has_other_types_is_silent(adders, topic):
    cluster, n1, n2 = adders
    n2.agent.answer(topic, lambda *_: 1)
    n2.end()  # it was replaced, and so ends nothing
    assert ask(cluster, n1, "n2") == (NoAnswer.SILENT, 2)


def test_repetitions_do_not_start_a_slow_coroutine_again(adders):
    cluster, n1, n2 = adders
    n2.delay = 3
    assert ask(cluster, n1, "n2", timeout=5) == (("n2", 3), 3)
    assert n2.askers == ["n1"]


@pytest.mark.parametrize(
    ("question", "options", "complaint"),
    [
        ("1 + 2", {}, "does not suit its topic: Expected `object`, got `str`"),
        (Sum([1] * 1024), {}, "has 1036 bytes, expected at most 1024"),
        (Sum([]), {"timeout": 0}, "timeout is 0 s"),
        (Sum([]), {"interval": float("nan")}, "interval is nan, expected a number of seconds"),
    ],
)
def test_an_invalid_question_is_refused_at_once(adders, question, options, complaint):
    with pytest.raises(ValueError, match=complaint):
        adders[1].agent.ask("n2", SUM, question, **options)


def test_an_invalid_answer_is_an_error_of_the_plugin_that_gives_it(adders):
    cluster, n1, n2 = adders
    n2.agent.answer(SUM, lambda *_: ("n" * 1024, 1))
    with cluster.errors_allowed():
        assert ask(cluster, n1, "n2") == (NoAnswer.SILENT, 2)
    assert "the answer has 1029 bytes" in cluster.stats(on="n2").last_error


def test_a_plugin_answers_until_it_has_stopped_and_then_its_successor(adders):
    cluster, n1, n2 = adders
    results = []
    cluster.simulation.user_event("n2", "work", b"", coalesce=False)
    cluster.run(1)
    n1.agent.later(1, lambda: n1.agent.ask("n2", SUM, Sum([7])).addCallback(results.append))
    cluster.unload(on="n2")
    assert (results, n2.askers) == ([("n2", 7)], ["n1"])
    assert ask(cluster, n1, "n2") == (NoAnswer.ABSENT, 0)
    cluster.load(Adder, on="n2")
    assert ask(cluster, n1, "n2") == (("n2", 3), 0)


@pytest.mark.slow
def test_questions_that_were_never_answered_do_not_pile_up(adders):
    cluster, n1, _ = adders
    lost = lose_questions(cluster, "n2", 1000)
    for _ in range(10):
        assert ask(cluster, n1, "n2")[0] is NoAnswer.SILENT
    assert memberlist(cluster, "n1").sizes()["questions"][0] == len(lost) / 10


def test_a_topic_talks_with_a_plugin_that_sends_plain_questions(adders):
    cluster, n1, n2 = adders
    text = Encoding(str.encode, bytes.decode)
    answers = []
    n1.agent.answer(topic := Topic("", text, text), lambda _, word: word.upper())
    n2.agent.follow_questions(
        lambda question: n2.agent.answer_member(question, question.payload[::-1]),
        lambda _, answer: answers.append(answer),
    )
    n2.agent.ask_member("n1", b"quiet")
    assert outcome(cluster, n1.agent.ask("n2", topic, "ward")) == ("draw", 0)
    assert outcome(cluster, n2.agent.ask("n1", topic, "both")) == ("BOTH", 0)
    assert answers == [b"QUIET"]


def test_the_example_in_the_manual_asks_a_member(serf_cluster, tmp_path):
    page = (Path(__file__).parents[2] / "docs/reference/plugin-toolkit.md").read_text()
    code = re.search(r"## Asking one member.*?```python\n(.*?)```", page, re.DOTALL)[1]
    (tmp_path / "room.py").write_text(code)
    cluster = serf_cluster(3)
    cluster.load(tmp_path / "room.py", on=["n1", "n2"])
    cluster.user_event("room", "n2")
    cluster.user_event("room", "n3")
    assert re.search(r"n2 has \d+ bytes free", cluster.log)
    assert "n3 is absent" in cluster.log


class SlowAdder(Adder):
    class Settings(Struct):
        start: str = "quick"

    def __init__(self, agent, settings):
        super().__init__(agent)
        self.settings = settings

    @hookimpl
    async def start(self):
        if self.settings.start != "quick":
            await asyncio.sleep(1)
        if self.settings.start == "without the topic":
            self.end()
        assert self.settings.start != "failing"


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(
    ("start", "expected"),
    [("slow", ("n2", 3)), ("without the topic", NoAnswer.ABSENT), ("failing", NoAnswer.ABSENT)],
)
def test_a_plugin_that_a_reload_replaces_is_not_absent_before_its_start_has_ended(
    serf_cluster, own_process, start, expected
):
    cluster, results = serf_cluster(2), []
    asker, _ = cluster.load(SlowAdder, on=["n1", "n2"], own_process=own_process)
    began = cluster.now

    def ask_during_the_start():
        asked = asker.agent.ask("n2", SUM, Sum([1, 2]))
        asked.addCallback(lambda result: results.append((result, cluster.now - began >= 1)))

    asker.agent.later(0.5, ask_during_the_start)
    with cluster.errors_allowed():
        cluster.reload(on="n2", start=start, own_process=own_process)
        cluster.run(1)
        cluster.unload(on="n2")
    assert results == [(expected, True)]


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize(
    ("start", "expected"),
    [("slow", ("n2", 3)), ("without the topic", NoAnswer.ABSENT), ("failing", NoAnswer.ABSENT)],
)
def test_the_plugin_of_a_starting_daemon_is_not_absent_before_its_start_has_ended(
    serf_cluster, own_process, start, expected
):
    cluster, results = serf_cluster(2), []
    asker, _ = cluster.load(SlowAdder, on=["n1", "n2"], own_process=own_process)

    def ask_during_the_start():
        asked = asker.agent.ask("n2", SUM, Sum([1, 2]))
        asked.addCallback(lambda result: results.append((result, cluster.now - began >= 1)))

    with cluster.errors_allowed():
        cluster.reload(on="n2", start=start, own_process=own_process)
        cluster.stop("n2")
        began = cluster.now
        asker.agent.later(0.5, ask_during_the_start)
        cluster.restart("n2")
        cluster.run(1)
        cluster.unload(on="n2")
    assert results == [(expected, True)]
