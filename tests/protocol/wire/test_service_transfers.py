"""Requests for definitions and their answers, as docs/spec/services.md describes them."""

import zlib
from hashlib import sha256

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.base.errors import WireError
from serfd.protocol.wire.excerpts import DEFINITIONS_MAX
from serfd.protocol.wire.service_messages import WHOLE_MAX, digest_of
from serfd.protocol.wire.service_transfers import (
    NO_BASE,
    decode_answer,
    decode_request,
    encode_answer,
    encode_request,
)
from tests.protocol.wire.transfer_samples import difference


def row(number, size=300, meta=None):
    return [f"i{number:03}", "web", 80, "", ["x" * size], meta or {}, 1, []]


def by_digest(*definitions):
    return {digest_of(each): each for each in definitions}


def test_a_request_names_its_bases_in_reverse():
    wanted, base = b"w" * 15, bytes(range(15))
    request = encode_request({wanted: base})
    assert request == wanted + b"\xff" * 15 + base[::-1]
    assert decode_request(request) == {wanted: base}


@pytest.mark.parametrize("size", [14, 15, 129 * 15])
def test_a_request_has_whole_digests_a_separator_and_a_limit(size):
    with pytest.raises(WireError):
        decode_request(bytes(size))


def test_a_difference_has_only_the_rows_that_its_base_lacks():
    old, new = msgpack.packb([row(1), row(2), row(3)]), msgpack.packb([row(2), row(9), row(3)])
    answer = encode_answer({digest_of(new): digest_of(old)}, by_digest(old, new))
    [[base, packed]] = msgpack.unpackb(answer)
    assert base == digest_of(old)
    assert msgpack.unpackb(zlib.decompress(packed)) == [0, 2, msgpack.packb(row(9)), 3]


definitions = st.binary(min_size=600, max_size=700) | st.lists(st.integers(0, 30)).map(
    lambda numbers: msgpack.packb([row(each) for each in numbers])
)


@given(definitions, definitions, st.booleans())
def test_any_definitions_arrive_unchanged_from_any_base(old, new, has_base):
    known = by_digest(old, new) if has_base else by_digest(new)
    answer = encode_answer({digest_of(new): digest_of(old)}, known)
    assert decode_answer(answer, by_digest(old)) == by_digest(new)


def test_long_definitions_arrive_whole_and_have_the_digest_of_an_excerpt():
    rows = [row(number, 1000) for number in range(100)]
    whole = msgpack.packb(rows)
    wanted = {digest_of(whole): NO_BASE}
    last = row(63, 1000, {"serfd~whole": sha256(whole).hexdigest()[:30]})
    excerpt = msgpack.packb([*rows[:63], last])
    assert sha256(excerpt).digest()[:15] == digest_of(whole)
    assert decode_answer(encode_answer(wanted, by_digest(whole)), {}) == by_digest(whole)


def test_an_answer_leaves_out_what_does_not_fit():
    large = [b"a" * 40_000, b"b" * 40_000, b"c"]
    request = dict.fromkeys(by_digest(*large), NO_BASE)
    assert [*decode_answer(encode_answer(request, by_digest(*large)), {}).values()] == large[::2]


BASE = msgpack.packb([row(1, 60_000)])


@pytest.mark.parametrize(
    ("entries", "why"),
    [
        ([b"a" * 40_000, b"b" * 40_000], f"more than {DEFINITIONS_MAX} bytes"),
        ([difference(b"a" * 40_000)] * 2, f"more than {DEFINITIONS_MAX} bytes"),
        ([difference(*[1] * 200, base=digest_of(BASE))], f"more than {WHOLE_MAX} bytes"),
        ([difference(bytes(2 * WHOLE_MAX))], "does not end within"),
        ([difference(2, base=digest_of(BASE))], "a piece that its base lacks"),
        ([difference(0)], "a piece that its base lacks"),
        ([difference(-1, base=digest_of(BASE))], ">= 0"),
        ([[NO_BASE, b"not zlib"]], "a difference of definitions"),
        ([msgpack.packb([row(1, 70_000)])], "an instance has more than"),
    ],
)
def test_an_answer_beyond_the_limits_is_refused(entries, why):
    with pytest.raises(WireError, match=why):
        decode_answer(msgpack.packb(entries), by_digest(BASE))


@pytest.mark.parametrize(
    "answer", [b"\x91" * 60_000, b"\xdd\x7f\xff\xff\xff"], ids=["deep", "long"]
)
def test_a_malformed_answer_is_refused(answer):
    with pytest.raises(WireError):
        decode_answer(answer, {})
