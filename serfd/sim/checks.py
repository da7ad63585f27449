"""What must hold in every simulated run; `Cluster.check` and the runs call these functions.

Each check returns a sentence about the first fault it finds, or None. The bounds follow from the
configuration; they are what the protocol guarantees, not what is usual.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from serfd.base.errors import WireError
from serfd.config.settings import Config, GossipConfig
from serfd.events import LIVING, Member, MemberEvent, MemberEventKind, Status, UserEvent, is_alive
from serfd.protocol.gossip.peer import socket_address
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.swim_messages import ENCRYPT
from serfd.sim.process import FAILED, End, Happening, IssuedCommand, Process

NAME_SIZE_MIN = 6
"""Shorter names are not searched for in encrypted bytes, where they occur by chance."""
EXCHANGE_SLACK = 2.0
"""Seconds for round trips, retransmissions and merging, which the bounds do not count."""
AFTER_FAREWELL = "after-farewell"
"""The tag that a node sets when it has already declared itself as left."""

_plain = PacketCodec(Envelope())

_GONE = (Status.NONE, Status.LEFT, Status.FAILED)
_STATUSES_BEFORE = {
    MemberEventKind.JOIN: _GONE,
    MemberEventKind.LEAVE: (Status.ALIVE, Status.FAILED),
    MemberEventKind.FAILED: (Status.ALIVE,),
    MemberEventKind.UPDATE: (Status.ALIVE,),
    MemberEventKind.REAP: (Status.ALIVE, Status.LEFT, Status.FAILED),
}
"""A live member can be reaped too, because it can be pruned."""
_STATUS_AFTER = {
    MemberEventKind.JOIN: Status.ALIVE,
    MemberEventKind.LEAVE: Status.LEFT,
    MemberEventKind.FAILED: Status.FAILED,
    MemberEventKind.REAP: Status.NONE,
}
"""An update leaves the status as it was."""


# How long things may take.


def suspicion_timeout(gossip: GossipConfig, members: int) -> float:
    """Return the seconds that a suspect has once enough members accuse it (spec/gossip 7.2).

    It is calculated here and not by the protocol, whose mistakes the checks must see.
    """
    return gossip.suspicion_mult * max(1.0, math.log10(max(1, members))) * gossip.probe_interval


def detection_bound(gossip: GossipConfig, members: int, *, score: int) -> float:
    """Return the seconds from a crash until every live node must see the member as failed.

    The bound holds without any gossip, hence also with loss: each node probes each of the `members`
    once a round. In the worst case two rounds pass, because the member is first in one and last in
    the next; the start of a round and the node itself cost an interval each (spec/gossip 6.1). That
    is the probe interval, stretched by the worst health `score`. Then the suspicion lasts as long
    as it can.
    """
    intervals = 2 * (members + 2) + 1
    timeout = suspicion_timeout(gossip, members)
    return (
        intervals * gossip.probe_interval * (score + 1)
        + timeout * gossip.suspicion_max_timeout_mult
        + EXCHANGE_SLACK
    )


def spreading_bound(gossip: GossipConfig, members: int) -> float:
    """Return the seconds in which gossip almost always reaches all nodes: 2·log2 n + 4 rounds."""
    rounds = 2 * math.ceil(math.log2(members + 1)) + 4
    return rounds * gossip.gossip_interval + EXCHANGE_SLACK


def push_pull_interval(gossip: GossipConfig, members: int) -> float:
    """Return the seconds between two state exchanges of a node (spec/gossip 8.5)."""
    scale = 1 if members <= 32 else math.ceil(math.log2(members) - 5) + 1
    return gossip.push_pull_interval * scale


def convergence_bound(config: Config, members: int, *, score: int) -> float:
    """Return the seconds from the end of all faults until all live nodes must agree.

    Suspicions in progress end. Then nodes that lost each other meet again: the first reconnect
    makes both sides refute, the second brings the refutations to nodes that still see the other
    side as failed. A third is needed because a reconnect may choose a member that has really
    crashed, and more for each such member. Then state exchanges spread what gossip missed, as an
    epidemic: in a few more rounds than the logarithm of the members.
    """
    gossip = config.gossip
    exchanges = math.ceil(math.log2(members + 1)) + 4
    return (
        detection_bound(gossip, members, score=score)
        + config.retry_interval
        + config.reconnect_interval * (3 + members // 3)
        + exchanges * push_pull_interval(gossip, members)
        + gossip.tcp_timeout
        + spreading_bound(gossip, members)
    )


def command_bound(config: Config) -> float:
    """Return the seconds in which every command must finish.

    That allows for two broadcasts and one stream that all run into their timeouts.
    """
    return 2 * config.broadcast_timeout + config.gossip.tcp_timeout + 1.0 + EXCHANGE_SLACK


# What must hold.


def all_list_all(running: Sequence[Process]) -> bool:
    """Whether every running node lists every other as alive."""
    names = [process.name for process in running]
    if any(process.node.member_count < len(names) for process in running):
        return False
    members = (process.node.member(name) for process in running for name in names)
    return all(is_alive(member) for member in members)


def accuracy(history: Iterable[Happening]) -> str | None:
    """Without faults, no member is ever suspected, and none fails."""
    for time, who, what, about in history:
        if what in ("suspects", FAILED):
            return f"at {time:.3f} s {who} {what} {about}, though nothing was wrong"
    return None


def completeness(running: Sequence[Process], crashed: Iterable[Process]) -> str | None:
    """No node sees a crashed member as alive. Holds once the detection bound has passed."""
    for gone in crashed:
        for process in running:
            member = process.node.member(gone.name)
            if member is not None and member.status in LIVING:
                return (
                    f"{gone.key} crashed at {gone.ended_at:.3f} s, and for {process.key} it is "
                    f"still {member.status.text}"
                )
    return None


def convergence(running: Sequence[Process], ended: Iterable[Process]) -> str | None:
    """Nodes that can find each other see the same members, addresses and tags, and the truth.

    Members that ended may be unknown to some nodes: state exchanges do not spread dead members
    (spec/gossip 5.6).
    """
    names = Counter(process.name for process in running)
    for process in running:
        if process.is_joining:
            return f"{process.key} has not joined yet"
    gone = {process.name for process in ended} - names.keys()
    # While two nodes have the same name, no entry for that name is right, so both are exempt.
    for island in find_islands([process for process in running if names[process.name] == 1]):
        fault = _first_contradiction(island, gone)
        if fault is not None:
            return fault
    return None


def find_islands(running: Sequence[Process]) -> list[list[Process]]:
    """Group the nodes that can find each other, directly or through others.

    A node can find another one that it lists at its current address, unless it lists it as left:
    such members are not tried again.
    """
    islands: list[list[Process]] = []
    at = {process.address: process for process in running}
    for process in running:
        found = {process}
        for member in process.node.members():
            other = at.get(socket_address(member.addr, member.port))
            if other is not None and other.name == member.name and member.status is not Status.LEFT:
                found.add(other)
        touched = [island for island in islands if not found.isdisjoint(island)]
        islands = [island for island in islands if island not in touched]
        joined = found.union(*touched)
        islands.append(sorted(joined, key=lambda node: node.number))
    return islands


def _first_contradiction(island: Sequence[Process], gone: Collection[str]) -> str | None:
    """Return the first contradiction between the member lists of an island, or None.

    All nodes of the island must know each other as alive, with the right addresses and tags. None
    may regard a member in `gone` as alive, and all must agree on whether it left or failed.
    """
    first_verdicts: dict[str, tuple[str, Status]] = {}
    for process in island:
        view = {member.name: member for member in process.node.members()}
        for other in island:
            member = view.pop(other.name, None)
            if member is None:
                return f"{process.key} does not know {other.key}"
            if member.status is not Status.ALIVE:
                return f"for {process.key}, {other.key} is {member.status.text}, but it is alive"
            if (member.addr, member.port) != (other.addr, other.address.port):
                return (
                    f"for {process.key}, {other.key} is at {member.address}, but it is at "
                    f"{other.address}"
                )
            itself = other.node.member(other.name) or member
            if member.services != itself.services:
                return f"{process.key} has outdated services of {other.key}: {member.services}"
            announced = other.node.layer.tags.announced
            if dict(member.tags) != announced:
                return (
                    f"for {process.key}, {other.key} has the tags {dict(member.tags)}, but they "
                    f"are {announced}"
                )
        for member in view.values():
            if member.name not in gone:
                continue  # It runs, but in another group.
            if member.status in LIVING:
                return f"for {process.key}, {member.name} is {member.status.text}, but it is gone"
            first_observer, status = first_verdicts.setdefault(
                member.name, (process.key, member.status)
            )
            if member.status is not status:
                return (
                    f"{member.name} is {member.status.text} for {process.key}, but {status.text} "
                    f"for {first_observer}"
                )
    return None


def rest(running: Iterable[Process]) -> str | None:
    """No node has a suspicion, a message or an event left. Holds after the convergence bound."""
    for process in running:
        if process.suspects:
            return f"{process.key} still suspects {process.suspects[0]}"
        stats = process.node.stats()
        for queue in ("gossip_queue", "intent_queue", "query_queue", "event_queue"):
            if stats[queue] != "0" and process.machine.table.anyone_else:
                return f"{process.key} has {stats[queue]} messages left in its {queue}"
        for name in process.node.layer.services.lacking:
            return f"{process.key} still lacks the services of {name}"
        if process.node.is_coalescing:
            return f"{process.key} still holds back events in order to coalesce them"
    return None


def bounds(key: str, sizes: Mapping[str, tuple[int, int]]) -> str | None:
    """No queue, table or buffer of a process is larger than its limit; `sizes`: size and limit."""
    for what, (size, limit) in sizes.items():
        if size > limit:
            return f"{key} holds {size} {what}, at most {limit} are allowed"
    return None


def packet_secrecy(data: bytes, names: Iterable[str]) -> str | None:
    """An encrypted packet contains no name, neither as it is nor when decoded without a key."""
    try:
        # Encrypted bytes can look like a message by chance, but like one without content.
        content = repr(_plain.open(data))
    except WireError:
        content = ""
    for name in names:
        if name in content:
            return f"a packet of {len(data)} bytes names {name!r} though it must be encrypted"
    return _names_in(data, names)


def stream_secrecy(data: bytes, names: Iterable[str]) -> str | None:
    """Data written to an encrypted stream contains no name and is marked as encrypted."""
    if data[0] != ENCRYPT:
        return f"a stream starts with a message of type {data[0]}, expected an encrypted one"
    return _names_in(data, names)


def conservation(unfinished: Iterable[IssuedCommand], now: float, bound: float) -> str | None:
    """Every command is finished within `bound` seconds, unless its process ended."""
    for issued in unfinished:
        age = now - issued.issued_at
        if age > bound and issued.process.is_running:
            return (
                f"{issued.command} of {issued.process.key}, issued at {issued.issued_at:.3f} s, "
                f"is not finished after {age:.1f} s"
            )
    return None


def endings(running: Sequence[Process], ended: Iterable[Process]) -> str | None:
    """A member that announced its leave has left for everybody; any other one has failed.

    Holds once all agree, unless a member was forced to leave. There are exceptions: all nodes that
    heard of a leave may have ended, too; and a member that left, came back and crashed may be
    shown as left (docs/concepts/guarantees).
    """
    for gone in ended:
        due = Status.LEFT if gone.end is End.LEFT else Status.FAILED
        if not is_end_known(gone, running):
            continue
        for process in running:
            member = process.node.member(gone.name)
            if member is not None and member.status is not due:
                return (
                    f"for {process.key}, {gone.key} is {member.status.text}, but it is {due.text}"
                )
    return None


def is_end_known(gone: Process, running: Iterable[Process]) -> bool:
    """Whether none of the exceptions of `endings` applies."""
    left_at = [
        time
        for process in running
        for time, kind, member in process.member_changes()
        if kind is MemberEventKind.LEAVE and member.name == gone.name
    ]
    if gone.end is not End.LEFT:
        return not any(time < gone.ended_at for time in left_at)
    return any(time > gone.started_at for time in left_at)


def revivals(process: Process, started: Sequence[Process], *, grace: float) -> str | None:
    """A member that has ended, and whose end a process has reported, does not join it again.

    `started`: all processes of the run. For `grace` seconds after the report, a rumour that the
    member sent just before its end may still arrive, with a higher incarnation.
    """
    reported_at: dict[str, float] = {}
    for time, kind, member in process.member_changes():
        name = member.name
        if kind in (MemberEventKind.FAILED, MemberEventKind.LEAVE):
            reported_at.setdefault(name, time)
        elif kind is MemberEventKind.JOIN and name in reported_at:
            since = reported_at.pop(name)
            lives = [life for life in started if life.name == name and life.started_at <= time]
            is_over = all(not life.is_running and life.ended_at <= since for life in lives)
            if lives and is_over and time > since + grace:
                return (
                    f"{process.key} revived {name} at {time:.3f} s, though it had reported "
                    f"its end at {since:.3f} s"
                )
    return None


def farewells(process: Process) -> str | None:
    """A member announces nothing after its farewell, so no other node learns `AFTER_FAREWELL`."""
    for time, _, member in process.member_changes():
        if AFTER_FAREWELL in member.tags and member.name != process.name:
            return f"{process.key} heard {member.name} after its farewell, at {time:.3f} s"
    return None


def reports(process: Process, *, coalesced: bool = False) -> str | None:
    """The member events of a process lead to the members that it lists; no event says nothing new.

    Holds while no event is held back in order to coalesce it. `coalesced`: the join of a member
    that was gone again immediately may be left out.
    """
    last: dict[str, Member] = {}
    reported: dict[str, Status] = {}
    for time, kind, member in process.member_changes():
        before = reported.get(member.name, Status.NONE)
        last[member.name] = member
        is_brief = coalesced and member.status in _GONE and member.status is not before
        if before not in _STATUSES_BEFORE[kind] and not is_brief:
            return (
                f"{process.key} reported {kind.value} of {member.name} at {time:.3f} s, which "
                f"was {before.text} by its last event"
            )
        reported[member.name] = _STATUS_AFTER.get(kind, before)
    for member in process.node.members():
        status = reported.pop(member.name, Status.NONE)
        if status is not (Status.ALIVE if member.status is Status.LEAVING else member.status):
            return (
                f"{process.key} lists {member.name} as {member.status.text}, but by its last event "
                f"it is {status.text}"
            )
        known = last[member.name]
        if status is Status.ALIVE and (known.address, known.tags) != (member.address, member.tags):
            return f"{process.key} lists {member}, but its last event has {known}"
    for name, status in reported.items():
        if status is not Status.NONE:
            return f"{process.key} does not list {name}, but by its last event it is {status.text}"
    return None


def undelivered(sent: Mapping[str, float], running: Sequence[Process]) -> str | None:
    """A user event that one node delivered reaches all that had joined when it was sent.

    `sent`: when the events were sent, by their names. Holds once all have exchanged states. A node
    that has restarted may report an event as missed instead: it cannot tell one from beyond a
    partition from one of its outage.
    """
    heard = {process: {event.name for event in process.user_events} for process in running}
    known = {name for names in heard.values() for name in names}
    if known - sent.keys():
        return f"nobody sent the event {min(known - sent.keys())!r}"
    for process, names in heard.items():
        for name in sorted(known - names - {event.name for event in process.missed}):
            if process.joined_at < sent[name]:
                return f"{process.key} has not delivered {name!r}, sent at {sent[name]:.3f} s"
    return None


def once(process: Process) -> str | None:
    """No process delivers the same user event twice."""
    seen: set[tuple[int, str, bytes]] = set()
    for time, event in process.events:
        if isinstance(event, MemberEvent):
            continue
        name = event.wire_name if isinstance(event, UserEvent) else event.name
        item = (event.ltime, name, event.payload)
        if item in seen:
            return f"{process.key} delivered {event} a second time at {time:.3f} s"
        seen.add(item)
    return None


def _names_in(data: bytes, names: Iterable[str]) -> str | None:
    for name in names:
        if len(name) >= NAME_SIZE_MIN and name.encode() in data:
            return f"{name!r} is readable in {len(data)} encrypted bytes"
    return None
