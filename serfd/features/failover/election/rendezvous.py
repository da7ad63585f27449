"""The order of members for a key, on which all members agree without asking each other.

Each member sorts all members in an order that depends on the resource (rendezvous hashing: Thaler
and Ravishankar, 1998). Resources are spread evenly that way, and when a member leaves, only its
resources move, to different members.

Say the order is n1, n2, n3 for one key, and n3, n1, n2 for another. When n1 leaves, every member
finds that the first key goes to n2, and that the second stays on n3. With the hash of the key
modulo the number of members, both keys could move.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256

from serfd.agent.arguments import checked, checks_arguments
from serfd.agent.view.selection import Selection
from serfd.events import Member, Status
from serfd.plugin_host.api.plugin_agent import PluginAgent

_MIX = 0x9E3779B97F4A7C15
"""An odd multiplier that spreads hashes: 2**64 divided by the golden ratio."""


def rank(key: str | bytes, prefer: Sequence[str], hashes: Mapping[str, int]) -> Rank:
    """Return the order of members for a key, best one highest; all releases must agree on it.

    `hashes` has the result of `hash_of` for each name.
    """
    number = hash_of(key)
    places = {name: -place for place, name in enumerate(prefer)}
    return lambda name: (places.get(name, -math.inf), (hashes[name] ^ number) * _MIX % 2**64)


Rank = Callable[[str], tuple[float, int]]


def hash_of(text: str | bytes) -> int:
    """Return the number that stands for a key or a member's name."""
    encoded = text if isinstance(text, bytes) else text.encode("utf-8", "surrogateescape")
    return int.from_bytes(sha256(encoded).digest()[:8])


@checks_arguments
class Rendezvous:
    """Sorts the living members differently for each key, in the order in which `Owners` elects."""

    @checked
    def __init__(self, agent: PluginAgent, tags: Mapping[str, str]) -> None:
        """Only members that run serfd and have matching `tags` are sorted. Raises ValueError."""
        self._selection = Selection(statuses=[Status.ALIVE], tags=tags)
        self._agent = agent
        self._watch = agent.watch(self._is_ranked, trusted=False)
        self._hashes: dict[str, int] = {}

    @property
    def includes_me(self) -> bool:
        """Whether this node is one of these members."""
        return self._selection(self._agent.me)

    def of(self, key: bytes, *, besides: str) -> list[str]:
        """Return their names without `besides`, the first in rank first."""
        for name, (_, member) in self._watch.changes().items():
            if member is None:
                self._hashes.pop(name, None)
            else:
                self._hashes[name] = hash_of(name)
        names = self._hashes.keys() - {besides}
        return sorted(names, key=rank(key, (), self._hashes), reverse=True)

    def _is_ranked(self, member: Member) -> bool:
        return self._selection(member) and not self._agent._agent.runs_serf(member.name)
