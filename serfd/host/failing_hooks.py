"""`FailingHooks`: notices a hook that keeps failing, however well the plugin's other hooks work."""

from typing import NamedTuple

from serfd.host.hook_calls import FAILURES_MAX


class _Streak(NamedTuple):
    length: int
    last_error: str


class FailingHooks:
    """Counts the failed calls in a row of each hook of one plugin."""

    def __init__(self) -> None:
        self._streaks: dict[str, _Streak] = {}
        self.has_failures = False
        """Whether the last call of any hook has failed; if not, a success needs no `note`."""

    def note(self, hook: str, *, has_failed: bool, error: str) -> None:
        """Take the outcome of a call; `error` is the plugin's last one."""
        before = self._streaks.pop(hook, None)
        if has_failed:
            self._streaks[hook] = _Streak(1 if before is None else before.length + 1, error)
        self.has_failures = bool(self._streaks)

    @property
    def errors(self) -> dict[str, str]:
        """The last error of each hook whose last `FAILURES_MAX` calls have failed."""
        streaks = self._streaks.items()
        return {hook: each.last_error for hook, each in streaks if each.length >= FAILURES_MAX}
