"""Tells Serf's agents, which can neither hold a resource nor vote, from members that run serfd."""

from serfd.gossip.member_table import META_SIZE_MAX
from serfd.wire.drain_messages import READS_ALL
from serfd.wire.serf_messages import after_tags, encode_tags

_TAGS_HEAD = encode_tags({}, protocol=5)[:1]
"""The first byte of encoded tags. Protocol 2 has only a role, which no trailer can follow."""


def is_from_serf(meta: bytes) -> bool:
    """Whether a member's metadata lacks the trailer that serfd would have appended.

    Without room for a trailer, the member may run either. Only its plain acks then tell.
    """
    # A member that reads services has no shorter trailer than this one.
    has_room = len(meta) + len(READS_ALL) <= META_SIZE_MAX
    return has_room and meta.startswith(_TAGS_HEAD) and not after_tags(meta)
