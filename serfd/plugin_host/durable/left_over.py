"""Decides which stored events a new daemon does not deliver, and lists them as failed instead.

It applies to the plugins without `durable = true`, and has no I/O.
"""

from collections.abc import Mapping
from typing import NamedTuple

from serfd.agent.fate import HOOK, Fate, RunRecord, Runs
from serfd.agent.mailbox import Pending
from serfd.events import MemberEvent, MemberEventKind, UserEvent
from serfd.plugin_host.delivery.logbook import FAILED_MAX, TOO_OLD, Logbook

INTERRUPTED = "interrupted: serfd ended during the call, which is not repeated"
MAY_HAVE_BEGUN = "interrupted: the host went down, and the call may have begun"
EXPIRED = "not run: it is from before a reboot, a long outage or a fault of the disk"
_ENDS = (MemberEventKind.LEAVE, MemberEventKind.FAILED, MemberEventKind.REAP)


class Restart(NamedTuple):
    """What a daemon knows of the time since a journal was last written."""

    boot: str
    """The present boot; empty if it is not known."""
    is_resumed: bool
    """Whether `LastRun` lets the stored events run."""
    exits: Mapping[str, int]
    """The exit statuses that scripts have left, by their tokens."""


def may_run(fate: Fate, restart: Restart) -> bool:
    """Return whether a stored event is delivered. Its scripts' records then say what runs."""
    return restart.is_resumed and HOOK not in fate.runs


def list_left_over(book: Logbook, left: list[tuple[Pending, Fate]], restart: Restart) -> int:
    """List the events that `may_run` has refused, unless they need nothing; return how many."""
    owed = [(event, fate) for event, fate in left if _is_owed(event, fate, restart)]
    # Of more than the logbook holds, those that have begun come last, so that they stay.
    if len(owed) > FAILED_MAX:
        owed.sort(key=lambda entry: entry[1].has_begun)
        book.forgotten += len(owed) - FAILED_MAX
    outdated = "" if restart.is_resumed else TOO_OLD
    for event, fate in owed[-FAILED_MAX:]:
        if fate.has_begun:
            book.interrupted(event, INTERRUPTED, outdated, _for_retry(fate.runs, restart))
        elif fate.allowed_in and fate.allowed_in != restart.boot:
            book.interrupted(event, MAY_HAVE_BEGUN, outdated)
        else:
            book.not_run(event, EXPIRED)
    return len(owed)


def _is_owed(event: Pending, fate: Fate, restart: Restart) -> bool:
    if fate.runs and all(_has_succeeded(record, restart) for record in fate.runs.values()):
        return False
    # Each start reports the living members and their services anew.
    return isinstance(event, UserEvent) or (isinstance(event, MemberEvent) and event.kind in _ENDS)


def _has_succeeded(record: RunRecord, restart: Restart) -> bool:
    return record.state == "succeeded" or restart.exits.get(record.token) == 0


def _for_retry(runs: Runs, restart: Restart) -> Runs:
    """Return the records with which a retry spares the scripts that have succeeded."""
    return {
        key: RunRecord(
            record.handler, "succeeded" if _has_succeeded(record, restart) else "waiting"
        )
        for key, record in runs.items()
        if key != HOOK
    }
