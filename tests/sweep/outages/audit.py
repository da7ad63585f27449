"""The rule: what has been down for two minutes is told, and what has been well as long is not."""

import re
from collections import deque
from dataclasses import dataclass
from math import inf

from tests.sweep.audits import Complaint
from tests.sweep.outages.plan import POOL
from tests.sweep.outages.truth import LINK, QUEUE, QUEUE_STAYS, Thing

PATIENCE = 120.0
"""Seconds that a thing may be down beyond its own limits, or well, before the rule applies."""
BRIEF = 10.0
"""Seconds of those two minutes in which no reporter need reach the receiver, as in a restart."""
STARTUP = 15.0
"""Seconds after its start or its pause in which a daemon need not answer for its host."""


@dataclass
class Spell:
    """The time for which a thing has been down, or well, without an interruption."""

    is_down: bool
    since: float
    due: float
    """When the rule begins to apply."""
    is_due: bool = False
    is_alert_judged: bool = False
    is_row_judged: bool = False


class Audit:
    """Compares alerts, messages and rows with the true states, which it gets once a second."""

    def __init__(self, shares):
        self._shares = shares
        self.complaints = []
        self._things = set()
        self._spells = {}
        self._outages = []
        self._states = {}
        self._limited = set()
        """The things whose state had a limit in the second before."""
        self._now = 0.0
        self._without_reporter = deque()
        """The seconds of the last two minutes in which no reporter could reach the receiver."""
        self._warned_at = {}
        """When a warning last fired as an alert, by its kind and subject."""
        self._opened_at = {}
        """Since when the chat has had each warning that is still open, by its key."""
        self._covered_at = {}
        """When the receiver last had an open post about each thing that is down."""
        self._gaps = {}
        """For each thing, the seconds of the last two minutes in which a post was lacking."""
        self._single_at = -inf
        """When at most one alert about `queue` last fired."""
        self._wave_at = -inf
        """When a message about an instance of `pool` was last open."""
        self._explained_at = -inf
        """When the chat last knew that a majority of the resource's voters had failed."""

    @property
    def is_all_well(self):
        """Whether every thing has been well for two minutes, so that no outage may be told."""
        due = self._due()
        return 0 < len(due) == len(self._things) and not any(spell.is_down for _, spell in due)

    def take(self, now, states, *, has_reporter):
        """Take what is true in this second."""
        if not has_reporter:
            self._without_reporter.append(now)
        while self._without_reporter and self._without_reporter[0] < now - PATIENCE:
            self._without_reporter.popleft()
        self.update(now, states)

    def update(self, now, states):
        """Take what is true at this moment, which may lie between two calls of `take`."""
        self._now, self._states = now, states
        self._things.update(states.keys() - {LINK})
        self._spells = {
            thing: spell for thing, spell in self._spells.items()
            if thing in states and states[thing].is_down == spell.is_down
        }  # fmt: skip
        for thing, state in states.items():
            if thing not in self._spells:
                spell = self._spells[thing] = Spell(
                    state.is_down, now, now + state.limit + PATIENCE
                )
                self._outages += [spell] if state.is_down else []
            spell = self._spells[thing]
            if state.limit and thing not in self._limited:  # such as a reboot during an outage
                spell.due = max(spell.due, now + state.limit + PATIENCE)
            spell.is_due |= now >= spell.due
        self._limited = {thing for thing, state in states.items() if state.limit}

    def alerts(self, firing, twins=()):
        """Judge the alerts that fire now. Only a missing one is excused by a lack of reporters.

        The reporters of `twins` could not know of an earlier alert, and have two minutes to learn.
        """
        told = set(map(_thing_of_alert, firing))
        warnings = (labels for labels in firing if labels.get("severity") == "warning")
        self._warned_at |= {(it["kind"], it.get("subject", "")): self._now for it in warnings}
        can_post = len(self._without_reporter) <= BRIEF
        for thing, spell in self._due():
            state = "down" if spell.is_down else "well"
            if self._shares.judges(f"seconds {state}: the alert", can_post or not spell.is_down):
                spell.is_alert_judged = True
                self._compare(thing, spell, "alert", is_told=_tells(told, thing, spell))
        of_queue = [
            it
            for it in firing
            if it.get("kind") == "owner" and _thing_of_alert(it) in (QUEUE, QUEUE_STAYS)
        ]
        if len(of_queue) <= 1:
            self._single_at = self._now
        if self._now < self._single_at + PATIENCE:
            of_queue = [it for it in of_queue if it not in twins]
        if len(of_queue) > 1 and QUEUE in dict(self._due()):
            self._complain(f"several alerts (resource): {of_queue}")
        if self.is_all_well:
            for labels in firing:
                if labels.get("severity") == "critical":
                    self._complain(f"false alert: all is well, but {labels} fires")

    def chat(self, still_open, unknown=()):
        """Judge the chat's last word about each thing.

        Only a reporter can change it, and only one that can know of it: `unknown` are the posts
        whose reporters have gone before they could meet another.
        """
        told, excused = set(map(_thing_of_post, still_open)), set(map(_thing_of_post, unknown))
        can_post = len(self._without_reporter) <= BRIEF
        for thing, spell in self._due():
            state = "down" if spell.is_down else "well"
            is_judged = can_post and not _tells(excused, thing, spell)
            if self._shares.judges(f"seconds {state}: the chat's last word", is_judged):
                is_told = _tells(told, thing, spell) or self._is_explained(thing, told | excused)
                is_told |= spell.is_down and self._is_in_a_wave(thing, told | excused)
                if thing == LINK:
                    # A side posts its ends before it repeats its own view, at the permitted rate.
                    is_told = self._is_told_but_for(BRIEF / 2, thing, is_told=is_told)
                if thing == QUEUE and not spell.is_down and self._may_stay():
                    # The warning that it has failed silently goes on as one that it stays.
                    outages = (it for it in still_open if it["severity"] == "critical")
                    is_told = QUEUE in map(_thing_of_post, outages)
                self._compare(thing, spell, "message", is_told=is_told)
        if self.is_all_well and can_post:
            for post in still_open:
                if post["severity"] == "critical" and post not in unknown:
                    self._complain(f"false message: all is well, but not for {post['summary']}")
        self._judge_warnings([it for it in still_open if it not in unknown], can_post=can_post)

    def feed(self, still_open, unknown=()):
        """Judge that an event or a problem covers each outage of a member, service or instance.

        The event that ends one may be given up, so what is well is not judged. If an event ends
        the cover, as when a crashed container is removed, a problem must restore it within `BRIEF`.
        """
        told = {thing for post in (*still_open, *unknown) for thing in _things_of_feed(post)}
        can_post = len(self._without_reporter) <= BRIEF
        for thing, spell in self._due():
            has_events = thing.kind in ("member", "service", "instance", "link")
            if (
                spell.is_down
                and has_events
                and self._shares.judges("seconds down: the feed", can_post)
            ):
                is_told = _tells(told, thing, spell) or self._is_in_a_wave(thing, told)
                is_told = self._is_told_but_for(BRIEF, thing, is_told=is_told)
                self._compare(thing, spell, "post in the feed", is_told=is_told)

    def _is_told_but_for(self, gap, thing, *, is_told):
        """Whether a thing lacks a post for at most `gap` seconds, and twice that in two minutes."""
        if is_told:
            self._covered_at[thing] = self._now
            return True
        earlier = (at for at in self._gaps.get(thing, ()) if at > self._now - PATIENCE)
        self._gaps[thing] = seconds = [*earlier, self._now]
        return self._now <= self._covered_at.get(thing, -inf) + gap and len(seconds) <= 2 * gap

    def _may_stay(self):
        return QUEUE_STAYS in self._things and QUEUE_STAYS not in dict(self._due())

    def _is_in_a_wave(self, thing, told):
        """Whether a message about another instance of `pool` stands for this one."""
        if any(other.name in POOL for other in told):
            self._wave_at = self._now
        return thing.name in POOL and self._now <= self._wave_at + BRIEF

    def _is_explained(self, thing, told):
        """Whether messages about its failed voters stand for a resource that is down.

        When they end, the two minutes begin anew.
        """
        state = self._states[thing]
        if thing.kind != "resource" or not state.is_down:
            return False
        if 2 * sum(Thing("member", name) in told for name in state.hosts) > len(state.hosts):
            self._explained_at = self._now
        return self._now < self._explained_at + PATIENCE

    def _judge_warnings(self, still_open, *, can_post):
        """The key of a warning must be ended too, even if its problem has gone on as an outage."""
        warnings = {it.get("key"): it for it in still_open if it["severity"] == "warning"}
        self._opened_at = {key: self._opened_at.get(key, self._now) for key in warnings}
        for key, post in warnings.items() if self.is_all_well and can_post else ():
            warned_at = self._warned_at.get((post["kind"], post["subject"]), 0.0)
            if self._now - max(warned_at, self._opened_at[key]) > PATIENCE:
                self._complain(f"no end: the key of {post['summary']} is still open")

    def status(self, asker, status, starting, *, is_alone=False, is_rejoining=False):
        """Judge a member's `status -all`; the daemons of the hosts in `starting` are starting.

        A member that `is_alone` sees the same whether the others are down, or serve while it is cut
        off. So it may say that it cannot tell which services are down. It must still list all else.
        While a host `is_rejoining`, it may answer with what was down on its side.
        """
        told = _things_of_status(status)
        is_in_doubt = is_alone and bool(status.doubt)
        if is_in_doubt:
            told |= _instances_of_checks(status)
        for thing, spell in self._due():
            state = "down" if spell.is_down else "well"
            can_know = starting.isdisjoint(self._states[thing].hosts)
            can_know &= spell.is_down or not is_rejoining
            can_know &= not (is_in_doubt and thing.kind == "service")
            if self._shares.judges(f"answers while {state}: the row in status -all", can_know):
                spell.is_row_judged = True
                self._compare(
                    thing, spell, "row", f" on {asker}", is_told=_tells(told, thing, spell)
                )
        if self.is_all_well and not starting:
            for row in (*status.outages, *(one for one in status.problems if one.is_outage)):
                self._complain(f"false row: all is well, but {asker} shows {row.cause}")

    def count_outages(self):
        """At the end: count how many outages were judged by both an alert and a row."""
        for spell in self._outages:
            is_judged = spell.is_alert_judged and spell.is_row_judged
            self._shares.count("outages, also brief ones", judged=is_judged, cases=1, least=0.0)
            if spell.is_due:
                self._shares.judges("outages of two minutes beyond their limits", is_judged)

    def _due(self):
        return [(thing, spell) for thing, spell in self._spells.items() if self._now >= spell.due]

    def _compare(self, thing, spell, what, where="", *, is_told):
        if is_told != spell.is_down:
            kind = f"{'false' if is_told else 'no'} {what} ({thing.kind})"
            state = f"{'down' if spell.is_down else 'well'} for {self._now - spell.since:.0f} s"
            self._complain(f"{kind}: {thing} has been {state}{where and f'; asked{where}'}")

    def _complain(self, what):
        self.complaints.append(Complaint(self._now, what))


def _tells(told, thing, spell):
    if thing in told or (thing == QUEUE and spell.is_down and QUEUE_STAYS in told):
        return True
    return thing == LINK and any(each.kind == "member" for each in told)


def _things_of_feed(post):
    """The event about an instance also says how many healthy ones its service has left."""
    is_change = post["event"] == "service-changed"
    return [_thing_of_post(post), *([Thing("service", post["service"])] if is_change else [])]


def _thing_of_post(post):
    match post["kind"]:
        case "member" | "service":
            return Thing(post["kind"], post["subject"])
        case "instance":
            return Thing("instance", post["instance"], post["name"])
        case "owner" | "quorum" if post["severity"] == "critical":
            return Thing("resource", post["subject"].removeprefix("owner "))
        case _:
            return _thing_of_problem(post["kind"], post["subject"], post["cause"])


def _thing_of_alert(labels):
    match labels["alertname"]:
        case "SerfMemberFailed":
            return Thing("member", labels["member"])
        case "SerfInstanceCritical":
            return Thing("instance", labels["instance"], labels["member"])
        case "SerfServiceDown":
            return Thing("service", labels["service"])
        case "SerfResourceUnheld":
            return Thing("resource", labels["resource"])
        case _:
            return _thing_of_problem(labels["kind"], labels.get("subject", ""), labels["cause"])


def _thing_of_problem(kind, subject, cause):
    # The receiver is told of a problem once, with its cause. So if a check keeps a member from
    # returning after a reboot, one alert tells of both, and it counts only if it names the check.
    if kind == "return" and (check := re.search(r"check '(disk)'", cause)):
        return Thing("check", check[1])
    if (kind, subject) == ("owner", f"owner {QUEUE.name}"):
        return QUEUE_STAYS if "which is only a warning" in cause else QUEUE
    return Thing(kind, "app" if kind == "deploy" else subject)


def _things_of_status(status):
    things = {Thing("member", name) for name in status.failed}
    if status.silent:  # behind a link that works one way, a member may never declare them failed
        things.add(LINK)
    for one in status.outages:
        if one.kind == "instance":
            things.add(Thing("instance", one.instance, one.member))
        else:
            things.add(Thing(one.kind, one.member or one.service))
    for one in status.problems:
        if one.kind in ("owner", "quorum") and one.is_outage:
            things.add(Thing("resource", one.subject.removeprefix("owner ")))
        else:
            things.add(_thing_of_problem(one.kind, one.subject, one.cause))
    return things


def _instances_of_checks(status):
    """Return the instances whose checks have a row, with a subject such as `service:app`."""
    checks = (one for one in status.problems if one.kind == "check")
    return {
        Thing("instance", one.subject.partition(":")[2], member)
        for one in checks
        for member in one.members
    }
