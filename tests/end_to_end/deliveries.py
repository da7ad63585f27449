"""The nemesis's account of user events: each reaches each node once, unless a restart loses it."""

from collections import Counter

from serfd.sim.faults import Kind
from serfd.sim.truth import CUTS, DOWN
from tests.sweep.audits import RECOVERY, Complaint

SPREADING = 5.0
"""Seconds in which an event reaches a connected node, and in which a node that starts joins."""
REPEATED = 1.0
"""A node that is killed may get the events of its last 0.1 s again; the rest is for delays."""


def account(truth, sent, got, shares):
    """Sort the deliveries into kinds; return their numbers and the complaints.

    `sent`: the time and the sender of each event. `got`: for each node, when each event arrived.
    """
    kinds, complaints = Counter(), []
    for node, arrivals in got.items():
        for event, (at, sender) in sent.items():
            arrived = arrivals.get(event, ())
            down = truth.ailing(at - SPREADING, _due(truth, sender, node, at), DOWN)
            is_due = shares.judges("events are delivered", not down & {sender, node})
            if len(arrived) == 1:
                kind = "delivered"
            elif arrived and _has_forgotten(truth, node, arrived[0], arrived[-1]):
                kind = "delivered again after a crash or leave"
            elif not arrived and not is_due:
                kind = f"missing as the {'receiver' if node in down else 'sender'} was down"
            else:
                kind = "delivered twice" if arrived else "missing"
                complaints.append(Complaint(at, f"{event} of {sender} is {kind} at {node}"))
            kinds[kind] += 1
    return kinds, complaints


def _due(truth, sender, receiver, at):
    """Return when an event must have arrived: later only while something separates the two."""
    due = at + SPREADING
    for spell in truth.spells:
        stands_between = spell.kind in CUTS | {Kind.PAUSE} and spell.separates(sender, receiver)
        if (stands_between or spell.kind is Kind.LOSS) and spell.since <= due:
            due = max(due, spell.until + RECOVERY)
    return due


def _has_forgotten(truth, node, first, again):
    return any(
        node in spell.who and (spell.kind is Kind.LEAVE or spell.since < first + REPEATED)
        for spell in truth.during(first, again, DOWN)
    )
