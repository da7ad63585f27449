"""`Peers`: tells a plugin with `once` which members to wait for, and which could take over.

Before n1 handles an event, it asks n2 whether that has handled it. If n2 is silent, packets may be
lost, so n1 repeats the question. If n2 stays silent, its hook may be blocking it with this very
event, so n1 waits, and passes it over only after `SILENCES_MAX` questions. When n1 stops, it leaves
its waiting events to its successors.
"""

from collections import Counter
from collections.abc import Callable, Set
from math import inf
from typing import NamedTuple

SILENCES_MAX = 15
"""A silent member may be blocked by its hook. It is passed over after this many questions."""
REPEATS_MAX = 2
"""How many silences of a member in a row are taken for lost packets: after each, the poll repeats
its question at once."""
BYSTANDERS_MIN = 64
"""A poll leaves out the members that lack the plugin only if there are more than this."""
BYSTANDER_TIME = 60.0
"""Seconds after which a poll asks such a member again."""


class Lack(NamedTuple):
    """A member's answer that it lacks the plugin or the option.

    If it gets the plugin, it asks this node before its first call, unless it takes this node for
    failed. So the answer holds only until one of the two refutes a failure or restarts.
    """

    asked_at: float
    incarnations: tuple[int, int]
    """This node's and the member's, when the question was sent."""


class Peers:
    """Records what the living members' questions, answers and silences show. It has no I/O."""

    def __init__(self) -> None:
        self.known: set[str] = set()
        """The living members that have turned out to have the plugin with `once`."""
        self._declining: set[str] = set()
        """Those of them that were last heard to stop, or to lack the event that this node has."""
        self._lacks: dict[str, Lack] = {}
        self._last_question_at: dict[str, float] = {}
        """When each living member has last asked this node."""
        self._silences_in_a_row: Counter[str] = Counter()
        self._may_be_cut_off = False
        """Whether a question has gone unanswered, and no member has answered one since."""

    def keep_only(self, living: Set[str]) -> None:
        """Forget all but these members."""
        self._silences_in_a_row = Counter(
            {name: n for name, n in self._silences_in_a_row.items() if name in living}
        )
        self.known &= living
        self._declining &= living
        self._lacks = {name: lack for name, lack in self._lacks.items() if name in living}
        self._last_question_at = {
            name: at for name, at in self._last_question_at.items() if name in living
        }

    def bystanders(self, now: float, incarnations: Callable[[str], tuple[int, int]]) -> set[str]:
        """Return the members that a poll need not ask, because they have just lacked the plugin."""
        names = {
            name
            for name, lack in self._lacks.items()
            if now - lack.asked_at < BYSTANDER_TIME and lack.incarnations == incarnations(name)
        }
        return names if len(names) > BYSTANDERS_MIN else set()

    def set_lacking(self, member: str, lack: Lack) -> None:
        """Note that a member has answered that it lacks the plugin or the option."""
        # The member's first question may have overtaken this answer.
        if self._last_question_at.get(member, -inf) < lack.asked_at:
            self._lacks[member] = lack
            self._last_question_at.pop(member, None)

    def record_question(self, member: str, now: float) -> None:
        """Note that a member has asked this node a question, and so has the plugin now."""
        self._lacks.pop(member, None)
        self._last_question_at[member] = now

    def with_plugin(self, living: Set[str]) -> set[str]:
        """Return the members whose answers or questions have shown that they have the plugin."""
        return {*self.known, *self._last_question_at} & set(living)

    def successors(self, living: Set[str]) -> set[str]:
        """Return the members that will probably handle the events that wait on this node."""
        return set() if self._may_be_cut_off else (self.known - self._declining) & living

    def answered(self, member: str, *, has_plugin: bool) -> None:
        """Note that a member has answered a question."""
        del self._silences_in_a_row[member]
        self._may_be_cut_off = False
        if has_plugin:
            self.known.add(member)
            self._lacks.pop(member, None)
        else:
            self.known.discard(member)

    def set_declining(self, member: str, *, declines: bool) -> None:
        """Note whether a member `declines` to take over this node's next event."""
        if declines and member in self.known:
            self._declining.add(member)
        else:
            self._declining.discard(member)

    def spend_repeat(self, member: str) -> bool:
        """Return whether the poll should repeat its question to a silent member at once."""
        # After False, the caller goes on to `is_awaited`, which counts this silence instead.
        if self._silences_in_a_row[member] >= REPEATS_MAX:
            return False
        self._silences_in_a_row[member] += 1
        return True

    def is_awaited(self, member: str) -> bool:
        """Count a silence, and return whether this node still waits for the member."""
        self._may_be_cut_off = True
        self._silences_in_a_row[member] += 1
        return self._silences_in_a_row[member] < SILENCES_MAX
