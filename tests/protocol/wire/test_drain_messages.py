"""The trailer and the messages of drains, byte for byte."""

import pytest

from serfd.base.errors import WireError
from serfd.protocol.wire import drain_messages as wire
from serfd.protocol.wire.serf_messages import decode_tags, encode_tags

TAGS = encode_tags({"role": "lb"}, protocol=5)


@pytest.mark.parametrize(
    ("services", "trailer", "reads_web"),
    [
        ([], "c101", False),
        (["WEB", "web"], "c1013851", True),
        ([f"db{number}" for number in range(9)], "c1010000", True),
        (["db", ""], "c1010000", True),
    ],
)
def test_a_trailer_says_what_a_member_reads_and_is_no_tag(services, trailer, reads_web):
    meta = TAGS + wire.encode_trailer(services)
    assert meta[len(TAGS) :].hex() == trailer
    assert decode_tags(meta) == {"role": "lb"}
    assert bool(wire.decode_trailer(meta) & wire.hashes_of(["Web"])) == reads_web


@pytest.mark.parametrize("meta", [TAGS, TAGS + b"\xc1\x02", b"lb\xc1\x01", b"\xff\x81", b""])
def test_other_metadata_says_nothing(meta):
    assert wire.decode_trailer(meta) is None


def test_a_later_version_may_add_elements():
    assert wire.encode(wire.Count(7, "web")) == b"\x93\x03\x07\xa3web"
    assert wire.decode(b"\x94\x03\x07\xa3web\xc0") == wire.Count(7, "web")


@pytest.mark.parametrize("payload", [b"", b"\x91\x09", b"\x92\x03\x07", b"\x93\x03\x07\xa1\xff"])
def test_an_invalid_message_is_refused(payload):
    with pytest.raises(WireError):
        wire.decode(payload)
