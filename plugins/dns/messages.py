"""DNS messages: reads queries, and encodes names, records and answers. RFC 1035, 2782, 6891.

Compressed names refer only to the question and to the aliases after it, which are at the same place
in every answer. So an answer can leave out some of its other records, or start with any of them.
"""

import struct
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple, TypeAlias

Name: TypeAlias = tuple[bytes, ...]
"""The labels of a domain name, in lower case: `(b"web1", b"node", b"serf", b"internal")`."""


class Kind(IntEnum):
    """Types of records, and of questions."""

    A = 1
    NS = 2
    CNAME = 5
    SOA = 6
    PTR = 12
    TXT = 16
    AAAA = 28
    SRV = 33
    OPT = 41
    IXFR = 251
    AXFR = 252
    ANY = 255


class Code(IntEnum):
    """Response codes."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5
    BADVERS = 16


class Flag(IntEnum):
    """Bits of the header."""

    RESPONSE = 0x8000
    OPCODE = 0x7800
    AUTHORITATIVE = 0x0400
    TRUNCATED = 0x0200
    RECURSION_DESIRED = 0x0100
    RECURSION_AVAILABLE = 0x0080
    AUTHENTIC = 0x0020
    CHECKING_DISABLED = 0x0010


IN = 1
"""The class of all records here."""
NAME_SIZE_MAX = 255
"""Bytes of an encoded name."""
LABEL_SIZE_MAX = 63
"""Bytes of a name between two dots."""
ROOT = b"\0"
"""The end of an encoded name."""
ADDITIONAL_MAX = 8
"""Records that a query may have after its question. Usually there is at most one, OPT."""
STRING_SIZE_MAX = 255
"""Bytes of one string in a TXT record."""
MESSAGE_SIZE_MAX = 65_535
"""Bytes of a message over TCP."""
EDNS_SIZE = 1232
"""The longest datagram that this server says it accepts, in bytes; no real query is longer."""

HEADER = struct.Struct("!6H")
_SHORTS = struct.Struct("!HH")
_OPT = struct.Struct("!BHHBBHH")
RECORD = struct.Struct("!HHIH")
_ROOT_RECORD = struct.Struct("!BHHIH")
_SRV = struct.Struct("!HHH")
_TIMES = struct.Struct("!5I")

POINTER = 0xC000
_QUESTION_AT = HEADER.size
DNSSEC_OK = 0x8000


class Edns(NamedTuple):
    """The OPT record of a query."""

    size: int
    """Bytes of a datagram that the client accepts."""
    version: int
    flags: int


class Request(NamedTuple):
    """A query as it was received."""

    flags: int
    question: bytes
    """The encoded question, whose upper and lower case must return to the client."""
    name: Name
    kind: int
    class_: int
    edns: Edns | None


class BadQuery(NamedTuple):
    """A query that is malformed or of an unsupported kind, and the response code for it."""

    flags: int
    code: Code


def read(data: bytes) -> Request | BadQuery | None:
    """Read a query. Return None if it must not be answered: it is too short, or an answer."""
    if len(data) < HEADER.size:
        return None
    _, flags, questions, answers, authorities, additional = HEADER.unpack_from(data)
    if flags & Flag.RESPONSE:
        return None
    if flags & Flag.OPCODE:
        return BadQuery(flags, Code.NOTIMP)
    if questions != 1 or answers or authorities or additional > ADDITIONAL_MAX:
        return BadQuery(flags, Code.FORMERR)
    try:
        labels, at = _read_name(data, _QUESTION_AT)
        kind, class_ = _SHORTS.unpack_from(data, at)
        at += _SHORTS.size
        edns = _read_edns(data, at, additional) if additional else None
    except ValueError, IndexError, struct.error:
        return BadQuery(flags, Code.FORMERR)
    return Request(flags, data[_QUESTION_AT:at], labels, kind, class_, edns)


def _read_name(data: bytes, at: int) -> tuple[Name, int]:
    """Return the name at `at` and the place after it. Raises ValueError or IndexError.

    A name in a query has nothing before it that it could refer to, so a pointer is an error.
    """
    labels = []
    end = at + NAME_SIZE_MAX
    while size := data[at]:
        at += 1 + size
        if size > LABEL_SIZE_MAX or at >= end:
            raise ValueError("a label or a name is too long")
        labels.append(data[at - size : at].lower())
    return tuple(labels), at + 1


def decode_name(encoded: bytes) -> Name:
    """Return a valid name that is not compressed."""
    return _read_name(encoded, 0)[0]


def _read_edns(data: bytes, at: int, records: int) -> Edns | None:
    """Return the OPT record among the last ones of a query.

    Raises ValueError or struct.error if they cannot be read. A record with a name is an error: it
    would be a signature, whose key this server does not have.
    """
    found = None
    for _ in range(records):
        name, kind, size, ttl, length = _ROOT_RECORD.unpack_from(data, at)
        at += _ROOT_RECORD.size + length
        if name or at > len(data) or (kind == Kind.OPT and found is not None):
            raise ValueError("a record has a name, is incomplete, or is a second OPT record")
        if kind == Kind.OPT:
            # OPT reuses the fields: its class is the size, and its TTL has the version and flags.
            found = Edns(size, ttl >> 16 & 0xFF, ttl & 0xFFFF)
    return found


# Records


def encode_labels(labels: Iterable[bytes]) -> bytes:
    """Encode labels, each of 1 to 63 bytes. `ROOT` or a `reference` must end the name."""
    return b"".join([bytes((len(label),)) + label for label in labels])


def reference(at: int) -> bytes:
    """Encode the end of a name as a pointer to the place `at` bytes after the question's start."""
    return (POINTER | _QUESTION_AT + at).to_bytes(2, "big")


def record(owner: bytes, kind: Kind, ttl: int, content: bytes) -> bytes:
    """Encode a record; `owner` is an encoded name."""
    return owner + RECORD.pack(kind, IN, ttl, len(content)) + content


def srv(*, weight: int, port: int, target: bytes) -> bytes:
    """Encode the content of an SRV record with priority 1."""
    return _SRV.pack(1, weight, port) + target


def txt(text: bytes) -> bytes:
    """Encode the content of a TXT record, in several strings if it is too long for one."""
    starts = range(0, len(text) or 1, STRING_SIZE_MAX)
    # Each string has its length before it, as a label does.
    return encode_labels([text[start : start + STRING_SIZE_MAX] for start in starts])


def soa(server: bytes, mailbox: bytes, *, serial: int) -> bytes:
    """Encode the content of an SOA record. Its minimum TTL is 0: no caching of negative answers."""
    # The times are refresh, retry, expire and minimum TTL, in seconds.
    return server + mailbox + _TIMES.pack(serial & 0xFFFFFFFF, 3600, 600, 86400, 0)


# Answers


class Section(NamedTuple):
    """Encoded records. An answer has as many of them as fit, starting at any of them."""

    records: Sequence[bytes]
    size: int
    """Bytes of all records."""
    longest: int
    """Bytes of the longest record."""

    @classmethod
    def of(cls, records: Iterable[bytes]) -> Section:
        """Return a section with these records."""
        all_ = tuple(records)
        sizes = list(map(len, all_))
        return cls(all_, sum(sizes), max(sizes, default=0))

    def fitting(self, room: int) -> int:
        """Return how many records fit into `room` bytes, whichever of them is the first."""
        if not self.records or self.size <= room:
            return len(self.records)
        return max(0, room) // self.longest


EMPTY = Section.of(())


class Answer:
    """An answer to one request, which can be sent with any ID and start at any record."""

    def __init__(
        self,
        request: Request,
        code: Code,
        *,
        size: int,
        aliases: Sequence[bytes] = (),
        answers: Section = EMPTY,
        answers_max: int = 0,
        authority: bytes = b"",
        additional: Section = EMPTY,
        is_own: bool = True,
        may_recurse: bool = False,
    ) -> None:
        """Choose the records that fit into `size` bytes.

        Args:
            request: the query.
            code: the response code.
            size: how many bytes the message may have.
            aliases: the CNAME records that lead to `answers`.
            answers: the records asked for.
            answers_max: how many of them are enough, even if fewer fit; 0: only all.
            authority: the SOA record of an answer without records.
            additional: the addresses of names in `answers`, in the same order. They are left out
                first: only an answer that lacks one of `answers` is marked as truncated.
            is_own: whether the question's name is one of serfd's.
            may_recurse: whether the client may ask for other names too.
        """
        edns = b"" if request.edns is None else opt(code, request.edns)
        chain = b"".join(aliases)
        room = size - _QUESTION_AT - len(request.question + chain + authority + edns)
        count = min(answers.fitting(room), answers_max or len(answers.records))
        is_enough = count == len(answers.records) or (count > 0 and answers_max > 0)
        is_truncated = not is_enough
        if aliases and room < 0:
            aliases = ()
            chain = b""
            authority = b""
            is_truncated = True
        more = 0 if is_truncated else additional.fitting(room - answers.size)
        flags = Flag.RESPONSE | request.flags & Flag.RECURSION_DESIRED | code & 0xF
        if is_own and code in (Code.NOERROR, Code.NXDOMAIN):
            flags |= Flag.AUTHORITATIVE
        if may_recurse:
            flags |= Flag.RECURSION_AVAILABLE
        if is_truncated and size < MESSAGE_SIZE_MAX:
            # The client asks again over TCP, whose answers never get this flag.
            flags |= Flag.TRUNCATED
        counts = (1, len(aliases) + count, bool(authority), more + bool(edns))
        # The first two bytes are the ID, which `encode` adds.
        self._head = HEADER.pack(0, flags, *counts)[2:] + request.question + chain
        self._tail = authority + edns
        self._count = count
        self._more = more
        # Each record is there twice, so that a slice can start at any of them and has the others.
        self._answers = (*answers.records, *answers.records)
        self._additional = (*additional.records, *additional.records)
        self.outcome = "truncated" if flags & Flag.TRUNCATED else code.name.lower()
        """The name of the counter for such answers."""

    @property
    def size(self) -> int:
        """Memory that this answer takes in addition to its records, in bytes."""
        return len(self._head) + len(self._tail) + 32 * len(self._answers)

    def encode(self, id_: bytes, chance: float) -> bytes:
        """Return the message. `chance`, from 0 to below 1, chooses the first record."""
        if not self._count:
            return id_ + self._head + self._tail
        start = int(chance * len(self._answers)) // 2
        answers = self._answers[start : start + self._count]
        start = int(chance * len(self._additional)) // 2
        additional = self._additional[start : start + self._more]
        return b"".join((id_, self._head, *answers, *additional, self._tail))


def refuse(query: bytes, flags: int, code: Code) -> bytes:
    """Return an answer that is only a header, for a query with these flags."""
    flags = Flag.RESPONSE | flags & (Flag.OPCODE | Flag.RECURSION_DESIRED) | code
    return query[:2] + HEADER.pack(0, flags, 0, 0, 0, 0)[2:]


def opt(code: Code, edns: Edns) -> bytes:
    """Encode an OPT record, with the upper half of the code, and DNSSEC OK as in the query."""
    return _OPT.pack(0, Kind.OPT, EDNS_SIZE, code >> 4, 0, edns.flags & DNSSEC_OK, 0)
