"""Questions to one member, and their answers, have the bytes that the last release reads."""

from unittest.mock import Mock

import pytest

from plugins.runner.deploys import status_poll
from plugins.webhook import questions as webhook
from serfd.agent import surveys
from serfd.features.failover.operations import questions as resources
from serfd.features.failover.operations.resources import Resources
from serfd.features.services.drain.topic import DRAINS
from serfd.protocol.wire.drain_messages import Count, Counted

RESOURCES = Resources(Mock())._topic._topic


@pytest.mark.parametrize(
    ("topic", "name", "question", "asked", "answer", "answered"),
    [
        (
            status_poll._TOPIC, "",
            (1, "run", "job"), b"\x93\x01\xa3run\xa3job",
            status_poll.DeployState.WAITING, b"waiting",
        ),
        (
            webhook._TOPIC, "",
            [b"a" * 12, b"b" * 12], b"a" * 12 + b"b" * 12,
            [webhook.PostAnswer(webhook.PostState.DONE, 300, 5, b"n1")],
            b"\x91\x94\x03\xcd\x01\x2c\x05\xc4\x02n1",
        ),
        (
            RESOURCES, "/resources",
            resources.ReportsQuestion("p", "n\udcff", 2.0, 7),
            b"\x97\xa1p\xa2n\xff\xcb\x40" + bytes(7) + b"\x07\x00\x00\xc0",
            surveys._Part(1, b"\x90"), b"\x92\x01\xc4\x01\x90",
        ),
        (
            DRAINS, "~drain",
            Count(7, "web"), b"\x93\x03\x07\xa3web",
            Counted(1, 0), b"\x93\x04\x01\x00",
        ),
    ],
    ids=["runner", "webhook", "resources", "drain"],
)  # fmt: skip
def test_a_topic_keeps_its_bytes(topic, name, question, asked, answer, answered):
    assert topic.name == name
    assert (topic.question.encode(question), topic.question.decode(asked)) == (asked, question)
    assert (topic.answer.encode(answer), topic.answer.decode(answered)) == (answered, answer)


def test_a_question_about_resources_may_end_before_its_last_field():
    asked = b"\x96\xa1p\xa1n\xcb\x40" + bytes(7) + b"\x07\x00\x00"
    assert RESOURCES.question.decode(asked) == resources.ReportsQuestion("p", "n", 2.0, 7)
