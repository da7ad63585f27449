"""The tags of this node, as a mapping and as the metadata that gossip carries.

Besides the users' tags, the metadata has these parts, each only if it fits, in this order: the mark
of unattended maintenance, the signs, and the trailer.
"""

from collections.abc import Mapping, Sequence

from serfd.base.errors import CommandError
from serfd.config.settings import SECRET_SETTINGS
from serfd.events import SERVICES_TAG, STICKY, Unattended, health_in
from serfd.protocol.gossip.member_table import META_SIZE_MAX
from serfd.protocol.serf.members import SIGNS_TAG, tags_of
from serfd.protocol.wire.drain_messages import READS_ALL
from serfd.protocol.wire.maintenance_marks import MARK_SIZE, with_mark
from serfd.protocol.wire.serf_messages import READS_NOTHING, after_tags, encode_tags

# These tags say that this node cannot hold a resource now, that it holds a sticky one, and that a
# check does not pass.
_DISPLACEABLE = (
    ("unfit-", ("1", "drained")),
    (STICKY, ("1",)),
    ("health-", ("warning", "critical")),
)
"""The prefixes and values of serfd's tags that are dropped, in this order, when an essential tag
such as `health` needs room. There is one such tag for each resource or check, and the code that
sets it does so again when there is room."""
_TAGS_HEAD = encode_tags({}, protocol=5)[:1]
"""The first byte of encoded tags. Protocol 2 has only a role, which no trailer can follow."""


class OwnTags:
    """Holds this node's tags: they fit into what a member may announce, and hold no secrets.

    A tag is essential if other members have no other way to learn what it says: `health`, and
    serfd's tags with a tilde, such as those of the services and of deploys.
    """

    def __init__(self, tags: Mapping[str, str], *, protocol: int) -> None:
        """`protocol` is the version of Serf's protocol. Raises CommandError for invalid tags."""
        self._protocol = protocol
        self._announcement: dict[str, str] = {}
        """The tag `svc~`, which announces this node's services. It is gossiped in `meta`, but kept
        out of `tags`, which users set and store."""
        self._signs = ""
        self._unattended_mark: Unattended = ""
        self._trailer_choices: Sequence[bytes] = (READS_NOTHING,)
        self.replace(tags)

    @property
    def announced(self) -> dict[str, str]:
        """The tags as other members see them."""
        return dict(tags_of(self.meta))

    def changed(self, tags: Mapping[str, str], *, delete: Sequence[str]) -> dict[str, str]:
        """Return what this node's tags would be after deleting `delete` and setting `tags`.

        An essential tag displaces others if necessary. Raises CommandError if the tags are too
        long, or one has the name of a secret setting.
        """
        result = self._merged(tags, delete)
        if any(_is_essential(tag) and self.tags.get(tag) != tags[tag] for tag in tags):
            result = self._displaced_to_fit(result, self._announcement)
        self._encode(result)
        return result

    def room(self, tags: Mapping[str, str], *, delete: Sequence[str]) -> int:
        """Return the bytes left for tags after deleting `delete` and setting `tags`; may be < 0."""
        return self._room_for_displaceable(self._announcement | self._merged(tags, delete))

    def replace(self, tags: Mapping[str, str]) -> None:
        """Replace all of this node's tags. Raises CommandError if too long or named as a secret."""
        meta = self._encode(tags)
        longer = with_mark(meta, self._unattended_mark)
        if len(longer) <= META_SIZE_MAX:
            meta = longer
        if self._signs:
            signed = {**self._tags_to_encode(tags), SIGNS_TAG: self._signs}
            longer = with_mark(encode_tags(signed, protocol=self._protocol), self._unattended_mark)
            if len(longer) <= META_SIZE_MAX:
                meta = longer
        self.meta = meta
        if encode_tags({}, protocol=self._protocol):  # protocol 2 has only a role
            room = META_SIZE_MAX - len(meta)
            fitting = (trailer for trailer in self._trailer_choices if len(trailer) <= room)
            self.meta += next(fitting, b"")
        self.tags = dict(tags)

    def check_announcement(self, value: str) -> None:
        """Raise CommandError if the tag `svc~`, which announces services, cannot hold `value`."""
        announcement = {SERVICES_TAG: value}
        if not encode_tags(announcement, protocol=self._protocol):
            raise CommandError(f"services need tags, which protocol {self._protocol} lacks")
        room = self._room_beside(self._displaced_to_fit(self.tags, announcement) | announcement)
        if room < 0:
            raise CommandError(
                f"this node's tags leave no room to announce its services: shorten them by {-room} "
                "bytes"
            )

    def announce(self, value: str) -> None:
        """Set the tag `svc~` to a `value` that `check_announcement` accepted; empty removes it."""
        self._announcement = {SERVICES_TAG: value} if value else {}
        self.replace(self._displaced_to_fit(self.tags, self._announcement))

    def set_trailer(self, choices: Sequence[bytes]) -> None:
        """Append the first of `choices` that fits to the gossiped metadata, after the tags.

        The trailer never takes room from the tags.
        """
        self._trailer_choices = choices
        self.replace(self.tags)

    def set_mark(self, mark: Unattended) -> None:
        """Announce `mark` as this node's `Member.unattended` whenever it has health=maint."""
        self._unattended_mark = mark
        self.replace(self.tags)

    def _room_beside(self, tags: Mapping[str, str]) -> int:
        return META_SIZE_MAX - len(encode_tags(tags, protocol=self._protocol))

    def _room_for_displaceable(self, tags: Mapping[str, str]) -> int:
        is_marked = self._unattended_mark and health_in(tags) == "maint"
        return self._room_beside(tags) - (MARK_SIZE if is_marked else 0)

    def _displaced_to_fit(
        self, tags: Mapping[str, str], announcement: dict[str, str]
    ) -> dict[str, str]:
        """Return `tags`, dropping `_DISPLACEABLE` ones until the rest and `announcement` fit."""
        kept = dict(tags)
        for prefix, values in _DISPLACEABLE:
            for tag in [
                name for name in reversed(kept) if name.startswith(prefix) and kept[name] in values
            ]:
                if self._room_for_displaceable(kept | announcement) >= 0:
                    return kept
                del kept[tag]
        return kept

    def set_signs(self, value: str) -> None:
        """Announce `value`, a digest of this node's problems, in the tag `alerts~` when it fits."""
        self._signs = value
        self.replace(self.tags)

    def _tags_to_encode(self, tags: Mapping[str, str]) -> dict[str, str]:
        # Callers may pass back all tags that they have read, the announcement among them.
        own = {key: value for key, value in tags.items() if key not in (SERVICES_TAG, SIGNS_TAG)}
        return own | self._announcement

    def _merged(self, tags: Mapping[str, str], delete: Sequence[str]) -> dict[str, str]:
        return {key: value for key, value in self.tags.items() if key not in delete} | dict(tags)

    def _encode(self, tags: Mapping[str, str]) -> bytes:
        for name in SECRET_SETTINGS:
            if name in tags:
                raise CommandError(
                    f"a tag named {name!r} would show this secret setting to the whole cluster"
                )
        meta = encode_tags(self._tags_to_encode(tags), protocol=self._protocol)
        if len(meta) > META_SIZE_MAX:
            raise CommandError(f"Encoded length of tags exceeds limit of {META_SIZE_MAX} bytes")
        return meta


def _is_essential(tag: str) -> bool:
    return tag == "health" or "~" in tag


def is_from_serf(meta: bytes) -> bool:
    """Whether a member's metadata lacks the trailer that serfd would have appended.

    Without room for a trailer, the member may run either. Only its plain acks then tell.
    """
    # A member that reads services has no shorter trailer than this one.
    has_room = len(meta) + len(READS_ALL) <= META_SIZE_MAX
    return has_room and meta.startswith(_TAGS_HEAD) and not after_tags(meta)
