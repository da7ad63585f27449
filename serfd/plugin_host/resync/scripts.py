"""`Scripts`: remembers which handler scripts have succeeded, so that a repeat runs the others.

For the join of n2, one script sends a mail, and another fails to update the load balancer. The join
is repeated until the second succeeds. Without this memory, each repeat would send another mail.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence

from msgspec import Struct

from serfd.events import MemberEventKind
from serfd.plugin_host.resync.call import Call
from serfd.plugin_host.resync.record import Place, place_of


class Scripts(Struct, eq=False):
    """Serves the plugin `script`, whose work outlasts its hooks. Keys are those of `Resync`."""

    _current: Callable[[], Call | None]
    """Returns the call whose hook is running, if its event is followed."""
    _under_way: Mapping[Hashable, Call]
    """By key, the latest call, until it has ended."""
    _owed: Mapping[Place, MemberEventKind]
    """The places that the plugin has yet to take off its list, each with the kind of event that has
    ended it; `UPDATE` if the member has moved to another address."""
    _script_ended: Callable[[], None]
    """Called after each script's outcome has been noted."""
    _succeeded: dict[Hashable, tuple[object, tuple[str, ...]]] = {}
    """By key, the latest `Call.change_of` and the scripts that have succeeded for that."""
    are_repeated: bool = False
    """Whether a script runs again after it has failed, or a stop has cut it off."""
    are_used: bool = False
    """Whether the plugin has run a script. Scripts never see a member's former tags."""

    # For the plugin's hooks.

    def done_by(self, script: str, *, gets_updates: bool = False) -> list[str]:
        """Return the members of the current call for which `script` need not run.

        Either it has succeeded for their change already, or the call is a leave of the old address
        of a member that has moved. A script that `gets_updates` learns of the move from the update.
        """
        call = self._current()
        if call is None:
            return []
        return [
            member.name
            for member, key in zip(call.event.members, call.keys, strict=True)
            if script in self.done_for(key)
            or (gets_updates and self._owed.get(place_of(member)) is MemberEventKind.UPDATE)
        ]

    def begin(self, script: str, names: Sequence[str]) -> Callable[..., None] | None:
        """Let the current call last until `script` has ended for these members.

        Returns the function that takes the outcome as `has_succeeded`; None if the event is not
        followed, or its outcome does not matter.
        """
        call = self._current()
        if call is None:
            return None

        def ended(*, has_succeeded: bool) -> None:
            succeeded = set(names if has_succeeded else ())
            for member, key in zip(call.event.members, call.keys, strict=True):
                # A success counts only if no later call about the member has begun.
                if member.name in succeeded and self._under_way.get(key) is call:
                    self._succeeded[key] = call.change_of(member), (*self.done_for(key), script)
            call.end(() if has_succeeded else names)
            self._script_ended()

        self.are_used = True
        call.extend()
        if self.are_repeated:
            return ended
        ended(has_succeeded=True)
        return None

    # For `Resync`.

    def forget(self, key: Hashable, *, but: object = None) -> None:
        """Let all scripts run again for a key, unless their success was for the change `but`."""
        if key in self._succeeded and self._succeeded[key][0] != but:
            del self._succeeded[key]

    def forget_all(self) -> None:
        """Let all scripts run again for all members."""
        self._succeeded.clear()

    def done_for(self, key: Hashable) -> tuple[str, ...]:
        """Return the scripts that have succeeded for the latest change of a key."""
        return self._succeeded[key][1] if key in self._succeeded else ()
