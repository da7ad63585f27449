"""The scripted run: a healthy cluster tries the rules of the protocol one after the other.

Random faults need wide limits, in which a broken rule can hide. In a script it is known what
happens when, so each exercise states exactly what every node must see, and how soon.
"""

from base64 import b64encode
from collections.abc import Callable, Collection
from contextlib import ExitStack
from functools import partial
from random import Random

from serfd.base.errors import CommandError
from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.events import (
    Event,
    MemberEventKind,
    Query,
    QueryAnswer,
    QueryDone,
    Status,
)
from serfd.protocol.effects import Address
from serfd.protocol.serf.keys import INSTALL, LIST, REMOVE, USE, KeyResult
from serfd.protocol.serf.query_values import QueryParams
from serfd.protocol.wire.envelope import Envelope
from serfd.protocol.wire.packet import PacketCodec
from serfd.protocol.wire.sealing import NONCE_SIZE, Keyring
from serfd.protocol.wire.swim_messages import Dead, Suspect, encode
from serfd.sim import checks
from serfd.sim.cluster import Cluster
from serfd.sim.process import FAILED, End, Happening

SCRIPT_NODES = 12
SPREAD_SECONDS = 0.3
"""Seconds in which a message reaches all nodes, in rare cases only by the next regular gossip."""
BACK_SECONDS = 5.0
"""Seconds until all nodes see that a member is back."""
LEAVE_SECONDS = 2.0
"""Seconds in which a member leaves."""
CATCH_UP_SECONDS = 2.0
"""Seconds in which a node that wakes up drops the members that have ended meanwhile."""
ERROR_MAX = 0.5
"""How uncertain a coordinate may be in the end; it starts at 1.5 (spec/serf 14)."""
PACKETS_MAX = 30_000
"""Packets of a scripted run; usually it needs 13,000."""
REAP_INTERVAL = 15.0
"""Seconds between two looks for members that failed long ago (spec/serf 6.5)."""
SCRIPT_CONFIG = Config(
    enable_compression=False, reconnect_interval=Seconds(10.0), reconnect_timeout=Seconds(60.0)
)
"""A scripted run has no time for the usual intervals."""


class ScriptedRun:
    """The exercises; each raises CheckFailed if a node sees anything other than it must."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        """`cluster`: `SCRIPT_NODES` nodes that have met, with `SCRIPT_CONFIG` and snapshots."""
        self._cluster = cluster
        self._rng = Random(f"{seed} drill")
        self._place_keys = list(cluster.processes)
        """Of the original nodes, in random order."""
        self._rng.shuffle(self._place_keys)
        self._query_count = 0

    def run(self) -> None:
        self.user_events()
        self.queries()
        if self._cluster.keys:
            self.keys()
        self.false_rumours()
        self.broken_links()
        crashed = self.crash()
        self.move(crashed)
        self.leave()
        failed = self.forced_leaves()
        self.twins()
        self.partition()
        self.deaf_node()
        self.sleeper()
        self.return_without_packets()
        self.reaping(failed)
        for process in self._cluster.running:
            self._cluster.record.fail_on(checks.reports(process))
            coordinate = process.node.coordinate(process.name)
            is_known = coordinate is not None and coordinate.error < ERROR_MAX
            self._expect(is_known, f"{process.key} does not know where it is: {coordinate}")

    # Exercises.

    def user_events(self) -> None:
        """Every event reaches every node once, those of one sender in order; some are coalesced."""
        cluster = self._cluster
        rng = self._rng
        cluster.user_event(rng.choice(self._place_keys), "first")
        self._expect_within(
            SPREAD_SECONDS, "the first event reaches all", lambda: self._all_heard({"first"})
        )
        senders = self._pick(4)
        numbers = [b"%02d" % number for number in range(10)]
        for sender in senders[:3]:
            for at, payload in zip(sorted(rng.random() for _ in numbers), numbers, strict=True):
                cluster.after(0.3 * at, cluster.user_event, sender, f"of {sender}", payload)
        for number, payload in enumerate(numbers[:4]):
            send = partial(cluster.user_event, senders[3], "load", payload, coalesce=True)
            cluster.after(0.1 * number, send)
        cluster.run(0.3 + SPREAD_SECONDS)
        expected = {f"of {sender}": numbers for sender in senders[:3]}
        # So long that a packet carries only a few of them.
        long = [payload * 150 for payload in numbers]
        with cluster.lossy(0.05):
            for payload in long:
                cluster.user_event(senders[0], "long", payload)
            cluster.run(2.0)
        expected |= {"first": [b""], "long": long, "load": [numbers[3]]}
        for process in cluster.running:
            heard: dict[str, list[bytes]] = {}
            for event in process.user_events:
                heard.setdefault(event.name, []).append(event.payload)
            self._expect(heard == expected, f"{process.key} heard the events {heard}")
            ltimes = {event.name: event.ltime for event in process.user_events}
            self._expect(ltimes["first"] < ltimes["long"], "the clocks of events stand still")
        self._expect_within(
            2.0, "all messages were sent often enough", lambda: cluster.unrest is None
        )

    def queries(self) -> None:
        """Every member that matches answers and acknowledges once, and no other."""
        cluster = self._cluster
        for process in cluster.running:
            process.listeners.append(partial(self._answer, process.key))
        asker, other, *others = self._place_keys
        # Relayed answers arrive several times.
        self._ask(asker, QueryParams(want_ack=True, relay_factor=2), self._place_keys)
        self._ask(asker, QueryParams(nodes=others[:3]), others[:3])
        query = next(e for _, e in cluster.processes[other].events if isinstance(e, Query))
        again = cluster.respond(other, query, b"again")
        cluster.run(0.1)
        self._expect(isinstance(again.result, CommandError), f"{other} answered a query twice")

    def keys(self) -> None:
        """All nodes install a new key, use it, and remove the old one."""
        cluster = self._cluster
        old, *others = cluster.keys
        new = self._rng.randbytes(32)
        for query, key in ((INSTALL, new), (USE, new), (REMOVE, old)):
            self._change_keys(query, key)
        cluster.keys = (new, *others)
        listed = self._change_keys(LIST, b"").keys
        due = {b64encode(key).decode(): len(self._place_keys) for key in cluster.keys}
        self._expect(listed == due, f"the keys are {listed}, not {due}")

    def false_rumours(self) -> None:
        """A member refutes at once what is not true; what is outdated has no effect at all."""
        cluster = self._cluster
        since = cluster.now
        member, accuser, told = self._pick(3)
        local = cluster.processes[member].machine.local
        source = cluster.processes[accuser].address
        cluster.update_tags(member, {"role": "db"})
        self._expect_within(SPREAD_SECONDS, f"all know the tag of {member}", self._all_agree)
        updates = cluster.happened(MemberEventKind.UPDATE.value, about=member)
        self._expect(
            sorted(update.who for update in updates) == sorted(self._running_keys),
            f"not all reported the new tag of {member} once",
        )
        incarnation = local.incarnation
        for outdated in (Suspect, Dead):
            self._forge_rumour(told, outdated(incarnation - 1, member, accuser), source)
        cluster.pass_time(SPREAD_SECONDS)
        self._expect_accusations(since, of=())
        for wrong in (Suspect, Dead):
            incarnation = local.incarnation
            self._forge_rumour(told, wrong(incarnation, member, accuser), source)
            cluster.pass_time(0.01)
            self._expect_within(
                SPREAD_SECONDS,
                f"{member} refutes",
                lambda: (
                    self._is_back(member) and not any(node.suspects for node in cluster.running)
                ),
            )
            raised = local.incarnation
            self._expect(raised == incarnation + 1, f"{member} refuted {incarnation} by {raised}")

    def broken_links(self) -> None:
        """Nobody is suspected because a link is cut, or because only UDP is blocked."""
        cluster = self._cluster
        since = cluster.now
        everybody = self._place_keys
        blocked, *linked = everybody
        pairs = list(zip(linked[::2], linked[1::2], strict=False))
        with ExitStack() as links:
            links.enter_context(cluster.cut([blocked], everybody, packets_only=True))
            links.enter_context(cluster.cut(everybody, [blocked], packets_only=True))
            for first, other in pairs:
                links.enter_context(cluster.cut([first], [other]))
                links.enter_context(cluster.cut([other], [first]))
            cluster.pass_time(1.0)
            first, other = pairs[0]
            self._ask(first, QueryParams(nodes=[other], relay_factor=4), [other])
            cluster.pass_time(1.5 * len(everybody))
        cluster.run(1.0)
        self._expect_accusations(since, of=())

    def crash(self) -> str:
        """A crash is noticed in time, nothing else is, and nobody doubts its own health.

        Another node starts at the address immediately, and answers there. Return who crashed.
        """
        cluster = self._cluster
        since = cluster.now
        crashed, contact = self._pick(2)
        old = cluster.processes[crashed]
        worst = {process: process.score_max for process in cluster.running}
        cluster.kill(crashed)
        new = cluster.start(f"{crashed}b", address_of=old)
        cluster.join(new.key, contact)
        self._detect(crashed)
        self._expect_accusations(since, of=(crashed,))
        for process in cluster.running:
            is_fine = process.score_max <= worst.get(process, 0)
            self._expect(is_fine, f"{process.key} doubts its own health because of a crash")
        self._expect(new.user_events == [], f"{new.key} heard events from before its time")
        return crashed

    def move(self, crashed: str) -> None:
        """A member that crashed comes back at another address, by itself."""
        self._cluster.restart(crashed, new_address=True, rejoin=False)
        self._expect_back(crashed)

    def leave(self) -> None:
        """A member that leaves has left, for all; then it comes back at another address.

        One node hears of it only through others.
        """
        cluster = self._cluster
        since = cluster.now
        leaver, apart = self._pick(2)
        with cluster.cut([leaver], [apart]):
            cluster.update_tags(leaver, {"leaves": "soon"})
            self._expect_within(SPREAD_SECONDS, f"all know the tag of {leaver}", self._all_agree)
            issued = cluster.leave(leaver)
            self._expect_status(leaver, Status.LEFT, within=LEAVE_SECONDS)
            self._expect_within(
                LEAVE_SECONDS, f"the leave of {leaver} ends", lambda: issued.finished_at
            )
        cluster.run(1.0)
        self._expect_accusations(since, of=())
        cluster.restart(leaver, new_address=True)
        self._expect_back(leaver)

    def forced_leaves(self) -> str:
        """A live member cannot be forced out. A failed one can, and is pruned.

        Return another one that has failed.
        """
        cluster = self._cluster
        alive, by, crashed, other = self._pick(4)
        since = cluster.now
        cluster.force_leave(by, alive)
        cluster.run(1.0)
        self._expect_within(
            BACK_SECONDS, f"{alive} refutes its leave", lambda: self._is_back(alive)
        )
        self._expect_accusations(since, of=())
        cluster.kill(crashed)
        cluster.kill(other)
        self._detect(crashed)
        self._detect(other)
        cluster.force_leave(by, crashed)
        self._expect_status(crashed, Status.LEFT, within=BACK_SECONDS)
        cluster.force_leave(by, crashed, prune=True)
        self._expect_status(crashed, Status.NONE, within=BACK_SECONDS)
        return other

    def twins(self) -> None:
        """A node that takes the name of another one stops, and the other one does not."""
        cluster = self._cluster
        holder, contact = self._pick(2)
        twin = cluster.start("twin", name=holder)
        cluster.join(twin.key, contact)
        self._expect_within(30.0, "the twin stops", lambda: twin.end is End.STOPPED)
        self._expect_within(BACK_SECONDS, f"{holder} keeps its name", self._all_agree)

    def partition(self) -> None:
        """Two halves meet again and learn what they missed; nobody fails on its own side."""
        cluster = self._cluster
        since = cluster.now
        running = self._running_keys
        here = running[::2]
        there = running[1::2]
        with cluster.partition(here):
            cluster.pass_time(1.0)
            names = {f"event in {keys[0]}" for keys in (here, there)}
            for keys in (here, there):
                cluster.user_event(keys[0], f"event in {keys[0]}")
            leaver = here[1]
            cluster.leave(leaver)
            self._expect_within(
                3 * self._detection_limit,
                "each half sees the other as failed",
                lambda: all(
                    cluster.statuses(other, seen_by=side) <= {Status.FAILED, Status.LEFT}
                    for side, others in ((here, there), (there, here))
                    for other in others
                ),
            )
            # Death notices that are still being gossiped would be believed on the other side.
            cluster.pass_time(3.0)
        self._expect_within(
            60.0,
            "the halves agree again, and all events have arrived",
            lambda: (
                self._all_agree() and self._all_heard(names) and self._is_seen(leaver, Status.LEFT)
            ),
        )
        for time, who, _, about in cluster.happened(FAILED):
            is_wrong = time > since and (who in here) == (about in here)
            self._expect(not is_wrong, f"{who} saw {about} fail, on its own side of a partition")

    def deaf_node(self) -> None:
        """A node that hears nothing doubts its own health, accuses few, and catches up later."""
        cluster = self._cluster
        since = cluster.now
        deaf, other = self._pick(2)
        process = cluster.processes[deaf]
        with cluster.cut([key for key in cluster.processes if key != deaf], [deaf]):
            cluster.pass_time(2.0)
            cluster.user_event(other, "unheard")
            cluster.update_tags(other, {"unheard": "yes"})
            cluster.pass_time(18.0)
            health = process.machine.health_score
            self._expect(health > 2, f"{deaf} was deaf, and its health is {health}")
            accused = [
                accusation for accusation in self._accusations(since) if accusation.who == deaf
            ]
            self._expect(len(accused) <= 6, f"{deaf} was deaf, and accused {len(accused)} members")
        self._expect_within(
            30.0,
            f"{deaf} catches up",
            lambda: self._all_agree() and self._all_heard({"unheard"}),
        )
        self._expect_within(30.0, f"{deaf} is healthy", lambda: process.machine.health_score == 0)

    def sleeper(self) -> None:
        """A node sleeps while two members end. It revives neither, and soon drops them itself."""
        cluster = self._cluster
        sleeper, crashed, leaver = self._pick(3)
        ends = {crashed: Status.FAILED, leaver: Status.LEFT}
        asleep = self._detection_limit + cluster.config.gossip.gossip_to_the_dead_time
        with cluster.partition([sleeper]):
            cluster.pause(sleeper, asleep)
            cluster.kill(crashed)
            cluster.leave(leaver)
            cluster.pass_time(asleep - 0.01)
        self._expect_within(
            CATCH_UP_SECONDS,
            f"{sleeper} drops {crashed} and {leaver}",
            lambda: all(self._is_seen(name, status) for name, status in ends.items()),
        )
        self._expect_back(sleeper)
        for process in cluster.running:
            cluster.record.fail_on(checks.revivals(process, cluster.started, grace=0.0))

    def return_without_packets(self) -> None:
        """A node that was cut off is found again even if only streams get through."""
        cluster = self._cluster
        (apart,) = self._pick(1)
        table = cluster.processes[apart].machine.table
        others = [key for key in self._running_keys if key != apart]
        with (
            cluster.cut([apart], others, packets_only=True),
            cluster.cut(others, [apart], packets_only=True),
        ):
            with cluster.partition([apart]):
                self._expect_within(
                    10 * self._detection_limit,
                    f"{apart} is alone",
                    lambda: not table.anyone_else,
                )
                # Streams that were opened before would still get through.
                cluster.pass_time(cluster.config.gossip.tcp_timeout)
            self._expect_within(
                3 * cluster.config.reconnect_interval,
                f"{apart} meets another node",
                lambda: table.anyone_else,
            )
        self._expect_back(apart, 30.0)

    def reaping(self, failed: str) -> None:
        """A member that failed long ago is forgotten."""
        cluster = self._cluster
        self._expect_status(
            failed, Status.NONE, within=cluster.config.reconnect_timeout + REAP_INTERVAL
        )
        for process in cluster.running:
            is_kept = process.machine.table.get(failed) is not None
            self._expect(not is_kept, f"{process.key} still gossips about {failed}")

    # What the nodes do.

    def _change_keys(self, query: str, key: bytes) -> KeyResult:
        issued = self._cluster.change_keys(self._place_keys[0], query, b64encode(key).decode())
        self._expect_within(1.0, f"all answer {query}", lambda: issued.finished_at)
        result: KeyResult = issued.result
        self._expect(not result.error, f"{query} failed: {result}")
        return result

    def _forge_rumour(self, key: str, rumour: Suspect | Dead, source: Address) -> None:
        """Send a node a rumour in the name of another one."""
        codec = PacketCodec(Envelope(keyring=Keyring(self._cluster.keys)))
        nonce = self._rng.randbytes(NONCE_SIZE)
        packet = codec.seal([encode(rumour)], crc=False, nonce=lambda: nonce)
        self._cluster.deliver(key, packet, source)

    def _answer(self, key: str, event: Event) -> None:
        """Let a node answer every query with its own key."""
        if isinstance(event, Query):
            self._cluster.respond(key, event, key.encode())

    def _ask(self, asker: str, params: QueryParams, members: Collection[str]) -> None:
        """Ask a query; exactly these members must hear it and answer."""
        cluster = self._cluster
        self._query_count += 1
        name = f"query {self._query_count}"
        issued = cluster.query(asker, name, params=params)
        self._expect_within(
            SPREAD_SECONDS, f"{name} is answered", lambda: issued.finished_at is not None
        )
        acks = [QueryAnswer(key, b"", is_ack=True) for key in members if params.want_ack]
        answers = [QueryAnswer(key, key.encode(), is_ack=False) for key in members]
        self._expect(
            sorted(issued.answers) == sorted(acks + answers),
            f"{name} to {len(members)} members got the answers {issued.answers}",
        )
        done = QueryDone(len(acks), len(answers), len(members))
        self._expect(issued.result == done, f"{name} ended with {issued.result}, expected {done}")
        for process in cluster.running:
            times = [isinstance(e, Query) and e.name == name for _, e in process.events].count(True)
            due = int(process.key in members)
            self._expect(times == due, f"{process.key} heard {name} {times} times, expected {due}")

    @property
    def _running_keys(self) -> list[str]:
        return [process.key for process in self._cluster.running]

    def _pick(self, count: int) -> list[str]:
        return self._rng.sample(self._running_keys, count)

    # What they must see.

    def _expect(self, holds: object, otherwise: str) -> None:
        if not holds:
            raise self._cluster.record.failure(otherwise)

    def _expect_within(self, limit: float, what: str, is_reached: Callable[[], object]) -> None:
        """Run until `is_reached()`; after `limit` seconds, fail with the description `what`."""
        cluster = self._cluster
        until = cluster.now + limit
        while not is_reached():
            why = cluster.disagreement or "all agree"
            self._expect(cluster.now < until, f"not within {limit:g} s: {what}; {why}")
            cluster.pass_time(limit / 50)

    def _expect_back(self, name: str, within: float = BACK_SECONDS) -> None:
        self._expect_within(within, f"{name} is back", lambda: self._is_back(name))

    def _expect_status(self, name: str, status: Status, *, within: float) -> None:
        what = f"all have the status {status.text} for {name}"
        self._expect_within(within, what, lambda: self._is_seen(name, status))

    def _detect(self, crashed: str) -> None:
        """Run until all see a member as failed: soon, but not before it had time to refute."""
        self._expect_status(crashed, Status.FAILED, within=self._detection_limit)
        accusations = self._accusations(self._cluster.processes[crashed].ended_at)
        first_at = {
            accusation.what: accusation.time
            for accusation in reversed(accusations)
            if accusation.about == crashed
        }
        self._expect(len(first_at) == 2, f"nobody reported that {crashed} has failed")
        time_to_refute = first_at[FAILED] - first_at["suspects"]
        due = checks.suspicion_timeout(self._cluster.config.gossip, len(self._place_keys))
        self._expect(
            time_to_refute > 0.99 * due,
            f"{crashed} had {time_to_refute:.2f} s to refute, not {due:.2f} s",
        )

    @property
    def _detection_limit(self) -> float:
        """The seconds within which all nodes must see a crashed member as failed.

        On average, one member probes it in each interval, and three must do so to cut the suspicion
        to its shortest.
        """
        gossip = self._cluster.config.gossip
        timeout = checks.suspicion_timeout(gossip, len(self._place_keys))
        return 16 * gossip.probe_interval + timeout + 1.0

    def _accusations(self, since: float) -> list[Happening]:
        kinds = ("suspects", FAILED)
        return [
            happening
            for happening in self._cluster.history
            if happening.time > since and happening.what in kinds
        ]

    def _expect_accusations(self, since: float, *, of: Collection[str]) -> None:
        """Fail if a member that is not among `of` was suspected or declared failed since then."""
        for time, who, what, about in self._accusations(since):
            self._expect(about in of, f"at {time:.3f} s {who} {what} {about}, which was well")

    def _all_agree(self) -> bool:
        return self._cluster.disagreement is None

    def _is_back(self, name: str) -> bool:
        return self._is_seen(name, Status.ALIVE) and self._all_agree()

    def _is_seen(self, name: str, status: Status) -> bool:
        return self._cluster.statuses(name) == {status}

    def _all_heard(self, names: Collection[str]) -> bool:
        return all(
            {event.name for event in process.user_events}.issuperset(names)
            for process in self._cluster.running
        )
