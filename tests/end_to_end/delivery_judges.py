"""Judge the `History` of five real daemons by *Kept* and *In order* (docs/spec/delivery.md).

Each judge yields all that went otherwise than in a calm cluster. A finding has a cause if a
documented limit of the promises covers it; one without a cause is a fault of serfd.
"""

import re
from collections import Counter, defaultdict
from typing import NamedTuple

from tests.end_to_end.delivery_history import Fault

ONCE = ("tickets", "deploy")
DURABLE = ("deploy", "journal")
ENDS = ("stop", "leave", "kill")
QUIESCENT = 1.0
"""Seconds for which a member holds a coalescing event at least, so that a newer one replaces it."""
MOMENT = 2.0
"""Seconds before its end in which a member may not have told the others what it has done."""
AFTERMATH = 35.0
"""Seconds after a fault in which its effects may show: the next state exchange comes by then."""

_ALARMING = re.compile(r"parts that this serfd does not know|internal error")
_GIVEN_UP = re.compile(r"plugin (\w+): no member has handled user_event\('(.*)'\)")
_OF_A_FAILED_CALL = re.compile(r"planned failure|deploy\.sh|'\) (failed$|is not repeated)")
_WARNING = re.compile(r"\[(WARN|ERR)")


class Finding(NamedTuple):
    kind: str
    what: str
    cause: str = ""


def judge(history):
    """Return the findings of all judges."""
    judges = (lost, repeated, overlapping, misordered, given_up, alarming)
    return [finding for each in judges for finding in each(history)]


def lost(history):
    """With `once` some member must handle each event, and else each member that has accepted it."""
    for plugin in ONCE:
        for event in _unhandled(history, plugin):
            cause = ""
            if plugin not in DURABLE:
                cause = _sender_ended(history, event)
            yield Finding("lost", f"{plugin}: {_shown(event)}", cause)
    for member in sorted({event.sender for event in history.sent.values()}):
        for event in _unhandled(history, "journal", member):
            if _has_accepted(history, member, event):
                yield Finding("lost", f"journal on {member}: {_shown(event)}", "")


def repeated(history):
    """After a call that has succeeded, none may follow for the same event."""
    succeeded = {}
    for call in history.calls:
        key = call.plugin, call.number, "" if call.plugin in ONCE else call.member
        if first := succeeded.get(key):
            cause = _killed(history, first) or _outlasted_stop(history, first)
            if call.plugin in ONCE:
                cause = cause or _apart(history, first, call)
            yield Finding("repeated", _pair(history, first, call), cause)
        # After a kill, a member may get the same event from its mailbox, and again from a peer.
        if call.has_succeeded and (call.plugin in ONCE or not first):
            succeeded[key] = call


def overlapping(history):
    """With `once`, a call may begin only when the one before has ended."""
    for plugin in ONCE:
        running = []
        for call in _calls(history, plugin):
            running = [it for it in running if it.ended and it.ended > call.began]
            for other in running:
                cause = _killed(history, other) or _outlasted_stop(history, other)
                cause = cause or _apart(history, other, call)
                yield Finding("overlapping", _pair(history, other, call), cause)
            running.append(call)


def misordered(history):
    """With `once`, no event may be handled after a later one. Any may pass one being coalesced."""
    for plugin in ONCE:
        handled, newest = set(), {}
        for call in _calls(history, plugin):
            event = history.sent[call.number]
            if not call.has_succeeded:
                continue
            ahead = newest.get(event.name if event.coalesces else "")
            is_judged = event.coalesces or event.number not in handled
            if is_judged and ahead and history.sent[ahead.number].ltime > event.ltime:
                cause = _apart(history, ahead, call) or _came_late(history, event)
                kind = "replaced" if event.coalesces else "misordered"
                yield Finding(kind, _pair(history, ahead, call), cause)
            handled.add(event.number)
            for key in ("", event.name):
                if key not in newest or history.sent[newest[key].number].ltime < event.ltime:
                    newest[key] = call


def given_up(history):
    """Only first calls fail, so no member may give an event up that another one also has."""
    for line in history.log:
        if found := _GIVEN_UP.search(line.text):
            plugin, name = found.groups()
            calls = _calls(history, plugin)
            failed = {it.number for it in calls if it.member == line.member and it.began < line.at}
            failed -= {it.number for it in calls if it.has_succeeded}
            events = (history.sent[number] for number in failed)
            cause = ""
            if any(it.coalesces and it.name == name for it in events):
                cause = "it failed there, and the others had replaced it"
            yield Finding("given up", f"{plugin} on {line.member}: {name}", cause)


def alarming(history):
    """No fault of these runs excuses an internal error, or a warning of unknown parts."""
    texts = {(it.member, it.text) for it in (*history.log, *history.problems)}
    for member, text in sorted(texts):
        if _ALARMING.search(text):
            yield Finding("alarming", f"{member}: {text}")


def unexplained_warnings(history):
    """Return the warnings and problems that came with neither a fault nor a failed call.

    They fail no test, because a busy machine causes some.
    """
    failures = [call for call in history.calls if call.ended and not call.has_succeeded]
    warnings = [line for line in history.log if _WARNING.search(line.text)]

    def is_explained(it):
        if any(fault.began - 1 <= it.at <= fault.ended + MOMENT for fault in history.faults):
            return True
        return bool(_OF_A_FAILED_CALL.search(it.text)) and any(
            call.member == it.member and call.began - 1 <= it.at for call in failures
        )

    return [it for it in (*warnings, *history.problems) if not is_explained(it)]


def report(history):
    """Describe a run for people."""
    findings = judge(history)
    coalescing = sum(event.coalesces for event in history.sent.values())
    lines = [
        f"{len(history.sent)} events, {coalescing} of them coalescing",
        f"calls: {dict(Counter(call.plugin for call in history.calls))}",
        f"faults: {dict(Counter(fault.kind for fault in history.faults))}",
        f"declared failed without a fault: {len(_starved(history))} times",
        f"findings: {dict(Counter(it.kind for it in findings))}",
        *(f"  {it.kind}: {it.what}: {it.cause or 'A FAULT OF SERFD'}" for it in findings),
        "warnings and problems without a fault:",
    ]
    members = defaultdict(Counter)
    for it in unexplained_warnings(history):
        members[re.sub(r"\b\d+", "N", it.text)][it.member] += 1
    return "\n".join([*lines, *(f"  {dict(who)}: {text}" for text, who in members.items())])


# What has happened.


def _calls(history, plugin, member=""):
    return [it for it in history.calls if it.plugin == plugin and member in ("", it.member)]


def _unhandled(history, plugin, member=""):
    """Return the events for which no call has succeeded, nor one for an event that replaces it."""
    newest = defaultdict(lambda: -1)
    for call in _calls(history, plugin, member):
        if call.has_succeeded:
            event = history.sent[call.number]
            newest[event.name] = max(newest[event.name], event.ltime)
    unhandled = [it for it in history.sent.values() if newest[it.name] < it.ltime]
    return sorted(unhandled + _replaced_too_late(history, plugin, member, unhandled))


def _replaced_too_late(history, plugin, member, unhandled):
    """Return the events sent just before a member's end, if only much later ones replace them.

    Under steady events, the next one of the same name would otherwise hide each such loss.
    """
    found = []
    handled = [
        history.sent[it.number] for it in _calls(history, plugin, member) if it.has_succeeded
    ]
    for fault in history.faults:
        if fault.kind not in ENDS or member != fault.member:
            continue
        own = [it for it in history.sent.values() if it.coalesces and it.sender == member]
        for event in own:
            if fault.began - MOMENT <= event.at <= fault.ended and event not in unhandled:
                heirs = [it for it in handled if it.name == event.name and it.ltime >= event.ltime]
                too_late = max(fault.ended, event.at + QUIESCENT)
                if event.at <= fault.began + MOMENT and all(it.at > too_late for it in heirs):
                    found.append(event)
    return found


def _has_accepted(history, member, event):
    """Whether a member has certainly accepted an event; it may miss those of its downtime."""
    if event.sender == member:
        return True
    if any(call.member == member and call.number == event.number for call in history.calls):
        return True
    if _fault(history, ENDS, event.at, member, before=MOMENT) or _sender_ended(history, event):
        return False
    # What the network has held back comes with a state exchange, if both members last that long.
    return not _fault(history, ["cut", "loss"], event.at, before=MOMENT) or not any(
        _fault(history, ENDS, event.at, it, before=2 * AFTERMATH) for it in (member, event.sender)
    )


def _starved(history):
    """Return the times at which a member was declared failed, although no fault had touched it."""
    return [
        Fault(line.at - AFTERMATH, line.at + AFTERMATH, "false failure", found[1])
        for line in history.log
        if (found := re.search(r"EventMemberFailed: (\S+)", line.text))
        and not _fault(history, ENDS, line.at, found[1], before=1, after=MOMENT)
        and not _fault(history, ["cut"], line.at, after=MOMENT)
    ]


# Causes. Each function returns one for people, or "".


def _fault(history, kinds, at, member="", *, before=0.0, after=0.0):
    """Name a fault of these kinds that lasted at a time, or began or ended that close to it."""
    for fault in history.faults:
        is_meant = fault.kind in kinds and member in ("", fault.member)
        if is_meant and fault.began - before <= at <= fault.ended + after:
            return f"the {fault.kind} of {fault.member or 'packets'}"
    return ""


def _sender_ended(history, event):
    for fault in history.faults:
        is_meant = fault.kind in ENDS and fault.member == event.sender
        if is_meant and abs(fault.began - event.at) <= MOMENT:
            return f"the {fault.kind} of its sender, before the event could spread"
    return ""


def _killed(history, call):
    """Say so if a call's member was killed during the call, or just after it."""
    for fault in history.faults:
        is_meant = fault.kind == "kill" and fault.member == call.member
        if is_meant and call.began - MOMENT <= fault.began <= call.ended + MOMENT:
            return f"the kill of {call.member}"
    return ""


def _outlasted_stop(history, call):
    """Say so if a stop has run out of time during a call, so that its member never saw the end."""
    for line in history.log:
        is_meant = line.member == call.member and f"plugin {call.plugin}:" in line.text
        is_then = call.began - MOMENT <= line.at <= call.ended + MOMENT
        is_cancelled = "did not finish in time" in line.text or "stopping, so " in line.text
        if is_meant and is_then and is_cancelled:
            return _fault(history, ["stop", "leave"], call.began, call.member)
    return ""


def _apart(history, first, second):
    """Say why the members of two calls could not ask each other."""
    members = {first.member, second.member}
    for fault in (*history.faults, *_starved(history)):
        is_meant = fault.kind in ("cut", "false failure") and fault.member in members
        if is_meant and len(members) == 2 and fault.began <= second.began <= fault.ended:
            return f"the {fault.kind} of {fault.member}"
    return ""


def _came_late(history, event):
    """Say why an event may have reached the members only after a later one."""
    cause = _fault(history, ["cut"], event.at, event.sender, before=MOMENT)
    if not event.coalesces:
        cause = cause or _fault(history, ["loss"], event.at) or _sender_ended(history, event)
    return cause


def _shown(event):
    return f"{event.name} (number {event.number}, ltime {event.ltime}, from {event.sender})"


def _pair(history, first, second):
    calls = (f"{_shown(history.sent[it.number])} on {it.member}" for it in (first, second))
    return f"{first.plugin}: {', then '.join(calls)} after {second.began - first.began:.1f} s"
