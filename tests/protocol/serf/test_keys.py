"""Key queries: what one node answers, and the count over all nodes (spec/serf 12.1)."""

import base64

import pytest

from serfd.base.errors import CommandError
from serfd.events import QueryAnswer, QueryDone
from serfd.protocol.serf.keys import (
    INSTALL,
    KEYS_MAX,
    LIST,
    NO_KEYRING,
    NO_KEYS,
    REMOVE,
    USE,
    KeyChange,
    KeyResult,
    apply_key_query,
    decode_base64,
    truncated,
)
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import KeyRequest, KeyResponse, QueryResponse, decode, encode

A, B = bytes(16), bytes(range(32))


def base64_of(key: bytes) -> str:
    return base64.b64encode(key).decode()


@pytest.mark.parametrize(
    ("query", "key", "error", "after"),
    [
        (INSTALL, B, "", [A, B]),
        (INSTALL, A, "", [A]),
        (INSTALL, b"short", "key size must be 16, 24 or 32 bytes", [A]),
        (USE, B, "Requested key is not in the keyring", [A]),
        (REMOVE, A, "Removing the primary key is not allowed", [A]),
        (REMOVE, B, "", [A]),
    ],
)
def test_a_key_query_changes_the_keyring_and_is_answered(
    query: str, key: bytes, error: str, after: list[bytes]
) -> None:
    ring = Keyring([A])
    response = apply_key_query(query, encode(KeyRequest(key)), ring)
    assert (response.result, response.message) == (not error, error)
    assert list(ring.keys) == after


def test_peers_cannot_install_any_number_of_keys() -> None:
    keys = [bytes([i]) * 16 for i in range(KEYS_MAX)]
    ring = Keyring(keys)
    response = apply_key_query(INSTALL, encode(KeyRequest(B)), ring)
    error = "the keyring holds 64 keys, no more may be installed"
    assert (response.result, response.message) == (False, error)
    assert apply_key_query(INSTALL, encode(KeyRequest(keys[5])), ring).result
    assert list(ring.keys) == keys
    assert apply_key_query(REMOVE, encode(KeyRequest(keys[5])), ring).result
    assert apply_key_query(INSTALL, encode(KeyRequest(B)), ring).result


def test_a_list_names_all_keys_and_the_primary_first() -> None:
    ring = Keyring([A, B])
    ring.use(B)
    response = apply_key_query(LIST, b"", ring)
    assert (response.keys, response.primary_key) == ([base64_of(B), base64_of(A)], base64_of(B))


@pytest.mark.parametrize(("query", "error"), [(INSTALL, NO_KEYRING), (LIST, NO_KEYS)])
def test_without_encryption_there_is_nothing_to_change(query: str, error: str) -> None:
    response = apply_key_query(query, encode(KeyRequest(A)), Keyring())
    assert (response.result, response.message) == (False, error)


@pytest.mark.parametrize("payload", [b"", b"\x07", b"\x07\xc1", b"\x01\x80", b"\xff"])
def test_an_invalid_request_is_refused(payload: bytes) -> None:
    assert not apply_key_query(INSTALL, payload, Keyring([A])).result


@pytest.mark.parametrize(("count", "listed"), [(3, 3), (17, 17), (20, 17), (60, 17)])
def test_a_long_list_is_truncated_to_what_fits(count: int, listed: int) -> None:
    keys = [base64_of(bytes([i]) * 32) for i in range(count)]
    response = KeyResponse(result=True, message="", keys=keys, primary_key=keys[0])
    answer = truncated(response, QueryResponse(1, 2064206229, "n1", 0, b""), 1024)
    assert len(encode(answer)) <= 1024
    cut = decode(answer.payload)
    assert isinstance(cut, KeyResponse)
    assert cut.result
    assert abs(len(cut.keys) - listed) <= (1 if listed < count else 0)
    if listed < count:
        assert cut.message == (
            f"truncated key list response, showing first {len(cut.keys)} of {count} keys"
        )


def test_the_answers_of_all_are_counted() -> None:
    results: list[KeyResult] = []
    change = KeyChange(4, results.append)
    good = KeyResponse(result=True, message="", keys=[base64_of(A)], primary_key=base64_of(A))
    bad = KeyResponse(result=False, message="no", keys=[], primary_key="")
    for sender, payload in (
        ("n1", encode(good)), ("n2", encode(bad)), ("n3", b"junk"), ("n4", b"\x07\x81\xa3Key\xa0"),
    ):  # fmt: skip
        assert not change.has_enough
        change.answered(QueryAnswer(sender, payload, is_ack=False))
    assert change.has_enough
    change.over(QueryDone(0, 4, 4))
    (result,) = results
    assert (result.nodes, result.errors, result.responses) == (4, 3, 4)
    assert result.keys == {base64_of(A): 1}
    assert result.messages["n2"] == "no"
    assert result.messages["n3"].startswith("Failed to decode key query response")
    assert result.messages["n4"].endswith("which has no place here")
    assert result.error == "3/4 nodes reported failure"


def test_missing_answers_are_an_error() -> None:
    results: list[KeyResult] = []
    change = KeyChange(2, results.append)
    change.over(QueryDone(0, 0, 2))
    assert results[0].error == "0/2 nodes reported success"


@pytest.mark.parametrize(
    ("given", "position"),
    [
        ("!", 0),
        ("AA!A", 2),
        ("AAA", 0),
        ("A=AA", 1),
        ("abc def=", 3),
        ("AA=", 3),
        ("AA=A", 2),
        ("AA==A", 4),
        ("AAA=A", 4),
        ("AA\n=\nA=", 4),
    ],
)
def test_invalid_base64_is_refused_in_gos_words(given: str, position: int) -> None:
    with pytest.raises(CommandError, match=f"illegal base64 data at input byte {position}"):
        decode_base64(given)


@pytest.mark.parametrize("key", [A, B])
def test_base64_may_contain_newlines(key: bytes) -> None:
    assert decode_base64(base64_of(key)) == key
    assert decode_base64("\r\n".join(base64_of(key)) + "\n") == key
