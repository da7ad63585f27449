"""The formats of docs/spec/services.md, which nodes of different releases must agree on."""

from base64 import b64encode
from hashlib import sha256

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from serfd.events import Service
from serfd.protocol.wire import service_messages as wire
from tests.protocol.wire.service_samples import DEFINITIONS, ROW


def test_definitions_and_tag_are_as_specified():
    web = Service(
        id="w1", name="web", port=80, address="::1", tags=("t",), meta={"b": "2", "a": "1"},
        weight=3, checks=("c",), health="critical",
    )  # fmt: skip
    services = [web, Service(id="d", name="db", health="warning")]
    assert wire.encode_definitions(services) == DEFINITIONS
    expected = b64encode(sha256(DEFINITIONS).digest()[:15] + b"\x06\0\0").decode()
    assert wire.encode_tag(wire.digest_of(DEFINITIONS), services) == "1" + expected


@pytest.mark.parametrize("text", ["", "1", "1AAAA", "2" + "A" * 24, "1" + "é" * 24, "1\udc80"])
def test_another_value_of_the_tag_announces_nothing(text):
    assert wire.decode_tag(text) is None


@pytest.mark.parametrize(
    ("position", "value"),
    [
        (0, ""),
        (1, "x" * 256),
        (2, 65_536),
        (3, "a b"),
        (4, ["\n"]),
        (5, {"a": "\0"}),
        (6, -1),
        (5, {"serfd~whole": "a"}),
    ],
)
def test_an_instance_that_a_node_would_refuse_as_its_own_is_left_out(position, value):
    invalid = ["w0", *ROW[1:]]
    invalid[position] = value
    valid, faults = wire.decode_definitions(msgpack.packb([invalid, ROW]))
    assert {position: each.id for position, each in valid.items()} == {1: "w1"}
    assert len(faults) == 1


def test_of_two_instances_with_one_id_the_first_counts():
    valid, faults = wire.decode_definitions(msgpack.packb([ROW, ROW]))
    assert ([*valid], faults) == ([0], ["two instances have the same id, 'w1'"])


@given(st.text(st.sampled_from("␛{}a0 é\xa0\u200d\U000efffd"), min_size=1, max_size=20))
@example("␛{a0}")
def test_printable_text_arrives_unchanged_and_travels_escaped(text):
    sent = Service(id=text, name=text, tags=(text,), meta={text: text}, checks=(text,))
    data = wire.encode_definitions([sent])
    assert wire.decode_definitions(data) == ({0: sent}, [])
    [[instance, name, _, _, tags, meta, _, checks]] = msgpack.unpackb(data)
    assert "".join((instance, name, *tags, *meta, *meta.values(), *checks)).isprintable()
    if text.isprintable() and "␛{" not in text:
        assert name == text


@pytest.mark.parametrize("text", ["␛{0a}", "␛{d800}", "␛{110000}", "␛{"])
def test_an_escape_cannot_bring_in_what_is_not_printable(text):
    valid, _ = wire.decode_definitions(msgpack.packb([[text, *ROW[1:]]]))
    assert valid[0].id == text
