"""The protocol without sockets: recorded conversations, in pieces of any size."""

from inspect import get_annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.client.errors import CannotConnect, ConnectionClosed, RpcError, WrongToken
from serfd.client.protocol import LIST_ENTRIES_MAX, REPLIES_WITH_BODY, Message, Protocol
from serfd.rpc.commands import Body
from serfd.rpc.request_buffer import ITEMS_MAX
from tests.fake_agent import HELLO, frames, reply
from tests.rpc.all_commands import COMMANDS


def test_the_commands_whose_reply_has_a_body_are_those_whose_function_returns_one() -> None:
    returning = {
        name
        for name, command in COMMANDS.items()
        for function in [getattr(command.function, "func", command.function)]  # within a partial
        if get_annotations(function, eval_str=True)["return"] == Body
    }
    assert returning == REPLIES_WITH_BODY


def test_the_client_and_the_server_agree_on_the_length_of_a_list() -> None:
    assert LIST_ENTRIES_MAX == ITEMS_MAX


def received(protocol: Protocol, data: bytes) -> list[Message]:
    protocol.feed(data)
    return list(iter(protocol.next_message, None))


@given(st.lists(st.integers(1, 400), min_size=1))
def test_messages_do_not_depend_on_how_their_bytes_arrive(sizes: list[int]) -> None:
    data = frames("go-monitor", "server")
    protocol = Protocol("n1")
    streams = [protocol.ask("stream", {"Type": "*"}), protocol.ask("monitor", {"LogLevel": "INFO"})]
    assert protocol.take_output() == frames("go-monitor", "client")[: -2 * len(STOP)]
    messages: list[Message] = []
    at = 0
    while at < len(data):
        size = sizes[len(messages) % len(sizes)]
        messages += received(protocol, data[at : at + size])
        at += size
    replies = [message.seq for message in messages if message.is_reply]
    records = [message for message in messages if not message.is_reply]
    assert replies == [1, *streams]
    assert len(records) > 5
    assert all(record.seq in streams and record.body for record in records)


STOP = b"\x82\xa7Command\xa4stop\xa3Seq\x04\x81\xa4Stop\x03"


def test_records_of_a_stream_that_was_stopped_are_ignored() -> None:
    protocol = Protocol("n1")
    stream = protocol.ask("stream", {"Type": "*"})
    record = reply(stream, "", {"Event": "user", "Name": "a"})
    assert len(received(protocol, HELLO + reply(stream) + record)) == 3
    stop = protocol.ask("stop", {"Stop": stream})
    late = received(protocol, reply(stop) + record + record)
    assert [message.seq for message in late] == [stop]


def test_the_login_ends_with_the_answer_to_the_token() -> None:
    protocol = Protocol("n1", "sekret")
    received(protocol, HELLO)
    assert not protocol.is_logged_in
    received(protocol, reply(2))
    assert protocol.is_logged_in
    protocol = Protocol("n1", "sekret")
    with pytest.raises(WrongToken):
        received(protocol, HELLO + reply(2, "Invalid authentication token"))


def test_the_end_of_a_connection_means_something_else_before_the_login() -> None:
    protocol = Protocol("n1", hint="Pass `tls`.")
    early = protocol.closed()
    assert isinstance(early, CannotConnect)
    assert "Is n1 the RPC address" in early.advice
    assert "Pass `tls`." in early.advice
    received(protocol, HELLO)
    assert isinstance(protocol.closed(), ConnectionClosed)


@pytest.mark.parametrize("seq", [None, "2", [], {}, 99])
def test_a_header_without_a_known_number_is_ignored(seq: object) -> None:
    protocol = Protocol("n1")
    assert len(received(protocol, HELLO + reply(seq, "what"))) == 1  # type: ignore[arg-type]


def test_a_message_may_not_be_endless() -> None:
    protocol = Protocol("n1")
    received(protocol, HELLO)
    protocol.feed(b"\xc6\x7f\xff\xff\xff")

    def feed_too_much() -> None:
        for _ in range(65):
            assert protocol.next_message() is None
            protocol.feed(bytes(1 << 20))

    with pytest.raises(RpcError, match="does not speak Serf's RPC"):
        feed_too_much()
