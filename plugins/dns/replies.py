"""Encodes queries to recursors, and checks, searches or relays replies."""

import struct
from collections.abc import Iterator
from typing import NamedTuple

from .messages import (
    DNSSEC_OK,
    EDNS_SIZE,
    HEADER,
    IN,
    LABEL_SIZE_MAX,
    NAME_SIZE_MAX,
    POINTER,
    RECORD,
    ROOT,
    Code,
    Edns,
    Flag,
    Kind,
    Name,
    Request,
    encode_labels,
    opt,
)

SEARCHED_MAX = 1000
"""Records of a recursor's reply that are searched for aliases and addresses."""

_TYPE_AND_CLASS = struct.Struct("!HH")
_ADDRESS_SIZES: dict[int, int] = {Kind.A: 4, Kind.AAAA: 16}
_TTL_SIGN = 1 << 31


class Question(NamedTuple):
    """What a recursor is asked. Nothing else of a client's query reaches it."""

    name: Name
    kind: int
    flags: int = 0
    """The header's flags for DNSSEC."""
    edns_flags: int = 0

    @classmethod
    def of(cls, request: Request) -> Question:
        """Return the question of a query that is forwarded."""
        flags = request.flags & (Flag.AUTHENTIC | Flag.CHECKING_DISABLED)
        edns_flags = request.edns.flags & DNSSEC_OK if request.edns else 0
        return cls(request.name, request.kind, flags, edns_flags)

    def encode(self, id_: int) -> bytes:
        """Return the query."""
        header = HEADER.pack(id_, Flag.RECURSION_DESIRED | self.flags, 1, 0, 0, 1)
        question = encode_labels(self.name) + ROOT + _TYPE_AND_CLASS.pack(self.kind, IN)
        return header + question + opt(Code.NOERROR, Edns(EDNS_SIZE, 0, self.edns_flags))


class Record(NamedTuple):
    """A record of a reply, by its places in the message."""

    start: int
    kind: int
    class_: int
    ttl: int
    content_at: int
    end: int


class Reply(NamedTuple):
    """A recursor's reply. Only one that is complete and no error has records."""

    message: bytes
    code: int
    flags: int
    answers: tuple[Record, ...] = ()
    authority: tuple[Record, ...] = ()
    additional: tuple[Record, ...] = ()
    """Those before the OPT record, which concerns only serfd."""

    @property
    def is_truncated(self) -> bool:
        """Whether the question must be asked again over TCP."""
        return bool(self.flags & Flag.TRUNCATED)

    @property
    def is_error(self) -> bool:
        """Whether it says nothing about the name, so that another recursor should be asked."""
        return self.code not in (Code.NOERROR, Code.NXDOMAIN)

    def aliases(self) -> dict[Name, tuple[Name, int]]:
        """Return the target and the TTL of each CNAME record, by its name."""
        return {
            owner: (_read_name(self.message, record.content_at), _ttl(record))
            for owner, record in self._searched(Kind.CNAME)
        }

    def addresses(self, name: Name, kind: int) -> dict[bytes, int]:
        """Return the addresses of a name, each with its TTL."""
        return {
            self.message[record.content_at : record.end]: _ttl(record)
            for owner, record in self._searched(kind)
            if owner == name and record.end - record.content_at == _ADDRESS_SIZES[kind]
        }

    def passed_on(self, id_: bytes, request: Request, size: int) -> bytes:
        """Return the reply as the answer to a client's query, in at most `size` bytes.

        Compressed names refer only to what is before them, so records can be left out at the end.
        """
        tail = b"" if request.edns is None else opt(Code(self.code), request.edns)
        sections = [
            [record for record in section if record.end + len(tail) <= size]
            for section in (self.answers, self.authority, self.additional)
        ]
        answers, authority, additional = map(len, sections)
        flags = Flag.RESPONSE | Flag.RECURSION_AVAILABLE | self.code
        flags |= request.flags & (Flag.RECURSION_DESIRED | Flag.CHECKING_DISABLED)
        flags |= self.flags & Flag.AUTHENTIC
        # The authority section explains an empty answer, and holds proofs of DNSSEC.
        needs_authority = not self.answers or Question.of(request).edns_flags
        if answers < len(self.answers) or (needs_authority and authority < len(self.authority)):
            flags |= Flag.TRUNCATED
        header = HEADER.pack(0, flags, 1, answers, authority, additional + bool(tail))
        start = HEADER.size + len(request.question)
        end = max((section[-1].end for section in sections if section), default=start)
        return id_ + header[2:] + request.question + self.message[start:end] + tail

    def _searched(self, kind: int) -> Iterator[tuple[Name, Record]]:
        for record in self.answers[:SEARCHED_MAX]:
            if (record.kind, record.class_) == (kind, IN):
                yield _read_name(self.message, record.start), record


def read_reply(message: bytes, id_: int, question: Question) -> Reply | None:
    """Return the reply to a query; None if the message is malformed, or belongs to another."""
    try:
        return _read_reply(message, id_, question)
    except ValueError, IndexError, struct.error:
        return None


def _read_reply(message: bytes, id_: int, question: Question) -> Reply | None:
    its_id, flags, questions, answers, authorities, additional = HEADER.unpack_from(message)
    if its_id != id_ or flags & (Flag.RESPONSE | Flag.OPCODE) != Flag.RESPONSE:
        return None
    reply = Reply(message, flags & 0xF, flags)
    if reply.is_error and not questions:
        return reply  # a server that refuses a client need not read its question
    name = encode_labels(question.name) + ROOT
    at = HEADER.size + len(name)
    is_same_name = message[HEADER.size : at].lower() == name
    is_same_type = _TYPE_AND_CLASS.unpack_from(message, at) == (question.kind, IN)
    if questions != 1 or not (is_same_name and is_same_type):
        return None
    if reply.is_error or reply.is_truncated:
        return reply  # it may end within a record
    at += _TYPE_AND_CLASS.size
    records = []
    for _ in range(answers + authorities + additional):
        records.append(_read_record(message, at))
        at = records[-1].end
    extra = records[answers + authorities :]
    for place, record in enumerate(extra):
        if record.kind == Kind.OPT:
            if upper_half := record.ttl >> 24:
                return reply._replace(code=upper_half << 4 | reply.code)
            del extra[place:]
            break
    reply = reply._replace(
        answers=tuple(records[:answers]),
        authority=tuple(records[answers : answers + authorities]),
        additional=tuple(extra),
    )
    # Each name that will be searched is read once here, so that a malformed one is found now.
    for record in reply.answers[:SEARCHED_MAX]:
        _read_name(message, record.start)
    reply.aliases()
    return reply


def _read_record(message: bytes, start: int) -> Record:
    at = start
    while 0 < message[at] <= LABEL_SIZE_MAX:
        at += 1 + message[at]
    at += 1 if message[at] == 0 else 2  # the root, or a pointer
    kind, class_, ttl, length = RECORD.unpack_from(message, at)
    at += RECORD.size
    if at + length > len(message):
        raise ValueError("a record is incomplete")
    return Record(start, kind, class_, ttl, at, at + length)


def _read_name(message: bytes, at: int) -> Name:
    """Return a name that may be compressed. Raises ValueError or IndexError."""
    labels = []
    left = NAME_SIZE_MAX - len(ROOT)
    while size := message[at]:
        if size > LABEL_SIZE_MAX:
            target = int.from_bytes(message[at : at + 2], "big") - POINTER
            # Each pointer is followed by a label, so the limit for the name ends every circle.
            if not HEADER.size <= target < at or message[target] > LABEL_SIZE_MAX:
                raise ValueError("a pointer does not lead back to a label")
            at = target
        else:
            left -= 1 + size
            if left < 0:
                raise ValueError("a name is too long")
            labels.append(message[at + 1 : at + 1 + size].lower())
            at += 1 + size
    return tuple(labels)


def _ttl(record: Record) -> int:
    """A TTL with the highest bit set counts as 0. RFC 2181, 8."""
    return 0 if record.ttl & _TTL_SIGN else record.ttl
