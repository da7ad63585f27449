"""Recorded conversations with real Serf agents, replayed with serfd."""

import json
import logging
import time
from itertools import groupby, pairwise, takewhile
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import pytest

from serfd.events import Member, MemberEvent, MemberEventKind, Status, UserEvent
from serfd.logs.ring import LogRing
from serfd.rpc.commands import COMMANDS
from serfd.rpc.messages import PackedMembers, event_body, query_body, query_rest
from serfd.rpc.records import QUERY_END_DELAY
from serfd.serf.coordinates import Coordinate
from serfd.serf.keys import KeyResult
from serfd.text import escape_line
from tests.rpc.stand_in import Client, StandInAgent, member, query

VECTORS = {
    path.stem: json.loads(path.read_text())
    for path in sorted((Path(__file__).parents[1] / "golden" / "rpc").glob("*.json"))
}

OTHERWISE = {
    "go-auth-missing": "a body before auth is dropped, and not answered like a header of its own",
    "py-auth-body-desync": "the same",
}
"""Conversations that are not replayed, and why; they have tests of their own."""

LATER = {"go-reachability", "go-rtt-unknown", "py-pipelined"}
"""Conversations recorded when the members had changed from their setup."""

UNORDERED = {"py-stream-overlap"}
"""Conversations in which the order of records of two streams is arbitrary."""

LATE = {"py-respond": 5}
"""Before a request with this Seq, the deadline of the queries passes."""


def test_every_command_of_the_vectors_is_served():
    named = {
        commanded(frame)
        for vector in VECTORS.values()
        for frame in vector["frames"]
        if frame["from"] == "client" and frame["kind"] == "header"
    }
    # `bogus` is not a command; its vector shows the error.
    not_in_serf = {"plugins", "services", "register", "deregister", "report", "maintenance"}
    not_in_serf |= {"problems", "doctor", "history"}
    assert named - {"bogus"} == set(COMMANDS) - not_in_serf


class Exchange(NamedTuple):
    """What one side sends before the other side continues."""

    sender: str
    said: list[dict]

    @property
    def data(self):
        return b"".join(bytes.fromhex(f.get("hex", "")) for f in self.said)

    @property
    def closes(self):
        return self.said[-1]["kind"] == "close"

    @property
    def backlog(self):
        """The log lines that directly follow the reply to a monitor's request."""
        records = [f for f in self.said if f["kind"] == "body"]
        return [f for f in takewhile(lambda f: "Log" in f["decoded"], records)]


@pytest.mark.parametrize("feeding", ["in one piece", "byte by byte"])
@pytest.mark.parametrize("name", sorted(VECTORS.keys() - OTHERWISE.keys()))
def test_a_recorded_conversation_has_the_same_replies(name, feeding, serve, clock):
    vector = VECTORS[name]
    exchanges = [
        Exchange(sender, list(said))
        for sender, said in groupby(without_defects(vector["frames"]), key=lambda f: f["from"])
    ]
    agent = agent_of(vector["setup"])
    prepare(agent, vector["frames"], is_later=name in LATER)
    ring = LogRing()
    monitors = [e for before, e in pairwise(exchanges) if asks_for(before, "monitor")]
    for line in next((e.backlog for e in reversed(monitors) if e.backlog), ()):
        ring.handle(record_of(line["decoded"]["Log"]))
    auth = "sekret" if "rpc_auth=sekret" in vector["setup"] else ""
    factory = serve(auth=auth, agent=agent, logs=ring)
    agent.on_shut_down = lambda: [c.hang_up() for c in tuple(factory.clients.connections)]
    client = Client(factory)
    gone, seen = False, 0
    for exchange in exchanges:
        if exchange.sender == "client":
            if any(
                f.get("decoded") == {"Command": "respond", "Seq": LATE.get(name)}
                for f in exchange.said
            ):
                clock.advance(60)
            data = exchange.data
            for piece in [data] if feeding == "in one piece" else [bytes([b]) for b in data]:
                client.send(piece)
                clock.advance(0)
            if exchange.closes and not gone:
                client.hang_up()
                gone = True
        else:
            announced: dict[str, str] = {}
            for header, frame in pairwise(exchange.said):
                if frame["kind"] != "body" or (exchange in monitors and frame in exchange.backlog):
                    continue
                # An event that two streams announce happened once.
                if "Event" in frame["decoded"]:
                    stream = announced.setdefault(frame["hex"], header["hex"])
                    if stream != header["hex"]:
                        continue
                make_happen(frame["decoded"], agent, ring)
                clock.advance(QUERY_END_DELAY if frame["decoded"].get("Type") == "done" else 0)
            answered = client.transport.value()[seen:]
            seen += len(answered)
            expected = [f for f in exchange.said if f["kind"] != "close"]
            ours, theirs = normal(answered, expected), normal(exchange.data, expected)
            assert sorted(ours) == sorted(theirs) if name in UNORDERED else ours == theirs
            assert gone or client.hung_up_on is exchange.closes
    assert client.transport.value()[seen:] == b""


def without_defects(frames):
    """Remove answers without a sender: a bug of real agents (spec/rpc 8)."""
    kept: list[dict[str, Any]] = []
    for frame in frames:
        said = frame.get("decoded")
        if isinstance(said, dict) and said.get("From") == "" and said["Type"] != "done":
            kept.pop()  # its header
        else:
            kept.append(frame)
    return kept


def asks_for(exchange, command):
    return any(f["kind"] == "header" and commanded(f) == command for f in exchange.said)


def commanded(frame):
    """Return the command of a header, which is a map or a list of its fields."""
    said = frame["decoded"]
    return said.get("Command") if isinstance(said, dict) else said[0]


def prepare(agent, frames, *, is_later):
    """Give the agent the keys, coordinates and members of the recording."""
    for asked, reply, answer in zip(frames, frames[1:], frames[2:], strict=False):
        said = answer.get("decoded")
        if not isinstance(said, dict) or answer["from"] == "client":
            continue
        if "NumNodes" in said:
            result = KeyResult(
                said["Messages"], said["Keys"] or {}, said["NumNodes"], said["NumErr"],
                said["NumResp"], reply["decoded"]["Error"],
            )  # fmt: skip
            agent.key_results.append(result)
        if is_later and "agent" in said:
            agent.tags = said["tags"]
        if is_later and "Members" in said:
            agent.everybody = list(map(member_of, said["Members"]))
        if said.get("Ok"):
            place = said["Coord"]
            agent.coordinates[asked["decoded"]["Node"]] = Coordinate(
                tuple(place["Vec"]), place["Error"], place["Adjustment"], place["Height"]
            )


def make_happen(said, agent, ring):
    """Make happen what a record announces; nothing if it is the body of a reply."""
    if "Log" in said:
        ring.handle(record_of(said["Log"]))
    elif said.get("Event"):
        agent.publish(event_of(said))
    elif said.get("Type") == "done":
        agent.sent_queries.pop(0).end()
    elif "Type" in said:
        agent.sent_queries[0].answer(said["From"], octets_of(said), is_ack=said["Type"] == "ack")


@pytest.mark.parametrize("name", OTHERWISE)
def test_a_command_with_a_body_before_auth_is_answered_once(name, serve):
    frames = VECTORS[name]["frames"]
    first = next(i for i, f in enumerate(frames) if "Error" in f["decoded"] and i > 2)
    client = Client(serve(auth="sekret"))
    client.send(b"".join(bytes.fromhex(f["hex"]) for f in frames[:first] if f["from"] == "client"))
    assert client.received() == [
        {"Error": "", "Seq": frames[0]["decoded"]["Seq"]},
        {"Error": "Authentication required", "Seq": frames[3]["decoded"]["Seq"]},
    ]
    assert client.ask("auth", {"AuthKey": "sekret"}, seq=3) == [{"Error": "", "Seq": 3}]


BODIES = [
    pytest.param(frame, id=f"{name}-{i}")
    for name, vector in VECTORS.items()
    for i, frame in enumerate(vector["frames"])
    if frame["from"] == "server" and frame["kind"] == "body"
    and ("Members" in frame["decoded"] or "Event" in frame["decoded"])
]  # fmt: skip


@pytest.mark.parametrize("frame", BODIES)
def test_members_and_events_are_encoded_byte_for_byte_as_by_a_real_agent(frame):
    said = frame["decoded"]
    if "Event" not in said:
        ours = PackedMembers([*map(member_of, said["Members"])]).body
    elif said["Event"] == "query":
        ours = query_body(said["ID"], query_rest(event_of(said)))
    else:
        ours = event_body(event_of(said))
    assert ours.hex() == frame["hex"]


def event_of(said):
    """Return the event of a stream's record."""
    match said["Event"]:
        case "user":
            return UserEvent(said["LTime"], said["Name"], octets_of(said), said["Coalesce"])
        case "query":
            return query(said["Name"], octets_of(said), ltime=said["LTime"])
        case kind:
            everybody = tuple(map(member_of, said["Members"]))
            return MemberEvent(MemberEventKind(kind), everybody)


def octets_of(said):
    return bytes.fromhex(said["Payload"]["$bin"]) if said["Payload"] else b""


def agent_of(setup):
    """Return an agent like the one in a vector's setup."""
    first = member("n1", port=17001, role="web", dc="east")
    second, third = member("n2", port=17002, role="db"), member("n3", port=17003)
    if setup.startswith("one agent"):
        return StandInAgent([member("n9", port=17009)])
    agent = StandInAgent([first, second, third] if setup.startswith("three") else [first, second])
    if "handler query:load=echo hi-from-n1" in setup:
        agent.event_handlers = {"query:load": "echo hi-from-n1"}
    return agent


def member_of(said):
    numbers = (
        "ProtocolMin",
        "ProtocolMax",
        "ProtocolCur",
        "DelegateMin",
        "DelegateMax",
        "DelegateCur",
    )
    return Member(
        said["Name"],
        bytes.fromhex(said["Addr"]["$bin"]),
        said["Port"],
        said["Tags"],
        Status[said["Status"].upper()],
        bytes(said[n] for n in numbers),
    )


def record_of(line):
    """Parse the line `2026/11/23 03:21:39 [INFO] agent: text` into a log record."""
    stamp, level = line[:19], line[21:].split("]")[0]
    component, text = line.split("] ", 1)[1].split(": ", 1)
    number = {"DEBUG": 10, "INFO": 20, "WARN": 30, "ERR": 40}[level]
    record = logging.LogRecord(f"serfd.{component}", number, "", 0, text, (), None)
    record.created = time.mktime(time.strptime(stamp, "%Y/%m/%d %H:%M:%S"))
    return record


def normal(data, frames):
    """Decode `data`, with maps as pairs since the order of fields counts, without what varies."""
    unpacker = msgpack.Unpacker(object_pairs_hook=list)
    unpacker.feed(data)
    objects = list(unpacker)
    assert len(objects) == len(frames)
    return [without(o, f.get("variable", ())) for o, f in zip(objects, frames, strict=True)]


def without(pairs, pointers):
    result = dict(pairs)
    if "Log" in result:  # of several lines in a real agent, of one in ours
        return escape_line(result["Log"])
    if "agent" in result:  # stats: maps throughout
        result = {section: dict(values) for section, values in pairs}
        for pointer in pointers:
            _, section, name = pointer.split("/")
            result[section][name] = "varies"
        return result
    if "Members" in result and "Event" not in result:
        assert list(pointers) == ["/Members (order)", "/Members/*/Addr", "/Members/*/Port"] or (
            not result["Members"]
        )
        everybody = [
            [(k, dict(v) if k == "Tags" else type(v) if k in ("Addr", "Port") else v) for k, v in m]
            for m in result["Members"]
        ]
        return sorted(everybody, key=lambda m: dict(m)["Name"])
    # Everything else that varies from run to run was reproduced from the recording.
    return [(k, sorted(v) if k in ("Keys", "Messages") and v else v) for k, v in pairs]
