"""`FetchSources`: whom `ServiceFetches` asks for the definitions of a member's services.

Any member that has the definitions can send them, not only their publisher.

Say n1 changes its services, n2 hears the rumour from n1, and n3 hears it from n2. The rumour is
faster than the definitions, so n2 usually lacks them when n3 first asks. If n3 and all others then
turned to n1, one change would bring n1 a connection from every member. So in a large cluster n3
asks n2 again, then random members, and n1 only after all that has failed.
"""

from serfd.base.bounded import BoundedMap
from serfd.events import SERVICES_TAG
from serfd.protocol.context import Context
from serfd.protocol.effects import Address
from serfd.protocol.gossip.member_table import MemberTable
from serfd.protocol.gossip.peer import Peer
from serfd.protocol.serf.members import tags_of

DIRECT_MAX = 32
"""In a cluster of up to this many members, everybody asks the publisher first."""
SENDER_TRIES = 3
"""Tries that go to the member that sent the rumour: it may still be fetching itself."""
PUBLISHER_AFTER = 16
"""Tries after which every other one goes to the publisher in a cluster of any size."""
DRAWS = 3
"""Random members among which one with services is preferred, because it is no Serf agent."""
AVOIDED_FOR = 30.0
"""Seconds for which a member that gave no answer is avoided."""
AVOIDED_MAX = 256
"""Members that are avoided at the same time."""


class FetchSources:
    """Chooses the member for each try of a fetch."""

    def __init__(self, context: Context, table: MemberTable) -> None:
        self._context = context
        self._table = table
        self._cached_sender: Peer | None = None
        """Finding a member by its address is slow."""
        self._avoided_until: BoundedMap[Address, float] = context.sizes.mapping(
            "members avoided by fetches", AVOIDED_MAX
        )

    def choose(self, publisher: Peer, tries: int) -> Peer:
        """Return whom to ask for the definitions of `publisher`, after so many tries in vain."""
        if self.spares_publisher(tries):
            if tries < SENDER_TRIES:
                sender = self._sender_of_rumour(publisher)
                if self._may_answer(sender):
                    return sender
            return max(self._draw(), key=self._likelihood_to_answer, default=publisher)
        # In a small cluster, or after many tries, the publisher and random members take turns.
        if tries % 2 == 0:
            return publisher
        others = (peer for peer in self._draw() if peer.name != publisher.name)
        return max(others, key=self._likelihood_to_answer, default=publisher)

    def spares_publisher(self, tries: int) -> bool:
        """Whether other members are asked instead of the publisher, after so many tries."""
        return self._table.present > DIRECT_MAX and tries < PUBLISHER_AFTER

    def answered(self, source: Address) -> None:
        """A member sent a valid answer, with or without the definitions."""
        self._avoided_until.pop(source, None)

    def failed(self, source: Address) -> None:
        """A member sent no valid answer."""
        self._avoided_until.renew(source, self._context.now + AVOIDED_FOR)

    def _sender_of_rumour(self, publisher: Peer) -> Peer:
        """Return the member that sent the last rumour about `publisher`, or else `publisher`."""
        sender = self._cached_sender
        if not (sender and sender.is_present and sender.address == publisher.told_by):
            # A rumour in a state that a peer has pushed over TCP comes from no member's address.
            sender = (publisher.told_by and self._table.at(publisher.told_by)) or publisher
            self._cached_sender = sender
        return sender

    def _draw(self) -> list[Peer]:
        return self._table.choose_alive(DRAWS, self._context.rng)

    def _likelihood_to_answer(self, peer: Peer) -> tuple[bool, bool]:
        return self._may_answer(peer), SERVICES_TAG in tags_of(peer.meta)

    def _may_answer(self, peer: Peer) -> bool:
        now = self._context.now
        return self._avoided_until.get(peer.address, now) <= now
