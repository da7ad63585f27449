"""Reads a handler, `FILTER=SCRIPT`: the events that it gets, and the command that runs it."""

import re
from collections.abc import Sequence
from typing import NamedTuple

lazy from serfd.config.redaction import public_command

CONCURRENCY = 4
"""The default of the setting `concurrency`."""

SERVICE_CHANGED = "service-changed"
SERVICE_UPDATED = "service-updated"
NOTICES = ("member-down", "member-up")
ONLY_BY_NAME = (*NOTICES, SERVICE_CHANGED, SERVICE_UPDATED)
"""Serf lacks these events, so a script runs for them only if its filter or its directory names
them; the filter `*` and the directory `all` do not."""
EVENTS = (
    "member-join", "member-leave", "member-failed", "member-update", "member-reap", "user", "query",
    *ONLY_BY_NAME,
)  # fmt: skip
_FILTERS = ("*", *EVENTS)

_SHELL = ("/bin/sh", "-c")
# What the script of a query writes to stderr is part of the answer, in the order of writing.
_SHELL_OF_QUERIES = ("/bin/sh", "-c", 'exec /bin/sh -c "$0" 2>&1')
# A path and words that a shell passes on unchanged: the program is started without the shell.
_PROGRAM = re.compile(r"[\w.+-]*/[\w./+-]*( +[\w./+:,=@%-]+)*", re.ASCII)


class Handler(NamedTuple):
    """One entry of `event_handlers`."""

    filters: tuple[str, ...]
    script: str

    def times(self, event: str, name: str) -> int:
        """Return how often the script runs for an event: once for each matching filter."""
        if event in ONLY_BY_NAME:
            return self.filters.count(event)
        matching = ("*", event, f"{event}:", f"{event}:{name}")
        return sum(item in matching for item in self.filters)


def parse_handler(spec: str) -> Handler:
    """Parse `FILTER=SCRIPT`, or `SCRIPT` for all events. Raises ValueError. spec/agent 6."""
    before, equals, script = spec.partition("=")
    if not equals:
        return Handler(("*",), spec)
    filters = tuple((before or "*").split(","))
    for item in filters:
        if not _is_filter(item):
            remedy = "If the = is part of the command, begin the handler with *="
            if _is_filter(item.strip()):
                remedy = "Remove the spaces around the event"
            if public_command(spec) != spec:  # a refused reload shows this error to all readers
                item = public_command(item)
                script = "<hidden>"
            raise ValueError(
                f"Invalid event script: Event '{item}' invoking '{script}'; the events are "
                f"{', '.join(_FILTERS)}. {remedy}"
            )
    return Handler(filters, script)


def _is_filter(item: str) -> bool:
    return item in _FILTERS or item.startswith(("user:", "query:"))


def command(script: str, event: str) -> Sequence[str]:
    """Return the program and its arguments that run a script as `/bin/sh -c` would."""
    if event == "query":
        return (*_SHELL_OF_QUERIES, script)
    return script.split() if _PROGRAM.fullmatch(script) else (*_SHELL, script)
