"""Events in words, for people."""

from collections.abc import Callable
from typing import TypeAlias

from serfd.hooks import SERVICES_TAG, Instance, Member, Service, Status, UserEvent, is_printable

from .formats import text_of
from .reports import Report

NAMED_MAX = 15
"""Members that a message names; the others are counted."""
VALUE_MAX = 200
"""Characters of a name, of a member's tags or of a payload in a message."""

Quote: TypeAlias = Callable[[str], str]
"""Prepares a string that the members have chosen, so that it stays text."""

HEALTH_WORDS = {
    "passing": "passing",
    "warning": "in warning",
    "critical": "critical",
    "maint": "in maintenance",
}
_VERBS = {
    "member-join": "has joined",
    "member-leave": "has left",
    "member-failed": "has failed",
    "member-update": "has changed",
    "member-reap": "has been forgotten",
}


def lines_of(report: Report, quote: Quote) -> list[str]:
    """Return a line for each member, or one for a user event."""
    if isinstance(report.what, UserEvent):
        text = text_of(report.what)
        line = f"User event {quote(report.what.name)}"
        if text is None:
            return [f"{line} with {len(report.what.payload)} bytes"]
        return [f"{line}: {quote(text)}" if text else line]
    lines = [_line(report.event, member, quote) for member in report.what[:NAMED_MAX]]
    more = len(report.what) - NAMED_MAX
    return [*lines, f"… and {more} more"] if more > 0 else lines


def tags_of(member: Member) -> str:
    """Return `dc=east, role=web`, without the tags that would mean nothing, or mislead.

    The tag `health` covers only the checks of the whole node, and is stale once the node is gone.
    """
    tags = {tag: value for tag, value in member.tags.items() if tag != SERVICES_TAG}
    if tags.get("health") == "passing" and (member.status is not Status.ALIVE or _unwell(member)):
        del tags["health"]
    return ", ".join(f"{tag}={value}" for tag, value in sorted(tags.items()))


def plain(value: str) -> str:
    """Return a string that is short, and cannot begin another line."""
    if len(value) > VALUE_MAX:
        value = value[: VALUE_MAX - 1] + "…"
    spaced = value.replace("\t", " ").replace("\r\n", " ").replace("\n", " ")
    return "".join(char if is_printable(char) else "\ufffd" for char in spaced)


def escaped(value: str) -> str:
    """Like `plain`, but without the three characters of which Slack makes links and mentions."""
    return plain(value).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def as_code(value: str) -> str:
    """Like `escaped`, as a span of code: there Markdown knows no emphasis, links or mentions."""
    text = escaped(value).replace("`", "'")
    return f"`{text or ' '}`"


def _line(event: str, member: Member, quote: Quote) -> str:
    line = f"{quote(member.name)} ({member.address}) {_VERBS[event]}"
    details = [tags_of(member)]
    if event in ("member-join", "member-update"):
        details.append(_services_of(member))
    shown = "; ".join(map(quote, filter(None, details)))
    return f"{line}: {shown}" if shown else line


def _services_of(member: Member) -> str:
    """Return `shop is critical`: the instances that do not pass, or else all."""
    instances = [Instance(member, each) for each in _unwell(member) or member.services]
    return ", ".join(f"{each.service.id} is {HEALTH_WORDS[each.health]}" for each in instances)


def _unwell(member: Member) -> list[Service]:
    return [each for each in member.services if each.health != "passing"]
