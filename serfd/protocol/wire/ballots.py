"""Ballots and votes, the two messages about leases (docs/spec/leases.md).

A ballot travels in an extra field of a ping, and the vote in its ack. Both are arrays, and a reader
ignores elements beyond those that it knows, so a later release may only append optional fields.
A bundle is a ballot that carries further ones, and is answered by a list of votes.
"""

import math
from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Final

from msgspec import Meta, MsgspecError, Struct, msgpack, structs

from serfd.base.errors import WireError
from serfd.protocol.wire.gomsgpack import as_bytes

RIVALS_MAX = 3
"""Rivals that a vote names."""
BUNDLE_MAX = 128
"""Ballots in a bundle."""
PART_OVERHEAD = 3
"""Bytes that a ballot in a bundle, or a vote in its answer, needs besides its own."""
ANY_MARK: Final = 2**53
"""As `Ballot.mark_max`: no watermark is too high."""

_VERSION = b"\xc1\x01"
"""Begins ballots and votes. The coordinate in an ordinary ack begins with 1."""
_VOTE_LIST_PREFIX = b"\xc1\x02"
"""Begins the answer to a bundle."""
_Number = Annotated[int, Meta(ge=0, le=ANY_MARK)]

Ended = tuple[bytes, _Number, _Number]
"""The member, session and number of a ballot that made no request, or whose request has expired."""
Leftover = tuple[_Number, _Number]
"""The session and number of a request that the asking member has made in another session."""


class Role(IntEnum):
    """What a voter says about its own interest in a resource."""

    STRANGER = 0
    """No plugin on it has the resource, or the plugin has not started yet."""
    VOTER = 1
    """It is configured for the resource, but will not take it: it is unhealthy or stopping."""
    CANDIDATE = 2
    ASKING = 3
    """A candidate that a quorum answers, and that asks the holder to hand the resource over."""


_ROLES: Final = {role.value: role for role in Role}


class LocalRole(Struct, frozen=True):
    """What a lease lets the voter on its own node tell the others."""

    role: Role
    settings: bytes
    """A digest of the resource's settings."""
    lasts: float
    """Seconds after which the voter forgets this, because the plugin's process may have died."""
    is_in_charge: bool = False
    """Whether the lease knows what runs on this machine, and its plugin goes on."""
    is_unfit: bool = False
    """Whether this candidate cannot serve the resource now, and no tag says so."""


class Ballot(Struct, frozen=True):
    """A member's request for a lease, or the end of its request."""

    key: bytes
    session: int
    """Random; a member starts a new session when it starts the plugin."""
    number: int
    """Grows within a session, so that a late ballot cannot undo a newer one."""
    duration: float
    """Seconds from now for which the request stands; 0: the member only asks who has one."""
    mark: int = 0
    """A voter keeps the highest."""
    mark_max: int = 0
    """A higher watermark is wrong, and is discarded."""
    is_holding: bool = False
    mark_since: int = 0
    """From when the watermark is complete; it says nothing about work that was due earlier."""
    chosen_for: float = 0.0
    """Seconds for which the member ranks first, because the resource is moved to it."""
    ended: tuple[Ended, ...] = ()
    """Requests that the voter should end: those of other members whose last ballot it seems to
    have missed, and those of this member's earlier sessions."""
    waits_for: bytes = b""
    """A member whose request stands with the sender's own voter, which has not heard from it for
    long. Other voters may know that the request has ended."""
    announced: int = 0
    """The watermark of work that this session is about to begin, or has begun."""
    restart_wait: float = 0.0
    """Seconds at the end of the request that only wait for the member's daemon to restart. A holder
    with `assume_restart` says for how long it would be waited for, beyond its `duration`."""
    local_role: LocalRole | None = None
    """Only for this node's own voter; it is not sent."""


class LocalNews(Struct, frozen=True):
    """What a voter tells only the leases on its own node; it is never sent."""

    remaining: float = 0.0
    """Seconds until the requests of all rivals have expired."""
    silence: float = 0.0
    """Seconds since the last ballot of any rival."""
    given_back_by: str = ""
    """The holder whose ballot has just ended its request."""
    chosen: str = ""
    """The member to which the resource is or was moved."""
    is_superseded: bool = False
    """Whether another session on this node is in charge."""


NO_NEWS: Final = LocalNews()


class Vote(Struct, frozen=True):
    """A member's answer to a ballot."""

    voter: str
    ballot: Ballot
    rivals: tuple[str, ...] = ()
    """Other members whose requests come first."""
    mark: int = 0
    uptime: float | None = None
    """Seconds since the voter's daemon started; None if it knows no ballots."""
    knows_holder: bool = False
    """Whether it remembers a holder, so that requests from before its memory no longer matter."""
    mark_since: int = 0
    role: Role = Role.STRANGER
    memory: float = 0.0
    """How many seconds its memory of requests reaches back; beyond `uptime` after a restart."""
    holder: str = ""
    """Another member whose last ballot said that it holds."""
    settings: bytes = b""
    """A digest of the voter's settings for the resource."""
    leftovers: tuple[Leftover, ...] = ()
    """The asking member's requests from its other sessions that the voter still keeps."""
    ended: tuple[Ended, ...] = ()
    """Other members' last ballots, if they request nothing now. From another node's voter, only
    those of the member that the ballot `waits_for`."""
    announced: int = 0
    """The first watermark above `mark` that another session has announced."""
    is_unfit: bool = False
    """Whether the voter is an unfit candidate whose tags have no room to say so."""
    has_lost_mark: bool = False
    """Whether `mark` may be too low: a clock that was ahead had overwritten the right watermark,
    and the voter has recently discarded that wrong value."""
    local: LocalNews = NO_NEWS
    """Empty unless the voter is on this node."""


class _WireVote(Struct, array_like=True):
    """A `Vote` as it is sent. The order of the fields is the format."""

    rivals: Annotated[tuple[bytes, ...], Meta(max_length=RIVALS_MAX)]
    mark: _Number
    uptime: float
    knows_holder: bool
    mark_since: _Number = 0
    role: Annotated[int, Meta(ge=0)] = 0
    memory: float = 0.0
    holder: bytes = b""
    settings: bytes = b""
    leftovers: Annotated[tuple[Leftover, ...], Meta(max_length=RIVALS_MAX)] = ()
    ended: Annotated[tuple[Ended, ...], Meta(max_length=RIVALS_MAX)] = ()
    announced: _Number = 0
    is_unfit: bool = False
    has_lost_mark: bool = False


class _WireBallot(Struct, array_like=True):
    """A `Ballot` as it is sent, with the `further` ones of a bundle. The order is the format."""

    key: Annotated[bytes, Meta(max_length=16)]
    session: _Number
    number: _Number
    duration: Annotated[float, Meta(ge=0)]
    mark: _Number = 0
    mark_max: _Number = 0
    is_holding: bool = False
    mark_since: _Number = 0
    chosen_for: Annotated[float, Meta(ge=0)] = 0.0
    ended: Annotated[tuple[Ended, ...], Meta(max_length=RIVALS_MAX)] = ()
    waits_for: bytes = b""
    announced: _Number = 0
    further: Annotated[tuple[bytes, ...], Meta(max_length=BUNDLE_MAX - 1)] | None = None
    restart_wait: Annotated[float, Meta(ge=0)] = 0.0


_BALLOT = msgpack.Decoder(_WireBallot)
_VOTE = msgpack.Decoder(_WireVote)
_LIST = msgpack.Decoder(tuple[bytes, ...])


def encode_ballot(ballot: Ballot, further: tuple[bytes, ...] | None = None) -> bytes:
    """Return the content of a ping's field; a bundle, if `further` has encoded ballots."""
    fields = structs.asdict(ballot)
    del fields["local_role"]
    return _VERSION + msgpack.encode(_WireBallot(**fields, further=further))


def decode_ballot(content: bytes) -> Ballot:
    """Return the first ballot in a ping's field. Raises WireError."""
    return _ballot(_decode(content, _BALLOT))


def decode_bundle(content: bytes) -> tuple[list[Ballot], bool]:
    """Return all ballots in a ping's field, and whether they are a bundle. Raises WireError."""
    wire = _decode(content, _BALLOT)
    return [_ballot(wire), *map(decode_ballot, wire.further or ())], wire.further is not None


def encode_votes(votes: Sequence[bytes]) -> bytes:
    """Return the answer to a bundle: encoded votes in its order, empty for an ignored ballot."""
    return _VOTE_LIST_PREFIX + msgpack.encode(votes)


def decode_votes(payload: bytes) -> tuple[bytes, ...] | None:
    """Return what `encode_votes` was given; None if the ack is another one. Raises WireError."""
    if not payload.startswith(_VOTE_LIST_PREFIX):
        return None
    votes = _decode(payload, _LIST, _VOTE_LIST_PREFIX)
    if not votes:
        raise WireError("an empty list of votes")
    return votes


def encode_vote(vote: Vote) -> bytes:
    """Return the payload of an ack."""
    fields = structs.asdict(vote)
    del fields["voter"], fields["ballot"], fields["local"]
    fields["rivals"] = tuple(map(as_bytes, vote.rivals))
    fields["holder"] = as_bytes(vote.holder)
    fields["uptime"] = vote.uptime or 0.0
    return _VERSION + msgpack.encode(_WireVote(**fields))


def decode_vote(voter: str, ballot: Ballot, payload: bytes) -> Vote:
    """Return the vote in an ack. Raises WireError.

    Serf sends an ordinary ack. It becomes an empty vote, which shows at least
    that the member can be reached.
    """
    if not payload.startswith(_VERSION[:1]):
        return Vote(voter, ballot, memory=math.inf)  # it keeps no requests, so has lost none
    wire = _decode(payload, _VOTE)
    fields = structs.asdict(wire)
    fields["rivals"] = tuple(map(_name, wire.rivals))
    fields["holder"] = _name(wire.holder)
    # An unknown role, from a later release, is read as CANDIDATE, which asks nothing of this node.
    fields["role"] = _ROLES.get(wire.role, Role.CANDIDATE)
    return Vote(voter, ballot, **fields)


def is_later_ballot(content: bytes) -> bool:
    """Whether a ballot that was decoded has further elements, which a later release has added."""
    return _element_count(content) > len(_WireBallot.__struct_fields__)


def is_later_vote(payload: bytes) -> bool:
    """Whether a vote that was decoded has further elements, which a later release has added."""
    return payload.startswith(_VERSION) and _element_count(payload) > len(
        _WireVote.__struct_fields__
    )


def _element_count(content: bytes) -> int:
    """Return the number of elements in a ballot or vote, from the header of its msgpack array."""
    head = content[len(_VERSION)]
    if head < 0xA0:  # up to 15 elements
        return head - 0x90
    return int.from_bytes(content[len(_VERSION) + 1 : len(_VERSION) + 3])


def _ballot(wire: _WireBallot) -> Ballot:
    fields = structs.asdict(wire)
    del fields["further"]
    return Ballot(**fields)


def _name(encoded: bytes) -> str:
    return encoded.decode("utf-8", "surrogateescape")


def _decode[T](content: bytes, decoder: msgpack.Decoder[T], version: bytes = _VERSION) -> T:
    if not content.startswith(version):
        raise WireError("a ballot or vote of an unknown version")
    try:
        return decoder.decode(content[len(version) :])
    except (MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise WireError(f"an invalid ballot or vote: {error}") from None
