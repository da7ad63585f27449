"""`Aliases`: the CNAME records that lead from the name of a question to its addresses."""

from typing import NamedTuple

from .messages import ROOT, Kind, Name, encode_labels, record, reference

ALIASES_MAX = 16
"""CNAME records in an answer. A longer chain, such as a circle, gets SERVFAIL."""

_TYPE_AND_CLASS_SIZE = 4


class Aliases(NamedTuple):
    """A chain of encoded CNAME records.

    They are the first records of an answer, so later ones can point to the names in them.
    """

    target: Name
    """The name at which the chain ends."""
    owner: bytes
    """A pointer to that name, for its records."""
    end: int
    """Where the next record begins, in bytes from the start of the question."""
    records: tuple[bytes, ...] = ()

    @classmethod
    def at(cls, name: Name) -> Aliases:
        """Return the empty chain at the name of a question."""
        return cls(name, reference(0), len(encode_labels(name) + ROOT) + _TYPE_AND_CLASS_SIZE)

    @property
    def is_too_long(self) -> bool:
        """Whether it must not be followed any further."""
        return len(self.records) > ALIASES_MAX

    def to(self, target: Name, ttl: int) -> Aliases:
        """Return the chain with one more record."""
        content = encode_labels(target) + ROOT
        added = record(self.owner, Kind.CNAME, ttl, content)
        end = self.end + len(added)
        return Aliases(target, reference(end - len(content)), end, (*self.records, added))
