"""`SnapshotWriter`: stores the known members and the clocks for the next start (spec/serf 15)."""

from collections.abc import Mapping, Sequence

from serfd.protocol.context import Context
from serfd.protocol.effects import Address, Effect, WriteSnapshot
from serfd.protocol.serf.handled import Handled
from serfd.protocol.serf.members import MemberRecord
from serfd.protocol.serf.snapshot import Remembered, Snapshot, replay


class SnapshotWriter:
    """Turns membership changes and clocks into lines of the snapshot file."""

    def __init__(
        self, context: Context, lines: Sequence[str], *, own_name: str, rejoin_after_leave: bool
    ) -> None:
        """`lines`: the content of the snapshot file, as it was left before the restart."""
        self._context = context
        self.past: Remembered = replay(lines, rejoin_after_leave=rejoin_after_leave)
        self._own_name = own_name
        self._snapshot = Snapshot(self.past, rejoin_after_leave=rejoin_after_leave)
        self._unwritten_lines: list[str] = []
        self._compacts_next = False
        """Whether the next write replaces the file, however short that is."""
        self._noted_clocks = (0, 0, 0, 0)
        self._handled: dict[str, Handled] = {}
        self._digests_saved_up_to: dict[str, int] = {}
        self._is_leave_ignored = self.past.leave_ignored
        """Whether the file has the leave of an earlier start, and no member was met since."""
        self._rejoins_after_leave = rejoin_after_leave
        self._has_left = False
        known = frozenset([*self.past.nodes, *self.past.lost])
        self.former_cluster = frozenset() if len(known) < 2 or self.past.leave_ignored else known
        """The members of the cluster that the file's writer was in, and had not left; or none."""
        self.was_member = own_name in self.former_cluster
        """Whether this node was in a cluster under its present name, and had not left."""
        self.former_peers = self.former_cluster - {own_name} if self.was_member else frozenset()
        """The other members of that cluster."""
        self._is_inherited = bool(known) and own_name not in known
        """Whether the file was written under another name, and no member was met since."""
        self._own_address = ""
        if self.past.leave_ignored:
            context.log.info("Ignoring previous leave in snapshot")
        for warning in self.past.warnings:
            context.log.warning("%s", warning)

    def keep(self, *, events: Handled, queries: Handled) -> None:
        """Restore these digests, and write their changes from now on."""
        self._handled = {"event-clock": events, "query-clock": queries}
        self._digests_saved_up_to = {
            "event-clock": self.past.event_clock,
            "query-clock": self.past.query_clock,
        }
        for word, handled in self._handled.items():
            handled.restore(
                self.past.handled.get(word, ()), clock=self._digests_saved_up_to[word] + 1
            )

    def places_to_rejoin(self, own: Address) -> list[tuple[str, Address]]:
        """Return the members that had failed, then those that were alive, each in random order.

        `own`: this node's address, which is left out. The last ones should be tried first.
        """
        lost = self._places(self.past.lost, own)
        alive = self._places(self.past.nodes, own)
        self._context.rng.shuffle(lost)
        self._context.rng.shuffle(alive)
        return lost + alive

    def joined(self, record: MemberRecord) -> None:
        """A member is alive."""
        name = record.peer.name
        address = str(record.peer.address)
        if self._is_inherited:
            # A host from a disk image may restart before its first join. Its name beside that of
            # the image's builder would then look like a cluster that it has been in.
            if name == self._own_name:
                self._own_address = address
                return
            self._is_inherited = False
            self._unwritten_lines += self._snapshot.member_joined(self._own_name, self._own_address)
        self._unwritten_lines += self._snapshot.member_joined(name, address)
        if self._is_leave_ignored and name != self._own_name:
            # Only a compaction removes the line `leave`, which the next start would take for true.
            self._is_leave_ignored = False
            self._compacts_next = True

    def failed(self, name: str) -> None:
        self._unwritten_lines += self._snapshot.member_failed(name)

    def settled(self, name: str) -> None:
        """A member left, or is no longer looked for."""
        self._unwritten_lines += self._snapshot.member_left(name)

    def left(self) -> None:
        """This node leaves."""
        self._has_left = True
        self._is_leave_ignored = False  # this leave must stay in the file
        self._compacts_next = False
        self._unwritten_lines += self._snapshot.left()
        self._context.effects.append(WriteSnapshot(self._take(), sync=True))

    def note(self, *, member: int, event: int, query: int, incarnation: int) -> Effect | None:
        """Return the write of all new lines and these clocks; it must precede the other effects."""
        # A Lamport clock shows one more than the highest time seen, which is what the file stores.
        for word, time in (("event-clock", event - 1), ("query-clock", query - 1)):
            if self._handled[word].unsaved_count or time > self._digests_saved_up_to[word]:
                self._digests_saved_up_to[word] = time
                digests = self._handled[word].take_unsaved()
                self._unwritten_lines += self._snapshot.handled(word, time, digests)
        clocks = (member, event, query, incarnation)
        if clocks != self._noted_clocks:
            self._noted_clocks = clocks
            self._unwritten_lines += self._snapshot.clocks(
                member=member - 1, event=event - 1, query=query - 1
            )
            self._unwritten_lines += self._snapshot.incarnation(incarnation)
        if not self._unwritten_lines and not self._compacts_next:
            return None
        lines = self._take()
        if self._compacts_next or self._snapshot.is_compaction_due:
            self._compacts_next = False
            compacted = self._snapshot.compacted()
            for word, handled in self._handled.items():
                # With the time 0, `handled` writes the time that the snapshot has for the clock.
                compacted += self._snapshot.handled(word, 0, handled.encoded())
            if self._rejoins_after_leave and (self._has_left or self._is_leave_ignored):
                compacted.append("leave")
            return WriteSnapshot(tuple(compacted), replace=True)
        return WriteSnapshot(lines)

    def _places(self, nodes: Mapping[str, str], own: Address) -> list[tuple[str, Address]]:
        places: list[tuple[str, Address]] = []
        for name, remembered in nodes.items():
            host, _, port = remembered.rpartition(":")
            if port.isdecimal() and int(port) <= 65535:
                address = Address(host.strip("[]"), int(port))
                # This node may have the former address of another member.
                if name != self._own_name and address != own:
                    places.append((name, address))
        return places

    def _take(self) -> tuple[str, ...]:
        lines = tuple(self._unwritten_lines)
        self._unwritten_lines.clear()
        return lines
