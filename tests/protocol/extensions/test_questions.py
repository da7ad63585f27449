"""Questions of plugins on the wire."""

from functools import partial

import pytest

from serfd.protocol.gossip.questions import Question, Questioner
from serfd.protocol.wire.swim_messages import Ping, encode
from serfd.sim.cluster import Cluster


class Side:
    """The plugin `p` of one node."""

    def __init__(self, cluster, name):
        self.cluster, self.process = cluster, cluster.processes[name]
        self.questions, self.answers = [], []
        self.call("follow", "p", Questioner(self.questions.append, self._answered))

    def _answered(self, question, answer):
        self.answers.append((question.member, question.payload, answer))

    def call(self, method, *args):
        node = self.process.node
        step = partial(getattr(node.memberlist.questions, method), *args)
        self.cluster.issue(self.process, node.call(self.cluster.now, step))
        self.cluster.run(0.1)


@pytest.fixture
def sides():
    cluster = Cluster(2, 1)
    return Side(cluster, "n0"), Side(cluster, "n1")


def test_a_question_reaches_the_plugin_of_the_same_name_and_is_answered_once(sides):
    asker, asked = sides
    asker.call("ask", "p", Question("n1", b"why?"))
    (question,) = asked.questions
    assert (question.member, question.payload, asker.answers) == ("n0", b"why?", [])
    for _ in range(2):
        asked.call("answer", question, b"because")
    assert asker.answers == [("n1", b"why?", b"because")]


def test_a_member_without_the_plugin_sends_an_empty_answer(sides):
    asker, asked = sides
    asked.call("follow", "p", None)
    asker.call("ask", "p", Question("n1", b"why?"))
    assert (asked.questions, asker.answers) == ([], [("n1", b"why?", b"")])


@pytest.mark.parametrize(
    ("sender", "field", "dropped"),
    [
        ("stranger", b"\xc1\x01\x92\xc4\x01p\xc4\x00", 0),
        ("n0", b"\xc1\x02\x92\xc4\x01p\xc4\x00", 1),
        ("n0", b"\xc1\x01\x92\xc4", 1),
    ],
)
def test_a_strangers_question_is_ignored_and_an_invalid_one_dropped(sides, sender, field, dropped):
    asker, asked = sides
    ping = Ping(1, "n1", asker.process.addr, asker.process.address.port, sender, question=field)
    asked.process.node.packet_received(asked.cluster.now, encode(ping), asker.process.address)
    asked.call("ask", "p", Question("nobody", b""))
    assert (asked.questions, asked.process.machine.symptoms.dropped) == ([], dropped)
