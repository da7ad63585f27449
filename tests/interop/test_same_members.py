"""The same packets make the same members: serfd's core against a real Serf agent.

Each round has one message about each of many invented members, so that the order in which an agent
handles the messages of a round does not matter.
"""

import socket
from collections.abc import Container
from random import Random

import pytest

from serfd.protocol.gossip.peer import State
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.serf_messages import JoinIntent, LeaveIntent, UserEventMessage, encode_tags
from serfd.protocol.wire.serf_messages import decode as decode_serf
from serfd.protocol.wire.serf_messages import encode as encode_serf
from serfd.protocol.wire.swim_messages import Alive, Dead, Message, Suspect, User, encode
from tests.end_to_end.processes import until_is
from tests.one_node import VSN, OneNode, state

pytestmark = pytest.mark.interop

MEMBERS = 400
ROUNDS = 20
HIGH = 2**31
"""Up to here, serfd believes any incarnation, as Serf does."""
METAS = [
    encode_tags({"role": "web", "größe": "ü\udcff"}, protocol=5),
    encode_tags({}, protocol=5),
    b"old-role",  # how Serf's protocols 1 and 2 announced a role
    b"",
]
NAMES = ["{}", "web {}", "wéb-{}", "\udcff{}", "{}" + "x" * 200]


def name_of(number: int) -> str:
    return "n1" if number == 0 else NAMES[number % len(NAMES)].format(number)


def drawn(rng: Random, name: str, turn: int) -> Message:
    """Return a valid message about a member, new or outdated, sometimes far ahead."""
    incarnation = HIGH if rng.random() < 0.01 else max(0, turn + rng.randint(-2, 1))
    ltime = 2**40 if rng.random() < 0.01 else max(0, turn + rng.randint(-2, 1))
    match rng.randrange(10):
        case 0 | 1 | 2 | 3:
            return Alive(incarnation, name, bytes((127, 0, 0, 9)), 9, rng.choice(METAS), VSN)
        case 4:
            return Suspect(incarnation, name, rng.choice(["n1", "nobody", name]))
        case 5:
            return Dead(incarnation, name, "nobody")
        case 6:
            return Dead(incarnation, name, name)
        case 7:
            return User(encode_serf(JoinIntent(ltime, name)))
        case _:
            return User(encode_serf(LeaveIntent(ltime, name, prune=False)))


def as_for_serf(message: Message, known: Container[str]) -> Message:
    """On purpose, serfd takes the leave of an unknown member as Serf takes its join intent."""
    intent = decode_serf(message.payload) if isinstance(message, User) else None
    if isinstance(intent, LeaveIntent) and intent.node not in known:
        return User(encode_serf(JoinIntent(intent.ltime, intent.node)))
    return message


@pytest.mark.parametrize("seed", [1, 2])
def test_the_same_packets_make_the_same_members(agents, seed):
    def event_time() -> str:
        return str(serf.stats()["serf"]["event_time"])

    def differences() -> dict[str, object]:
        found = {name: (seen.status, dict(seen.tags)) for name, seen in serf.members().items()}
        own = {}
        for member in core.node.members():
            status = member.status.text
            serf_says, _ = found.get(member.name, ("", {}))
            if state(core, member.name) is State.LEFT and serf_says == "failed":
                status = "failed"  # on purpose: Serf ignores a farewell without a leave intent
            own[member.name] = (status, dict(member.tags))
        return {
            name: (found.get(name), own.get(name), history[name])
            for name in found.keys() | own.keys()
            if found.get(name) != own.get(name)
        }

    rng = Random(seed)
    # With this profile, the first probe comes after five seconds. Some messages claim the name n1,
    # and Serf would quit eight seconds later, because no member votes for it.
    serf = agents.start("serf", "n1", "-profile=wan", config={"disable_name_resolution": True})
    core = OneNode(profile="wan")
    codec = PacketCodec(Envelope(compress=False))
    host, port = serf.bind.split(":")
    history: dict[str, list[Message]] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        for turn in range(1, ROUNDS + 1):
            messages = []
            for number in range(MEMBERS):
                message = drawn(rng, name_of(number), turn)
                history.setdefault(name_of(number), []).append(message)
                messages.append(message)
            # The event's time shows when Serf has received the round's last packet.
            last = UserEventMessage(turn, "round", b"", coalesce=False)
            messages.append(User(encode_serf(last)))
            known = core.statuses()
            for start in range(0, len(messages), 20):
                batch = messages[start : start + 20]
                parts = [encode(as_for_serf(message, known)) for message in batch]
                udp.sendto(codec.seal(parts, crc=False, nonce=bytes), (host, int(port)))
                core.hear_bytes(codec.seal(list(map(encode, batch)), crc=False, nonce=bytes))
            until_is("the clock of events", event_time, str(turn + 1))
            # Serf empties its queues newest first, so the event may have overtaken other messages.
            until_is(f"the differences after round {turn}", differences, {})
    assert len({seen.status for seen in serf.members().values()}) == 4
    assert serf.stats()["serf"]["member_time"] == core.stat("member_time")
