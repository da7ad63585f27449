"""`Memo`: what a wait has seen, in the form in which its client carries it to the next daemon.

n1 sends a deploy, sees it fail on n2, and restarts. If n2 has lost that table meanwhile, it answers
that it has no handler, and without the memo the wait would succeed.
"""

import json
from collections.abc import Iterable

from msgspec import Struct, ValidationError, convert, to_builtins
from msgspec.structs import replace

from serfd.agent.event_outcomes import PluginOutcome
from serfd.features.status.overview.outcome_failures import BAD_STATES

MEMO_SIZE_MAX = 256 << 10
"""The most bytes of outcomes and members' names in a memo. Failures come first."""


class Memo(Struct):
    """Any client with the access level `write` gets it, so it has no output of scripts."""

    outcomes: list[tuple[PluginOutcome, list[str]]]
    """Each with the members that have reported it."""
    is_whole: bool

    @classmethod
    def of(cls, seen: Iterable[tuple[str, PluginOutcome]]) -> Memo:
        """Return the memo of these pairs of a member and its outcome."""
        members: dict[PluginOutcome, list[str]] = {}
        size = 0
        for member, outcome in sorted(seen, key=lambda pair: pair[1].state not in BAD_STATES):
            shared = replace(outcome, full_error="")
            size += len(_as_json(member)) + 1
            if shared not in members:
                size += len(_as_json((shared, []))) + 1
            if size > MEMO_SIZE_MAX:
                return cls(list(members.items()), is_whole=False)
            members.setdefault(shared, []).append(member)
        return cls(list(members.items()), is_whole=True)

    @classmethod
    def from_text(cls, text: str) -> Memo:
        """Read what a client has handed back. An unreadable memo may have had a failure."""
        if not text:
            return cls([], is_whole=True)
        try:
            return convert(json.loads(text), cls)
        except ValueError, ValidationError, RecursionError:
            return cls([], is_whole=False)

    def as_text(self) -> str:
        """Return the value of the field `Seen`."""
        return _as_json(self)


def _as_json(value: object) -> str:
    """Unlike msgspec, `json` keeps a member's name that is not UTF-8."""
    return json.dumps(to_builtins(value), separators=(",", ":"))
