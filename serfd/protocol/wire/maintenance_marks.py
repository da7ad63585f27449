"""How a member says that its maintenance should end without a person (spec/draining 5).

MessagePack can write a short string with a header of one byte or of three, and every decoder reads
both alike. The *mark* is the long header on one half of the tag health=maint. So it is no tag for
Serf or for any release of serfd, and it needs less room than the tag needs to become `critical`.

The mark `expected` means that the maintenance is due to a shutdown or a deploy, or is ending.
`overdue` means that such maintenance has outlasted the setting `return_timeout`.
"""

from serfd.events import Unattended
from serfd.protocol.wire.serf_messages import decode_tags

MARK_SIZE = 2
"""Bytes by which a mark lengthens a member's metadata."""

_UNMARKED = b"\xa6health\xa5maint"
_MARKED: dict[Unattended, bytes] = {
    "expected": b"\xa6health\xda\x00\x05maint",
    "overdue": b"\xda\x00\x06health\xa5maint",
}


def with_mark(tags: bytes, mark: Unattended) -> bytes:
    """Return encoded tags with this mark; they stay as they are unless they have health=maint."""
    if not mark:
        return tags
    marked = tags.replace(_UNMARKED, _MARKED[mark], 1)
    # The value of another tag may contain any bytes, and so also those of this tag.
    return marked if decode_tags(marked) == decode_tags(tags) else tags


def mark_in(meta: bytes) -> Unattended:
    """Return the mark in the metadata of a member that has the tag health=maint."""
    return next((mark for mark, entry in _MARKED.items() if entry in meta), "")
