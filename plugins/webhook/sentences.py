"""Events in words, for people."""

from collections.abc import Callable
from typing import TypeAlias

from serfd.hooks import (
    SERVICES_TAG,
    Instance,
    Member,
    Service,
    ServiceChange,
    Status,
    UserEvent,
    is_printable,
)

from .formats import text_of
from .reports import Report

NAMED_MAX = 15
"""Members that a message names; the others are counted."""
PLACES_MAX = 5
"""Instances that one line names; the others are counted."""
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
    """Return a line for each member or kind of change of a service, or one for a user event."""
    if isinstance(report.what, UserEvent):
        text = text_of(report.what)
        line = f"User event {quote(report.what.name)}"
        if text is None:
            return [f"{line} with {len(report.what.payload)} bytes"]
        return [f"{line}: {quote(text)}" if text else line]
    if report.changes:
        lines = _lines_of_changes(report, quote)
    else:
        lines = [_line(report.event, member, quote) for member in report.what]
    more = len(lines) - NAMED_MAX
    return [*lines[:NAMED_MAX], f"… and {more} more"] if more > 0 else lines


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


def _lines_of_changes(report: Report, quote: Quote) -> list[str]:
    """Return `shop on n2, n3 is critical: 503; 1 of 3 healthy` for all that have changed alike."""
    alike: dict[tuple[str, str], list[Instance]] = {}
    latest: dict[str, ServiceChange] = {}
    for change in report.changes:
        _, service, _ = key = change.instance.key
        state = _state(change, report.outputs.get(key, ""), quote)
        alike.setdefault((service, state), []).append(change.instance)
        latest[service] = change
    lines = []
    for (service, state), instances in alike.items():
        places = quote(", ".join(map(_place, instances[:PLACES_MAX])))
        more = f" and {len(instances) - PLACES_MAX} more" if len(instances) > PLACES_MAX else ""
        count = f"{latest[service].healthy} of {latest[service].total} healthy"
        lines.append(f"{quote(instances[0].service.name)} on {places}{more} is {state}; {count}")
    return lines


def _state(change: ServiceChange, output: str, quote: Quote) -> str:
    if change.after is None:
        return "gone"
    state = HEALTH_WORDS[change.after.health]
    if change.before is None:
        state = f"new and {state}"
    if change.after.member.status is Status.FAILED:
        return f"{state}: its member has failed"
    return f"{state}: {quote(output)}" if output else state


def _place(instance: Instance) -> str:
    member, service = instance.member.name, instance.service
    return member if service.id == service.name else f"{member} ({service.id})"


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
