"""The services of all members, kept in step with the tag by which each announces its own."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import KW_ONLY, dataclass
from itertools import islice, zip_longest

from msgspec.structs import replace

from serfd.base.problems import NodeProblem
from serfd.base.text import shown
from serfd.config.settings import GossipConfig
from serfd.events import HEALTHS, SERVICES_TAG, MemberEventKind, Service
from serfd.protocol.context import Context
from serfd.protocol.formats import unknown_from_members
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.serf.members import MemberRecord, Members, tags_of
from serfd.protocol.serf.membership import Membership
from serfd.protocol.serf.own_tags import OwnTags
from serfd.protocol.serf.service_fetches import PAUSE_MAX, ServiceFetches
from serfd.protocol.serf.service_store import MEMORY_MAX, ServiceStore
from serfd.protocol.serf.trust import TrustRule
from serfd.protocol.timers import SLICE_GAP, Timers
from serfd.protocol.wire import service_messages as wire
from serfd.protocol.wire.own_definitions import OwnDefinitions
from serfd.protocol.wire.service_messages import Announcement
from serfd.protocol.wire.service_rows import DIGEST_SIZE
from serfd.protocol.wire.service_transfers import decode_request, encode_answer

SLICE = 32
"""The most members whose records get their fetched services in one iteration of the reactor."""
WAIT_MAX = 5.0
"""Seconds that this node waits for the service definitions of a member on a LAN before it goes on
without them."""

_TAG_BYTES = SERVICES_TAG.encode()


@dataclass(eq=False, repr=False)
class Services:
    """Publishes this node's services, and fetches the services of other members.

    The record of a member keeps its old services until the new definitions have arrived.
    """

    context: Context
    config: GossipConfig
    members: Members
    membership: Membership
    memberlist: Memberlist
    _: KW_ONLY
    tags: OwnTags
    trust_rule: TrustRule

    def __post_init__(self) -> None:
        self._store = ServiceStore(self.context.sizes)
        self._own = self._last_checked = OwnDefinitions()
        """What was checked last is usually published next."""
        self.fetches = ServiceFetches(self.context, self.config, self.memberlist, self)
        self._shown_digests: dict[str, bytes] = {}
        self.lacking: dict[str, Announcement] = {}
        """For each member whose service definitions are still being fetched, what its tag
        announces."""
        self._wait_deadlines: Timers[str] = Timers()
        self._wait_began_at: dict[str, float] = {}
        self._services_before_fetch: dict[str, tuple[Service, ...]] = {}
        self._to_review: dict[str, None] = {}
        self._unreadable_parts: dict[str, Sequence[str]] = {}
        self.context.sizes.add(
            "members with unreadable services", self._unreadable_parts, lambda: len(self.members)
        )
        self.context.sizes.add(
            "members with services", self._shown_digests, lambda: len(self.members)
        )
        self.context.sizes.add(
            "members whose services are lacking", self.lacking, lambda: len(self.members)
        )

    @property
    def crowded_out(self) -> int:
        """How many members' service definitions are missing because the catalog is full."""
        return len(self.lacking) if self._store.is_full else 0

    # This node's services.

    def check(self, services: Sequence[Service]) -> OwnDefinitions:
        """Return the encoded definitions of services that this node wants to publish.

        Raises CommandError if they are invalid, too large, or leave their tag no room.
        """
        own = self._last_checked = self._own.changed_to(services, self._last_checked)
        if services:
            self.tags.check_announcement(wire.encode_tag(bytes(DIGEST_SIZE), services))
        return own

    def publish(self, services: Sequence[Service]) -> None:
        """Replace this node's services, and gossip the change. Raises CommandError."""
        self._own = own = self.check(services)
        tag = ""
        if services:
            if own.digest not in self._store:
                self._store.add(own.digest, own.encoded, dict(enumerate(own.services)))
            tag = wire.encode_tag(own.digest, services)
        self.tags.announce(tag)
        if self.tags.meta != self.memberlist.local.meta:
            self.memberlist.update_meta(None)

    def answer(self, request: bytes) -> bytes:
        """Return the answer to a member's request for definitions. Raises WireError."""
        self.context.metrics.count("services.fetches.served")
        bases = decode_request(request)
        return encode_answer(bases, self._store.encoded((*bases, *bases.values())))

    def format_problems(self) -> Iterator[NodeProblem]:
        """Yield a problem if this node cannot read all of other members' services."""
        peers = (record.peer for record in map(self.members.get, self._unreadable_parts) if record)
        present = {
            peer.name: self._unreadable_parts[peer.name] for peer in peers if peer.is_present
        }
        if problem := unknown_from_members("services", present):
            yield problem

    def fetch_problem(self) -> NodeProblem | None:
        """Return a problem if a member's definitions have been lacking for `PAUSE_MAX` seconds."""
        since = self.context.now - PAUSE_MAX
        names = sorted(name for name, began in self._wait_began_at.items() if began <= since)
        if not names or self._store.is_full:  # a full catalog is a problem of its own
            return None
        more = f" and {len(names) - 1} more members" if names[1:] else ""
        return NodeProblem(
            "catalog",
            f"the services of {shown(names[0])}{more} cannot be fetched over TCP, "
            "so they are missing or outdated here",
            "run serfctl doctor: a firewall may block TCP, or a small MTU its large segments",
            nodes=(self.memberlist.local.name, names[0]),
            subject="definitions",
        )

    # Changes of members.

    def follow(self, record: MemberRecord) -> None:
        """Give a new or changed member's record the services that its tag announces.

        If this node lacks their definitions, begin to fetch them.
        """
        name = record.peer.name
        meta = record.peer.meta
        may_have_tag = _TAG_BYTES in meta
        # The common case, which needs no decoding: the member has no services, and had none.
        if not (
            may_have_tag
            or name in self._shown_digests
            or name in self.lacking
            or name in self._unreadable_parts
        ):
            return
        announced = _announced(meta) if may_have_tag else None
        if announced is None or announced.digest in self._store:
            self._show(name, announced)
            # If the name is really a tag, this release cannot read its value.
            if announced is None and may_have_tag and SERVICES_TAG in tags_of(meta):
                self._unreadable_parts[name] = [
                    f"all instances are left out (the tag {SERVICES_TAG})"
                ]
            self.give_up(name)
            return
        lacked = self.lacking.get(name)
        if lacked is not None and lacked.digest == announced.digest:
            # The same definitions are being fetched, so only the health can have changed. Bad news
            # takes effect at once.
            self.lacking[name] = announced
            if _has_worsened(lacked, announced):
                self._lower_health(record, announced)
        # A running fetch ends first, or a member that keeps changing would never be shown.
        elif lacked is None or not self.fetches.is_asking(lacked.digest):
            self._cancel_fetch(name)
            self.lacking[name] = announced
            self._store.retain(announced.digest)
            self.fetches.want(announced.digest, record.peer)
            self.trust_rule.services_lacking(name, has_previous=name in self._shown_digests)
            # An instance in maintenance stays so during the fetch: the member may have removed it.
            self._services_before_fetch[name] = record.services
            if lacked is None:
                self._begin_wait(name)
        # The wait has run out already, though the fetch goes on.
        if name not in self._wait_deadlines:
            self._do_without(record, announced)

    def start_over(self) -> None:
        """Restart all fetches of service definitions, because this node's isolation has ended.

        The fetches have probably failed through this node's own isolation.
        """
        for name in self.fetches.start_over():
            self.trust_rule.services_lacking(name, has_previous=name in self._shown_digests)
            self._begin_wait(name)

    def give_up(self, name: str) -> None:
        """Stop fetching a member's definitions, and stop waiting for them."""
        self._cancel_fetch(name)
        self._wait_deadlines.cancel(name)
        self._wait_began_at.pop(name, None)
        self._services_before_fetch.pop(name, None)
        self.trust_rule.services_settled(name)

    def forget(self, name: str) -> None:
        """Drop all that is kept about the services of a member that is no longer listed."""
        self.give_up(name)
        self._unreadable_parts.pop(name, None)
        if (digest := self._shown_digests.pop(name, None)) is not None:
            self._store.release(digest)

    # Outcomes of fetches (`FetchListener`).

    def base_of(self, publisher: str) -> tuple[bytes, bytes] | None:
        """Return the digest and encoding of a member's last known definitions, or None.

        A fetch then needs to transfer only what has changed.
        """
        digest = self._shown_digests.get(publisher)
        return None if digest is None else (digest, self._store.encoded([digest])[digest])

    def definitions_arrived(self, digest: bytes, data: bytes, publisher: str) -> bool:
        """Store fetched definitions; return False if memory is full."""
        old = self._shown_digests.get(publisher)
        if not self._store.has_room(is_change=old is not None):
            line = "No room for the services of %s: the catalog has reached its limit of %d MiB"
            self.context.log.error_limited("catalog", line, shown(publisher), MEMORY_MAX >> 20)
            self.trust_rule.catalog_full()
            return False
        known = {} if old is None else self._store.by_row(old)
        services, faults = wire.decode_definitions(data, known)
        if faults:  # The definitions match the digest, so no other member has better ones.
            line = "Ignoring what is invalid in the services of %s: %s"
            self.context.log.warn_limited("definitions", line, shown(publisher), faults[0])
        self._store.add(digest, data, services, faults)
        return True

    def fetch_ended(self, names: Iterable[str]) -> None:
        """Schedule a `_review` of these members after an attempt to fetch their services."""
        for name in names:
            self._to_review[name] = None
        if not self.context.timers.is_set(self._review):
            self.context.call_later(0.0, self._review)

    def _waits_overdue(self) -> None:
        """Warn of each member whose definitions are overdue, and schedule its `_review`."""
        now = self.context.now
        while (name := self._wait_deadlines.pop_due(now)) is not None:
            # A slow link earns more time. It is added only now, when it may have been measured.
            deadline = self._wait_began_at[name] + WAIT_MAX + self.fetches.allowance(name)
            if deadline > now:
                self._wait_deadlines.set(name, deadline)
                continue
            record = self.members.get(name)
            assert record is not None
            line = "Cannot fetch the services of %s from any member; is TCP to %s open?"
            if not self._store.is_full:
                self.context.log.warn_limited("fetch", line, shown(name), record.peer.address)
            self.fetch_ended([name])
        self._set_timer()

    def _review(self) -> None:
        """Put the services that have arrived into the records of up to `SLICE` waiting members."""
        for name in list(islice(self._to_review, SLICE)):
            del self._to_review[name]
            record = self.members.get(name)
            lacked = self.lacking[name]
            assert record is not None
            before = record.snapshot()
            # What has arrived is shown even if the member has announced something newer meanwhile.
            # `follow` then starts the fetch that it had put off.
            if lacked.digest in self._store:
                self._show(name, lacked)
                self.give_up(name)
            self.follow(record)
            if record.services != before.services:
                self.membership.emit(MemberEventKind.UPDATE, record, before)
        if self._to_review:
            self.context.call_later(SLICE_GAP, self._review)

    def _begin_wait(self, name: str) -> None:
        """Wait for a member's definitions; `_waits_overdue` allows more time on a slow link."""
        now = self._wait_began_at[name] = self.context.now
        self._wait_deadlines.set(name, now + WAIT_MAX)
        self._set_timer()

    def _set_timer(self) -> None:
        if (due := self._wait_deadlines.earliest) is not None:
            self.context.timers.call_at(due, self._waits_overdue)

    def _do_without(self, record: MemberRecord, announced: Announcement) -> None:
        """Stop waiting for a member's overdue definitions.

        Its old instances get the announced health, and this node may trust its view without them.
        """
        name = record.peer.name
        self._lower_health(record, announced)
        # If several members were asked and none has answered, the fault is probably on this node,
        # and its catalog would be empty: so it stays distrusted. It goes on if there is only one
        # other member to ask, or if one has answered without the definitions.
        is_only_source = self.memberlist.table.present <= 2
        if is_only_source or self.fetches.is_denied(self.lacking[name].digest):
            self.trust_rule.services_settled(name)

    def _lower_health(self, record: MemberRecord, announced: Announcement) -> None:
        """Lower the health of a member's old instances to the worst that its tag announces.

        Without the new definitions, this node cannot tell which instance that health belongs to.
        """
        # A higher index is worse. An instance may recover, but not beyond its health before the
        # change.
        worst = max(_healths(announced), default=0)
        services = tuple(
            replace(service, health=HEALTHS[worst])
            if HEALTHS.index(service.health) < worst
            else service
            for service in self._services_before_fetch[record.peer.name]
        )
        if services != record.services:
            self.members.set_services(record.peer.name, services)

    def _show(self, name: str, announced: Announcement | None) -> None:
        """Give a member's record the stored services of its announcement; with None, none."""
        old = self._shown_digests.pop(name, None)
        self._unreadable_parts.pop(name, None)
        if announced is not None:
            if faults := self._store.faults(announced.digest):
                self._unreadable_parts[name] = faults
            self._shown_digests[name] = announced.digest
            self._store.retain(announced.digest)
            self.members.set_services(name, self._store.services(announced))
        elif old is not None:
            self.members.set_services(name, ())
        if old is not None:
            self._store.release(old)

    def _cancel_fetch(self, name: str) -> None:
        if (lacked := self.lacking.pop(name, None)) is not None:
            self._to_review.pop(name, None)
            self.fetches.cancel(lacked.digest, name)
            self._store.release(lacked.digest)


def _announced(meta: bytes) -> Announcement | None:
    """Return the announcement of services in a member's metadata, or None if it has none."""
    return wire.decode_tag(tags_of(meta).get(SERVICES_TAG, ""))


def _healths(announced: Announcement) -> list[int]:
    """Return the health of each instance as an index of `HEALTHS`, up to the last unwell one."""
    # Each instance has two bits, the first instance the lowest.
    return [announced.healths >> at & 3 for at in range(0, announced.healths.bit_length(), 2)]


def _has_worsened(before: Announcement, after: Announcement) -> bool:
    pairs = zip_longest(_healths(before), _healths(after), fillvalue=0)
    return any(old < new for old, new in pairs)
