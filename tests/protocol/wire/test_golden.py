"""Every recorded packet, stream and Serf message is decoded, and encoded to the same bytes."""

import json
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from serfd.protocol.wire import serf_messages as serf
from serfd.protocol.wire import swim_messages as swim
from serfd.protocol.wire.envelope import Envelope, compressed
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.stream import StreamReader, UserState, UserStream
from tests.peer_stream import seal_as_peer
from tests.protocol.wire.old_sealing import seal_padded

GOLDEN = Path(__file__).parents[2] / "golden"

VECTORS = [
    vector
    for path in sorted((GOLDEN / "gossip").glob("*.json"))
    for vector in json.loads(path.read_text())["vectors"]
]
PACKETS = [vector for vector in VECTORS if vector["transport"] == "udp"]
STREAMS = [vector for vector in VECTORS if vector["transport"] == "tcp"]
SERF_VECTORS = json.loads((GOLDEN / "serf.json").read_text())["vectors"]

# The same meaning in other bytes: newer agents write positive numbers of signed fields in signed
# form, and the test peer did not sort its keys. All others must be encoded to the same bytes.
SIGNED_FORMS = {"new-pushpull-join-request", "new-query", "addr-bound-to-any"}
UNSORTED_KEYS = {"enc-v0-packet", "enc-second-key", "enc-v0-stream"}
OTHER_BYTES = SIGNED_FORMS | UNSORTED_KEYS

TYPE_NAMES = {
    swim.Ping: "ping",
    swim.IndirectPing: "indirectPing",
    swim.Ack: "ackResp",
    swim.Nack: "nackResp",
    swim.StreamError: "err",
    swim.Suspect: "suspect",
    swim.Alive: "alive",
    swim.Dead: "dead",
    swim.User: "user",
    UserStream: "user",
    serf.LeaveIntent: "leave",
    serf.JoinIntent: "join",
    serf.UserEventMessage: "userEvent",
    serf.QueryMessage: "query",
    serf.QueryResponse: "queryResponse",
    serf.Relay: "relay",
    PushPullState: "pushPull",
}

WIRE_NAMES = {
    "seq": "SeqNo",
    "node": "Node",
    "source_addr": "SourceAddr",
    "source_port": "SourcePort",
    "source_node": "SourceNode",
    "target": "Target",
    "port": "Port",
    "nack": "Nack",
    "payload": "Payload",
    "reason": "Error",
    "incarnation": "Incarnation",
    "accuser": "From",
    "addr": "Addr",
    "meta": "Meta",
    "vsn": "Vsn",
    "name": "Name",
    "state": "State",
    "nodes": "Nodes",
    "user_state_len": "UserStateLen",
    "join": "Join",
    "ltime": "LTime",
    "prune": "Prune",
    "coalesce": "CC",
    "id": "ID",
    "sender": "From",
    "flags": "Flags",
    "filters": "Filters",
    "relay_factor": "RelayFactor",
    "timeout_ns": "Timeout",
    "status_ltimes": "StatusLTimes",
    "left_members": "LeftMembers",
    "event_ltime": "EventLTime",
    "query_ltime": "QueryLTime",
}


def ident(vector: dict[str, Any]) -> str:
    return str(vector["id"])


def meaning(value: Any) -> Any:
    """A decoded value in the notation of the vectors."""
    if isinstance(value, bytes):
        return f"hex:{value.hex()}" if value else None
    if isinstance(value, tuple):
        return [meaning(one) for one in value] or None
    return value


def expected(value: Any) -> Any:
    """A value of a vector, with empty bytes as nil: decoding does not distinguish the two."""
    return None if value == "hex:" else value


def check_fields(message: NamedTuple, fields: dict[str, Any]) -> None:
    found = {
        WIRE_NAMES[name]: meaning(value)
        for name, value in message._asdict().items()
        if name in WIRE_NAMES
    }
    for name, value in fields.items():
        assert found.pop(name) == expected(value), name
    assert not any(found.values()), "a field that was not on the wire is empty"


def check_serf(payload: bytes, tree: dict[str, Any]) -> None:
    message = serf.decode(payload)
    assert TYPE_NAMES[type(message)] == tree["type"]
    match message:
        case serf.Relay(addr, port, name, inner):
            target = {"IP": meaning(addr), "Port": port, "Zone": ""}
            assert tree["fields"] == {"DestAddr": target, "DestName": name}
            check_serf(inner, tree["inner"])
        case PushPullState():
            events = [
                {
                    "Events": [{"Name": name, "Payload": meaning(data)} for name, data in events],
                    "LTime": ltime,
                }
                for ltime, events in message.events
            ]
            fields = dict(tree["fields"])
            assert fields.pop("Events")["used"] == events
            check_fields(message, fields)
        case _:
            check_fields(message, tree["fields"])


def innermost(tree: dict[str, Any]) -> list[dict[str, Any]]:
    """The messages in a decoded tree, without their envelopes."""
    if tree["type"] == "compress":
        return innermost(tree["inner"])
    return tree["parts"] if tree["type"] == "compound" else [tree]


def envelope_of(vector: dict[str, Any]) -> Envelope:
    """The sender's envelope: label, keys with the one that it used first, compression."""
    layers = {layer["layer"]: layer for layer in vector["decoded"]["layers"]}
    keys = [bytes.fromhex(key) for key in vector.get("keys") or []]
    if "encrypt" in layers:
        keys.insert(0, keys[layers["encrypt"]["key"]])
    label = layers["label"]["label"] if "label" in layers else vector.get("label", "")
    return Envelope(
        label=label.encode(), keyring=Keyring(keys), compress="compress" in vector["types"]
    )


def unlabelled(raw: bytes) -> bytes:
    return raw[2 + raw[1] :] if raw[0] == swim.HAS_LABEL else raw


@pytest.mark.parametrize("vector", PACKETS, ids=ident)
def test_a_recorded_packet_is_decoded_and_encoded_to_the_same_bytes(
    vector: dict[str, Any],
) -> None:
    envelope = envelope_of(vector)
    raw = bytes.fromhex(vector["raw"])
    messages, faults = PacketCodec(envelope).open(raw)

    assert faults == []
    trees = innermost(vector["decoded"]["message"])
    assert [TYPE_NAMES[type(message)] for message in messages] == [tree["type"] for tree in trees]
    for message, tree in zip(messages, trees, strict=True):
        if isinstance(message, swim.User):
            check_serf(message.payload, tree["serf"])
            if vector["id"] not in OTHER_BYTES:
                assert serf.encode(serf.decode(message.payload)) == message.payload
        else:
            check_fields(message, tree["fields"])

    if vector["id"] in OTHER_BYTES:
        return
    encoded = [swim.encode(message) for message in messages]
    if "compress" in vector["types"]:
        # serfd itself sends packets uncompressed.
        plain = PacketCodec(Envelope()).seal(encoded, crc=False, nonce=bytes)
        encoded = [compressed(plain)]
    again = PacketCodec(envelope).seal(
        encoded,
        crc="crc" in vector["types"],
        nonce=lambda: unlabelled(raw)[1:13],
    )
    assert again == raw


@pytest.mark.parametrize("step", [1, 40, 1 << 20], ids=["bytewise", "in pieces", "in one piece"])
@pytest.mark.parametrize("vector", STREAMS, ids=ident)
def test_a_recorded_stream_is_decoded_and_encoded_to_the_same_bytes(
    vector: dict[str, Any], step: int
) -> None:
    envelope = envelope_of(vector)
    raw = bytes.fromhex(vector["raw"])
    calling = raw[0] == swim.HAS_LABEL or not envelope.label
    reader = StreamReader(envelope, accepting=calling)
    items = []
    for start in range(0, len(raw), step):
        reader.feed(raw[start : start + step])
        while reader.pending:
            items += reader.read()

    (tree,) = innermost(vector["decoded"]["message"])
    match items:
        case [swim.PushPullHead() as head, *rest, UserState(user_state)]:
            states = [item for item in rest if isinstance(item, swim.NodeState)]
            assert states == rest
            check_fields(head, tree["fields"])
            for state, node in zip(states, tree["nodes"], strict=True):
                check_fields(state, node["fields"])
            if user_state:
                check_serf(user_state, tree["serf"])
                assert serf.encode(serf.decode(user_state)) == user_state
            body = swim.encode_push_pull(states, user_state, join=head.join)
        case [UserStream(payload)]:
            check_serf(payload, tree["serf"])
            body = swim.encode_user_stream(payload)
        case [swim.Ping() | swim.Ack() | swim.StreamError() as message]:
            assert TYPE_NAMES[type(message)] == tree["type"]
            check_fields(message, tree["fields"])
            body = swim.encode(message)
        case _:
            pytest.fail(f"not the content of one stream: {items}")

    if vector["id"] in OTHER_BYTES:
        return
    nonce = unlabelled(raw)[6:18]
    assert seal_as_peer(body, envelope, calling=calling, nonce=lambda: nonce) == raw


@pytest.mark.parametrize(
    "vector",
    [vector for vector in SERF_VECTORS if "type" in vector],
    ids=lambda vector: vector["name"],
)
def test_a_recorded_serf_message_is_decoded_and_encoded_to_the_same_bytes(
    vector: dict[str, Any],
) -> None:
    raw = bytes.fromhex(vector["hex"])
    message = serf.decode(raw)
    assert serf.encode(message) == raw
    payload = getattr(message, "payload", b"")
    if "payload_type" in vector:
        assert payload[0] == vector["payload_type"]
        assert serf.encode(serf.decode(payload)) == payload


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("join", serf.JoinIntent(1, "n2")),
        ("leave-n2-prune", serf.LeaveIntent(5, "n2", prune=True)),
        ("userEvent-nopay", serf.UserEventMessage(2, "nopay", b"", coalesce=False)),
        ("queryResponse-ack", serf.QueryResponse(1, 2064206229, "n2", serf.IS_ACK, b"")),
        (
            "query-load2",
            serf.QueryMessage(
                ltime=2,
                id=1876730573,
                addr=b"\x7f\0\0\1",
                port=17001,
                source_node="n1",
                filters=(),
                flags=serf.WANTS_ACK,
                relay_factor=1,
                timeout_ns=1_000_000_000,
                name="load2",
                payload=b"",
            ),
        ),
        (
            "relay",
            serf.Relay(
                b"\x7f\0\0\1",
                17001,
                "n1",
                serf.encode(serf.QueryResponse(2, 1876730573, "n1", serf.IS_ACK, b"")),
            ),
        ),
        (
            "pushPull",
            PushPullState(
                ltime=6,
                status_ltimes={"n1": 0, "n3": 3, "n4": 2},
                left_members=["n3"],
                event_ltime=4,
                events=[
                    (1, [("deploy", b"v1.2")]),
                    (2, [("nopay", b"")]),
                    (3, [("a-name-of-more-than-31-characters-x", b"x" * 40)]),
                ],
                query_ltime=4,
            ),
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_recorded_serf_message_has_the_meaning_of_the_command_that_caused_it(
    name: str, message: serf.SerfMessage
) -> None:
    (vector,) = [vector for vector in SERF_VECTORS if vector["name"] == name]
    assert serf.decode(bytes.fromhex(vector["hex"])) == message


@pytest.mark.parametrize("name", ["nodeMeta-n1", "nodeMeta-n3"])
def test_recorded_metadata_decodes_to_its_tags(name: str) -> None:
    (vector,) = [vector for vector in SERF_VECTORS if vector["name"] == name]
    meta = bytes.fromhex(vector["hex"])
    tags = serf.decode_tags(meta)
    assert tags == vector["decoded"]
    # Real agents write tags in random order, so only the content can be compared.
    again = serf.encode_tags(tags, protocol=5)
    assert len(again) == len(meta)
    assert serf.decode_tags(again) == tags


@pytest.mark.parametrize(
    "vector",
    [vector for vector in VECTORS if vector["id"] in {"enc-v0-packet", "enc-v0-stream"}],
    ids=ident,
)
def test_a_message_encrypted_with_version_0_is_encrypted_to_the_same_bytes(
    vector: dict[str, Any],
) -> None:
    raw = bytes.fromhex(vector["raw"])
    keyring = envelope_of(vector).keyring
    header = raw[:5] if vector["transport"] == "tcp" else b""
    sealed = raw[len(header) :]
    plain = keyring.open(sealed, associated=header)
    assert seal_padded(keyring, plain, associated=header, nonce=sealed[1:13]) == sealed
