"""Key queries of one node: answers wait for the keyring file, commands for each other."""

import pytest

from serfd.protocol.effects import SaveKeyring
from serfd.protocol.serf.keyring_queries import CHANGES_MAX, MISSED, NOT_SAVED, TOO_OLD
from serfd.protocol.serf.keys import INSTALL, LIST, REMOVE, USE, KeyResult
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.gomsgpack import pack
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import (
    KeyRequest,
    KeyResponse,
    QueryMessage,
    QueryResponse,
    decode,
    encode,
)
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import OneNode
from tests.protocol.serf.messages import query

OLD, NEW = bytes(16), bytes(range(32))


def install(key: bytes, ltime: int = 1) -> QueryMessage:
    """A query of n2 to install a key."""
    return query(ltime=ltime, id=ltime, name=INSTALL, payload=encode(KeyRequest(key)))


def answers(one: OneNode) -> list[KeyResponse]:
    """What the node answered to key queries since the last call."""
    found = [decode(m.payload) for _, m in one.take_serf(QueryResponse)]
    return [m for m in found if isinstance(m, KeyResponse)]


# Answering.


@pytest.mark.parametrize("error", [None, "cannot write the keyring file: No space left on device"])
def test_a_change_is_answered_when_the_file_is_written(error: str | None) -> None:
    one = OneNode("n2", keyring_file="keys.json", keys=[OLD])
    one.learn_clocks()
    one.hear_serf(install(NEW))
    (save,) = one.take_effects(SaveKeyring)
    assert save.keys == (OLD, NEW)
    assert "\\x" not in repr(save)
    assert answers(one) == []
    one.node.keyring_saved(0.1, error)
    one.collect()
    (response,) = answers(one)
    assert (response.result, response.message) == (error is None, error or "")


def test_without_a_file_a_change_is_answered_immediately() -> None:
    one = OneNode("n2", keys=[OLD])
    one.learn_clocks()
    one.hear_serf(install(NEW))
    assert [r.result for r in answers(one)] == [True]
    assert one.take_effects(SaveKeyring) == []


def test_a_change_names_the_members_that_it_could_lock_out():
    one = OneNode("n2", keys=[OLD])
    one.hear(Dead(1, "n2", "n3"))
    one.node.change_keys(0, INSTALL, "A" * 32)
    one.run_until(0.001)
    one.hear_serf(*(answer for _, answer in one.take_serf(QueryResponse)), source="n1")
    (result,) = one.results()
    assert result.error == ""
    assert result.messages == {one.node.name: NOT_SAVED, "n2": MISSED}


def test_a_list_and_a_refused_change_do_not_write_the_file() -> None:
    one = OneNode("n2", keyring_file="keys.json", keys=[OLD])
    one.learn_clocks()
    one.hear_serf(query(name=LIST), install(b"short"))
    assert [r.result for r in answers(one)] == [True, False]
    assert one.take_effects(SaveKeyring) == []


def answer_to(name: str, payload: bytes) -> KeyResponse:
    """The answer to a key query that does not change the keyring."""
    one = OneNode("n2", keys=[NEW])
    one.learn_clocks()
    one.hear_serf(query(name=name, payload=payload))
    assert one.keyring.keys == (NEW,)
    (answer,) = answers(one)
    return answer


@pytest.mark.parametrize(
    "payload",
    [b"", b"\x07", b"\x07\xc1", b"\x08\x80", b"\xff" * 40, b"\x07" + pack({"Key": 5})],
    ids=repr,
)
@pytest.mark.parametrize("name", [INSTALL, USE, REMOVE])
def test_an_invalid_key_query_is_answered_with_a_failure(name: str, payload: bytes) -> None:
    assert not answer_to(name, payload).result


@pytest.mark.parametrize(
    ("name", "message"),
    [
        (INSTALL, "key size must be 16, 24 or 32 bytes"),
        (USE, "Requested key is not in the keyring"),
        (REMOVE, ""),  # a key that is not there need not be removed
    ],
)
@pytest.mark.parametrize("size", [0, 1, 31, 33, 9000])
def test_a_key_of_a_wrong_size_changes_nothing(name: str, message: str, size: int) -> None:
    answer = answer_to(name, encode(KeyRequest(bytes(size))))
    assert (answer.result, answer.message) == (not message, message)


def test_a_long_list_is_truncated_to_the_size_limit_of_answers() -> None:
    one = OneNode("n2", keys=[bytes([number]) * 32 for number in range(20)])
    one.codec = PacketCodec(Envelope(compress=False, keyring=one.keyring))
    one.hear_serf(query(name=LIST))
    (answer,) = answers(one)
    assert 10 < len(answer.keys) < 20
    assert answer.message.startswith("truncated key list response")


# Commands of this node's owner.


def test_a_command_counts_the_answers_of_all_living_members() -> None:
    one = OneNode("n2", keys=[OLD])
    one.effects.clear()
    one.node.change_keys(0.0, LIST)
    one.run_until(0.001)
    asked = one.gossiped(QueryMessage)[0]
    good = encode(KeyResponse(result=True, message="", keys=["x"], primary_key="x"))
    for sender in ("n1", "n2"):
        one.hear_serf(QueryResponse(asked.ltime, asked.id, sender, 0, good))
    assert one.results() == [KeyResult({}, {"x": 2}, 2, 0, 2, "")]


def test_commands_are_sent_one_after_the_other() -> None:
    one = OneNode("n2", keys=[OLD])
    for name in (LIST, INSTALL):
        one.node.change_keys(0.0, name, "" if name == LIST else "A" * 43 + "=")
    one.run_until(3.1, answering=["n2"])
    assert {m.name for m in one.gossiped(QueryMessage)} == {LIST}
    one.run_until(6.5, answering=["n2"])
    assert {m.name for m in one.gossiped(QueryMessage)} == {INSTALL}


def test_commands_that_wait_are_limited() -> None:
    one = OneNode("n2")
    one.effects.clear()
    for _ in range(CHANGES_MAX + 1):
        one.node.change_keys(0.0, LIST)
    assert one.refusal() == f"{CHANGES_MAX} key changes wait already; try later"
    one.run_until(3.3)
    assert [r.error for r in one.results()] == ["0/2 nodes reported success"]
    one.node.change_keys(one.now, LIST)
    assert one.results() == []


def test_a_command_with_an_invalid_key_is_refused() -> None:
    one = OneNode()
    one.effects.clear()
    one.node.change_keys(0.0, INSTALL, "!")
    assert one.refusal() == "illegal base64 data at input byte 0"


def test_commands_whose_query_cannot_be_sent_fail() -> None:
    one = OneNode("n2", protocol=3)
    one.effects.clear()
    for _ in range(2):
        one.node.change_keys(0.0, LIST)
        assert one.refusal() == "Feature not supported"


# The primary key.


@pytest.mark.parametrize("error", [None, "cannot write the keyring file: No space left on device"])
def test_the_key_that_a_peer_understood_becomes_the_primary_and_is_saved(
    error: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    one = OneNode("n2", keyring_file="keys.json", keys=[OLD, NEW])
    one.node.layer.other_key_understood(NEW)
    (save,) = one.take_effects(SaveKeyring)
    assert save.keys == (NEW, OLD)
    assert "key 2 of the keyring takes its place" in caplog.text
    # A change that arrives in the meantime gets an answer of its own.
    one.codec = PacketCodec(Envelope(compress=False, keyring=Keyring([NEW, OLD])))
    one.learn_clocks()
    one.hear_serf(install(bytes(range(24))))
    one.node.keyring_saved(0.1, error)
    one.collect()
    assert answers(one) == []
    assert (error is None) or (error in caplog.text)
    one.node.keyring_saved(0.1, None)
    one.collect()
    assert [r.result for r in answers(one)] == [True]


def test_a_key_that_was_removed_in_the_meantime_does_not_become_the_primary() -> None:
    one = OneNode("n2", keyring_file="keys.json", keys=[OLD])
    one.node.layer.other_key_understood(NEW)
    assert one.take_effects(SaveKeyring) == []
    assert one.keyring.keys == (OLD,)


def test_without_a_file_the_new_primary_is_not_saved() -> None:
    one = OneNode("n2", keys=[OLD, NEW])
    one.node.layer.other_key_understood(NEW)
    assert one.take_effects(SaveKeyring) == []
    assert one.keyring.keys == (NEW, OLD)


# Replays.


def test_a_key_change_from_before_this_node_joined_is_not_obeyed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    one = OneNode("n2", keys=[OLD])
    one.hear_serf(install(NEW, 40))  # no member has sent the time yet
    one.learn_clocks(50, asked=False)  # this does not count, because it may be a replay, too
    one.hear_serf(install(NEW, 60))
    one.learn_clocks(50)
    one.hear_serf(install(NEW, 49))
    assert [(r.result, r.message) for r in answers(one)] == [(False, TOO_OLD)] * 3
    assert "Not obeying _serf_install-key of 'n2'" in caplog.text
    one.hear_serf(install(NEW, 50))
    assert [r.result for r in answers(one)] == [True]


def test_a_second_join_makes_older_changes_invalid_but_an_exchange_does_not() -> None:
    one = OneNode("n2", keys=[OLD])
    one.learn_clocks(50)
    one.merge(one.state()._replace(query_ltime=70), asked=True)
    one.hear_serf(install(NEW, 55))
    assert [r.result for r in answers(one)] == [True]
    one.learn_clocks(80)
    one.hear_serf(install(NEW, 75))
    one.learn_clocks(60)
    one.hear_serf(install(NEW, 76))
    assert [r.result for r in answers(one)] == [False, False]


def test_lists_of_keys_and_this_nodes_own_changes_are_obeyed_at_any_time() -> None:
    one = OneNode("n2", keys=[OLD])
    for name, key in ((LIST, ""), (INSTALL, "A" * 43 + "=")):
        one.node.change_keys(0.0, name, key)
        one.run_until(one.now + 10.0)
        assert [r.result for r in answers(one)] == [True]


@pytest.mark.parametrize(("keys", "asked"), [([OLD], ["n2"]), ([], [])])
def test_with_encryption_the_first_member_is_asked_for_the_time_of_queries(
    keys: list[bytes], asked: list[str]
) -> None:
    one = OneNode("n2", keys=keys)
    one.learn_clocks(3, asked=False)
    one.connects()
    one.run_until(0.1)
    assert [to for _, to in one.connects()] == asked


def test_a_member_without_a_file_can_keep_the_key_that_it_is_configured_with() -> None:
    answer = answer_to(INSTALL, encode(KeyRequest(NEW)))
    assert (answer.result, answer.message) == (True, "")
