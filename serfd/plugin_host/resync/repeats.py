"""`FailedCalls`: decides when a failed call about members is repeated, and with which others.

A join of n2, n3, n4 and n5 fails, because the hook cannot cope with n5. The next calls are about
two members, and then about one. If the same call were repeated, n5 would keep the other three off
the plugin's list for ever.

A pure class; times are monotonic seconds.
"""

from collections.abc import Hashable, Mapping, Sequence
from math import inf
from typing import NamedTuple

from serfd.agent.mailbox import TOGETHER_MAX
from serfd.events import Member
from serfd.plugin_host.api.retries import RETRY
from serfd.plugin_host.hook_calls import FAILURES_MAX

_TURNS_AFTER = 8
"""The failures in a row after which members take turns. Otherwise, one whose calls have failed for
a day would wait another day behind one whose calls have just begun to fail."""


class _Failures(NamedTuple):
    in_a_row: int = 0
    together_max: int = TOGETHER_MAX
    """The most members that the next call for this member may be about."""
    is_error: bool = False
    """Whether the last call has failed with more than a `RetryLater`."""
    failed_at: float = -inf


_NONE = _Failures()


class FailedCalls:
    """Paces and splits the repeats of one hook's failed calls.

    All members share one pause, so an outside service that is down gets one call at a time, however
    large the cluster is. Each failure halves the next call, so that a member for which the hook
    always fails ends up alone, and holds up no other. The caller chooses the key by which a member
    is known here.
    """

    def __init__(self) -> None:
        self._failures: dict[Hashable, _Failures] = {}
        self.due_at = -inf
        """When the pause after the last failure is over."""

    def __len__(self) -> int:
        return len(self._failures)

    @property
    def keeps_failing(self) -> bool:
        """Whether the hook has failed `FAILURES_MAX` times in a row for any member."""
        return any(map(self.keeps_failing_for, self._failures))

    def keeps_failing_for(self, key: Hashable) -> bool:
        """Return whether the hook has failed `FAILURES_MAX` times in a row for this member."""
        failures = self._failures.get(key, _NONE)
        return failures.is_error and failures.in_a_row >= FAILURES_MAX

    def rank(self, key: Hashable) -> tuple[int, float]:
        """Return what sorts members for a call: the fewest failures, then the longest wait."""
        failures = self._failures.get(key, _NONE)
        return min(failures.in_a_row, _TURNS_AFTER), failures.failed_at

    def failed(self, keys: Sequence[Hashable], now: float, retry_in: float | None = None) -> None:
        """Note a call that has failed, or has asked with `RetryLater` for a pause of `retry_in`."""
        half = min((len(keys) + 1) // 2, TOGETHER_MAX)
        for key in keys:
            in_a_row = self._failures.get(key, _NONE).in_a_row + 1
            self._failures[key] = _Failures(
                in_a_row, half, is_error=retry_in is None, failed_at=now
            )
        # The member with the fewest failures sets the pause, and a pause that is running is never
        # extended. So a member that always fails does not slow down the repeats for the others.
        in_a_row = min(self._failures[key].in_a_row for key in keys)
        due_at = now + (retry_in if retry_in and 0 < retry_in < inf else RETRY.pause(in_a_row))
        self.due_at = min(due_at, self.due_at) if self.due_at > now else due_at

    def end(self, key: Hashable) -> None:
        """Forget the failures for a member."""
        self._failures.pop(key, None)

    def next_call(self, members: Mapping[Hashable, Member], now: float) -> Sequence[Member]:
        """Return those of `members` that a call may be about now.

        Members without failures come at once. The others wait for `due_at`, and are sorted by
        `rank`.
        """
        if new := [member for key, member in members.items() if key not in self._failures]:
            return new[:TOGETHER_MAX]
        if not members or now < self.due_at:
            return ()
        ordered = sorted(members, key=self.rank)
        return [members[key] for key in ordered[: self._failures[ordered[0]].together_max]]
