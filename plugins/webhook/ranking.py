"""`Ranking`: the order in which the members are responsible for an event."""

from collections.abc import Mapping
from hashlib import sha256

from serfd.hooks import Agent, Selection, Status

_MIX = 0x9E3779B97F4A7C15
_MASK = 2**64 - 1


class Ranking:
    """Sorts the living members that may report, differently for each key (rendezvous hashing).

    The order is the one in which `Owners` elects them, by which releases up to 0.3.0 choose the
    reporter. It must never change.
    """

    def __init__(self, agent: Agent, tags: Mapping[str, str]) -> None:
        self._selection = Selection(statuses=[Status.ALIVE], tags=tags)
        self._agent = agent
        self._watch = agent.watch(self._selection, trusted=False)
        self._hashes: dict[str, int] = {}

    @property
    def includes_me(self) -> bool:
        """Whether this node may report."""
        return self._selection(self._agent.me)

    def of(self, key: bytes, *, besides: str) -> list[str]:
        """Return the names of the members, the most responsible one first."""
        for name, (_, member) in self._watch.changes().items():
            if member is None:
                self._hashes.pop(name, None)
            else:
                self._hashes[name] = _hash(name.encode("utf-8", "surrogateescape"))
        number = _hash(key)
        scores = {(own ^ number) * _MIX & _MASK: name for name, own in self._hashes.items()}
        return [
            name for score in sorted(scores, reverse=True) if (name := scores[score]) != besides
        ]


def _hash(text: bytes) -> int:
    return int.from_bytes(sha256(text).digest()[:8])
