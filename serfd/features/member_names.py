"""The errors for a name that an operator has mistyped, or that is no living member's."""

from collections.abc import Iterable

from serfd.base.errors import CommandError
from serfd.base.text import nearest
from serfd.events import Status
lazy from serfd.agent.agent import Agent


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return the end of an error's message that suggests a similar name; empty if none is."""
    near = nearest(name, known)
    return f"; did you mean {near!r}?" if near else ""


def check_alive(agent: "Agent", name: str, suggestions: Iterable[str]) -> None:
    """Raise CommandError unless the member with this name exists and is alive."""
    missing = (member for member in agent.outages.missing_members() if member.name == name)
    member = agent.member(name) or next(missing, None)  # a restart or a reap takes it off the list
    if member is None:
        raise CommandError(f"there is no member {name!r}{did_you_mean(name, suggestions)}")
    if member.status is not Status.ALIVE:
        raise CommandError(f"{name} is not alive: its status is {member.status.name.lower()}")
