"""`Call`: one delivery of a change of members, with the scripts that it has queued.

`Resync` repeats the member events that have failed, so it must know when each call has ended, and
for which members it has failed.

The hook of the plugin `script` queues two scripts for the join of n2, and returns at once. Later,
one of them fails. If the call had ended with the hook, the join would count as handled, and would
never be repeated.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence

from msgspec import Struct

from serfd.events import Member, MemberEvent
from serfd.plugin_host.delivery.endings import RETURNED, CallEnding, CallFailed, Postponed


class Call(Struct, eq=False):
    """One call of a hook about members. It lasts until the scripts for it have ended too."""

    event: MemberEvent
    keys: Sequence[Hashable]
    """The key under which `Resync` follows each of the event's members, in the same order."""
    _ended: Callable[[Call], None]
    _open_parts: int = 1
    """The hook is one part of the call, and each script another."""
    failed: set[str] = set()
    """The names of the members for which the hook or a script has failed."""
    ending: CallEnding = RETURNED
    """How the hook has ended, once it has."""
    additions: int = 0
    """The counter `ResyncRecord.additions` when the call began. It tells which states of members
    were recorded later."""

    @property
    def retry_in(self) -> float | None:
        """The seconds for which the hook has postponed its event; None if it has not."""
        return self.ending.seconds if isinstance(self.ending, Postponed) else None

    @property
    def is_refused(self) -> bool:
        """Whether the hook has ended in a `REFUSAL`."""
        return isinstance(self.ending, CallFailed) and self.ending.is_refusal

    def change_of(self, member: Member) -> object:
        """Return a value that is equal for two calls if one run of a script does for both.

        That is the kind of event, or for an update, the new address and tags.
        """
        return (member.address, member.tags) if self.event.before else self.event.kind

    def extend(self) -> None:
        """Let the call last until one more `end`."""
        self._open_parts += 1

    def end(self, failed: Iterable[str]) -> None:
        """Note that the hook or a script has ended, and for which members it has failed."""
        self.failed.update(failed)
        self._open_parts -= 1
        if not self._open_parts:
            self._ended(self)
