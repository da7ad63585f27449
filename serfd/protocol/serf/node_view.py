"""`NodeView`: what can be read from a node. `Node` itself and the daemon's `Agent` inherit it."""

from collections.abc import Mapping, Sequence

from serfd.events import Member, Status, Trust
from serfd.protocol.serf.coordinates import Coordinate
lazy from serfd.protocol.serf.serf_layer import SerfLayer


class NodeView:
    """The state of a node, to be read only. Every result is current."""

    _layer: "SerfLayer"

    @property
    def name(self) -> str:
        """This node's name."""
        return self._layer.memberlist.local.name

    @property
    def tags(self) -> Mapping[str, str]:
        """This node's current tags."""
        return self._layer.tags.tags

    def tags_room(self, tags: Mapping[str, str] = {}, *, delete: Sequence[str] = ()) -> int:
        """Return how many bytes `update_tags` with these arguments would leave for more tags.

        The number is negative if the tags would be too long.
        """
        return self._layer.tags.room(tags, delete=delete)

    def members(self) -> list[Member]:
        """Return all members, in any status, including this node."""
        return [record.snapshot() for record in self._layer.members]

    def member(self, name: str) -> Member | None:
        """Return the member of this name, or None."""
        record = self._layer.members.get(name)
        return None if record is None else record.snapshot()

    def status_counts(self) -> Mapping[Status, int]:
        """Return the number of members in each status; cheaper than `members` in big clusters."""
        return self._layer.members.status_counts()

    @property
    def members_version(self) -> int:
        """A number that changes whenever `members` does."""
        return self._layer.members.version

    @property
    def trust(self) -> Trust:
        """Whether `members` is fit to act on: true or false, with a `reason`."""
        return self._layer.trust_rule.trust

    @property
    def is_isolated(self) -> bool:
        """Whether there have been other members, and none of them is alive now."""
        return self._layer.trust_rule.is_isolated

    @property
    def is_survivor(self) -> bool:
        """Whether this node is isolated, but had only one other member to lose.

        A node that loses several at once is probably cut off itself.
        """
        return self._layer.trust_rule.is_survivor

    @property
    def awaits_others(self) -> bool:
        """Whether there are nodes to join or rejoin, and none has been met since the start.

        Until then, `members` is incomplete.
        """
        return self.trust is Trust.JOINING

    @property
    def fail_after(self) -> float | None:
        """This node's setting `fail_after`; None while ordinary detection applies."""
        heartbeats = self._layer.memberlist.heartbeats
        return None if heartbeats.fallback else heartbeats.fail_after

    def coordinate(self, name: str = "") -> Coordinate | None:
        """Return the network coordinate of a member or of this node, or None if it is unknown."""
        round_trips = self._layer.round_trips
        return None if round_trips is None else round_trips.coordinates.get(name or self.name)
