"""The formats of docs/spec/services.md, which nodes of different releases must agree on."""

from base64 import b64encode
from hashlib import sha256

import msgpack
import pytest

from serfd.errors import WireError
from serfd.events import Service
from serfd.wire import service_messages as wire

ROW = ["w1", "web", 80, "::1", ["t"], {"a": "1", "b": "2"}, 3, ["c"]]
DEFINITIONS = msgpack.packb([ROW, ["d", "db", 0, "", [], {}, 1, []]])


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
    [(0, ""), (1, "x" * 256), (2, 65_536), (3, "a b"), (4, ["\n"]), (5, {"a": "\0"}), (6, -1)],
)
def test_definitions_that_a_node_would_refuse_as_its_own_are_invalid(position, value):
    with pytest.raises(WireError):
        wire.decode_definitions(msgpack.packb([[*ROW[:position], value, *ROW[position + 1 :]]]))


def test_requests_and_answers_have_limits():
    large = [b"a" * 40_000, b"b" * 40_000, b"c"]
    assert [*wire.decode_answer(wire.encode_answer(large)).values()] == large[::2]
    for answer in (msgpack.packb(large), b"\x91" * 60_000, b"\xdd\x7f\xff\xff\xff"):
        with pytest.raises(WireError):
            wire.decode_answer(answer)
    for size in (14, 129 * 15):
        with pytest.raises(WireError):
            wire.decode_request(bytes(size))
