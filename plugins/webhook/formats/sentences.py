"""Turns events and problems into the sentences that chat messages and alerts show."""

import re
import sys
from collections.abc import Sequence
from itertools import groupby
from typing import Protocol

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
from serfd.hooks._bundled import cut

from ..alert import INSTANCE, MEMBER, PROBLEM, UNWATCHED, Alert, is_withdrawn
from ..reports import EventReport
from .own import text_of

NAMED_MAX = 15
"""The most lines of a message, each about a member, problem or change; the rest are counted."""
PLACES_MAX = 5
"""The most instances or members that one line of a message names; the others are counted."""
VALUE_MAX = 200
"""The most characters that a message shows of a name, of a member's tags or of a payload."""
SENTENCE_MAX = 512
"""The most characters that a message shows of a problem's cause, or of its remedy."""
SHORT_TEXT_MAX = 2000
"""The most characters of the shorter text that is posted if the receiver has refused the full one.
This is what Discord accepts in a message."""

HEALTH_WORDS = {
    "passing": "passing",
    "warning": "in warning",
    "critical": "critical",
    "maint": "in maintenance",
}
_VERBS = {
    "member-join": "has joined",
    "member-leave": "has left",
    "member-update": "has changed",
    "member-reap": "is no longer listed",
}
_INERT_WORD = re.compile(r"\(?'?-{0,2}[^\W_]+(['-][^\W_]+)*'?\)?[,.:;]?")
"""A word in which no chat finds emphasis, a link, a mention or an emoji. Telegram takes every `_`
for the start of italics, even within a word."""
_LOOKALIKES = {
    ord(character): ord(character) + 0xFEE0 for character in "!#$&()*+<=>@[\\]^_`{|}~"
} | {
    ord("-"): 0x2010,
    ord("."): 0x2024,
}
"""For each character that some chat reads as markup, a similar one: mostly its full-width form."""


class Quote(Protocol):
    """Shortens and escapes a name, tag or payload from the cluster, to show it as plain text."""

    def __call__(self, value: str, length_max: int = VALUE_MAX, /) -> str: ...


def lines_of(report: EventReport, quote: Quote, length_max: int = sys.maxsize) -> list[str]:
    """Return the report in words, as lines that together have at most `length_max` characters.

    Lines that do not fit, and those beyond `NAMED_MAX`, are only counted, in a last line.
    """
    lines = _all_lines(report, quote)
    rest: list[str] = []
    for count in range(min(len(lines), NAMED_MAX), 0, -1):
        rest = [f"… and {len(lines) - count} more"] if count < len(lines) else []
        if length_of("\n".join([*lines[:count], *rest])) <= length_max:
            return [*lines[:count], *rest]
    room = length_max - sum(len(line) + 1 for line in rest)
    return [shortened(lines[0], room, has_code=quote is as_code), *rest]


def length_of(text: str) -> int:
    """Return the length in UTF-16 code units, in which an emoji counts twice, as in JavaScript."""
    return len(text.encode("utf-16-le", "surrogatepass")) // 2


def shortened(line: str, length_max: int, *, has_code: bool = False) -> str:
    """Return a line cut to `length_max` characters, with an ellipsis if it was too long.

    With `has_code`, a Markdown code span that the cut leaves open is closed.
    """
    if length_of(line) <= length_max:
        return line
    units = line.encode("utf-16-le", "surrogatepass")[: 2 * max(0, length_max - 2)]
    start = units.decode("utf-16-le", "ignore")
    return f"{start}…`" if has_code and start.count("`") % 2 else f"{start}…"


def names_of(names: Sequence[str], most: int = PLACES_MAX) -> str:
    """Return names as a list for people, such as `n1, n2, n3, n4, n5 and 7 more`."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(map(plain, names[:most])) + more


def _all_lines(report: EventReport, quote: Quote) -> list[str]:
    """Return a line for each member, problem or kind of change, or one for a user event."""
    if isinstance(report.what, UserEvent):
        text = text_of(report.what)
        line = f"User event {quote(report.what.name)}"
        if text is None:
            return [f"{line} with {len(report.what.payload)} bytes"]
        return [f"{line}: {quote(text)}" if text else line]
    if report.alerts:
        return _lines_of_alerts(report.alerts, quote)
    if report.changes:
        return _lines_of_changes(report, quote)
    return [_line(report.event, member, quote) for member in report.what]


def failure_of(member: Member) -> str:
    """Return what has happened to a member with the status `failed`, as words after its name."""
    if is_withdrawn(member):
        return "is switched off or unreachable during maintenance"
    return "has failed"


def tags_of(member: Member) -> str:
    """Return a member's tags as text, such as `dc=east, role=web`, without any that would mislead.

    The tag `health` covers only the checks of the whole node, and is stale once the node is gone.
    """
    tags = {tag: value for tag, value in member.tags.items() if tag != SERVICES_TAG}
    if tags.get("health") == "passing" and (member.status is not Status.ALIVE or _unwell(member)):
        del tags["health"]
    return ", ".join(f"{tag}={value}" for tag, value in sorted(tags.items()))


def plain(value: str, length_max: int = VALUE_MAX) -> str:
    """Return `value` as one line of printable text, cut to `length_max` characters."""
    spaced = cut(value, length_max).replace("\t", " ").replace("\r\n", " ").replace("\n", " ")
    return "".join(char if is_printable(char) else "\ufffd" for char in spaced)


def escaped(value: str, length_max: int = VALUE_MAX) -> str:
    """Return `value` as one short line with `&`, `<` and `>` escaped, against Slack's links."""
    return plain(value, length_max).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def as_code(value: str, length_max: int = VALUE_MAX) -> str:
    """Return `value` as a short Markdown code span, in which no emphasis, link or mention works."""
    text = escaped(value, length_max).replace("`", "'")
    return f"`{text or ' '}`"


def without_markup(text: str) -> str:
    """Return `text` with a lookalike in place of each character that could be markup."""
    return text.translate(_LOOKALIKES)


def _sentence(text: str, quote: Quote, length_max: int = SENTENCE_MAX) -> str:
    """Return a sentence of a problem. In Markdown, only the words that could be markup are code."""
    if quote is not as_code:
        return quote(text, length_max)
    words = plain(text, length_max).replace("`", "'").split()
    parts = []
    for is_inert, run in groupby(words, key=lambda word: bool(_INERT_WORD.fullmatch(word))):
        part = " ".join(run)
        code = part.rstrip(",;") or part  # so that a path can be copied
        parts.append(part if is_inert else as_code(code, length_max) + part[len(code) :])
    return " ".join(parts)


def _lines_of_alerts(alerts: Sequence[Alert], quote: Quote) -> list[str]:
    """Return a line for each problem, or group of like ones. A remedy is given only once."""
    alike: dict[object, list[Alert]] = {}
    for alert in alerts:
        state = alert.ended is None, alert.is_unwatched
        alike.setdefault((alert.name, _likeness(alert), state), []).append(alert)
    lines = []
    remedies = {""}
    for first, *others in alike.values():
        line = f"{_heading(first, quote)}: {_sentence(first.cause, quote)}"
        output = first.details.get("output")
        if first.ended is None and output:
            line += f": {_sentence(output, quote, VALUE_MAX)}"
        if others:
            most = NAMED_MAX if first.name == MEMBER else PLACES_MAX
            line += f" (also {_sentence(names_of([*map(_place_of, others)], most), quote)})"
        if first.ended is None and first.remedy not in remedies:
            line += f". Remedy: {_sentence(first.remedy, quote)}"
            remedies.add(first.remedy)
        lines.append(line)
    return lines


def _heading(alert: Alert, quote: Quote) -> str:
    """Return the words before an alert's cause, such as `Warning on n2, n3`."""
    where = f" on {quote(names_of(alert.members))}" if alert.name == PROBLEM else ""
    if alert.ended is None:
        return f"{'Outage' if alert.is_outage else 'Warning'}{where}"
    if alert.is_unwatched:
        return UNWATCHED.capitalize()
    # Members leave a shared alert without a post, so its end has only those that recovered last.
    is_shared = where and "member" not in alert.labels
    return f"Ended, last{where}" if is_shared else f"Ended{where}"


def _likeness(alert: Alert) -> str:
    """Return what the alerts that share a line have in common."""
    # Failed members share a line if their causes differ only in the member's name (`subject`), and
    # instances if they are of one service. Any other alert has its own line: `key` is unique.
    if alert.name == MEMBER:
        return alert.cause.removeprefix(alert.subject)
    return alert.labels.get("service", "") if alert.name == INSTANCE else alert.key


def _place_of(alert: Alert) -> str:
    member = alert.labels.get("member", "")
    instance = alert.labels.get("instance")
    return member if instance is None else f"{instance} on {member}"


def _lines_of_changes(report: EventReport, quote: Quote) -> list[str]:
    """Return a line for each group of a service's instances that have changed in the same way.

    For example: `shop on n2, n3 is critical: 503; 1 of 3 healthy`.
    """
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
    """Return the words that follow `is` in a line about a changed instance."""
    if change.after is None:
        return "gone"
    state = HEALTH_WORDS[change.after.health]
    if change.before is None:
        state = f"new and {state}"
    if change.after.member.status is Status.FAILED:
        return f"{state}: its member {failure_of(change.after.member)}"
    return f"{state}: {quote(output)}" if output else state


def _place(instance: Instance) -> str:
    member = instance.member.name
    service = instance.service
    return member if service.id == service.name else f"{member} ({service.id})"


def _line(event: str, member: Member, quote: Quote) -> str:
    verb = failure_of(member) if event == "member-failed" else _VERBS[event]
    line = f"{quote(member.name)} ({member.address}) {verb}"
    details = [tags_of(member)]
    if event in ("member-join", "member-update"):
        details.append(_services_of(member))
    shown = "; ".join(map(quote, filter(None, details)))
    return f"{line}: {shown}" if shown else line


def _services_of(member: Member) -> str:
    """Describe a member's unhealthy instances, as in `shop is critical`, or else all of them."""
    instances = [Instance(member, service) for service in _unwell(member) or member.services]
    return ", ".join(
        f"{instance.service.id} is {HEALTH_WORDS[instance.health]}" for instance in instances
    )


def _unwell(member: Member) -> list[Service]:
    return [service for service in member.services if service.health != "passing"]
