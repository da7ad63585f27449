"""The errors for a name that an operator has mistyped, or that is no living member's."""

from collections.abc import Iterable

from serfd.base.errors import CommandError
from serfd.base.text import nearest
from serfd.events import Member, Status


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return the end of an error's message that suggests a similar name; empty if none is."""
    near = nearest(name, known)
    return f"; did you mean {near!r}?" if near else ""


def check_alive(name: str, member: Member | None, suggestions: Iterable[str]) -> None:
    """Raise CommandError unless `member`, which was looked up by `name`, exists and is alive."""
    if member is None:
        raise CommandError(f"there is no member {name!r}{did_you_mean(name, suggestions)}")
    if member.status is not Status.ALIVE:
        raise CommandError(f"{name} is not alive: its status is {member.status.name.lower()}")
