"""`Record`: what has happened in a story. Times are in virtual seconds."""

import re
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import NamedTuple

from serfd.client.envelopes import envelope
from serfd.plugin_host.once.passing import REPLAY_TIME
from tests.plugin_host.stories.machine import SLOW_LATENCY


class Setup(NamedTuple):
    size: int
    once: bool
    durable: bool
    own_process: bool = False
    event_retries: int = 0
    hook_timeout: float = 100
    hook_time: float = 0.3
    """Seconds that a healthy hook takes."""
    has_snapshots: bool = True
    rejoins_after_leave: bool = True
    joining: str = "start_join"
    """`start_join`, `retry_join`, or `replay`, which is the latter with `replay_on_join`."""
    slow_share: float = 0.0
    """The share of the threads' work that a busy disk holds up."""


class Choice(NamedTuple):
    """The members that an event is for. Without names and roles, it is for all."""

    nodes: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()

    def has(self, member, role):
        return member in (self.nodes or [member]) and role in (self.roles or [role])

    def wire_name(self, name):
        tags = {"role": "|".join(self.roles)} if self.roles else None
        return envelope(name, self.nodes or None, tags)


EVERYBODY = Choice()


@dataclass(eq=False)
class Event:
    number: int
    name: str
    coalesces: bool
    ltime: int = 0
    calls: list[Call] = field(default_factory=list)
    sender: str = ""
    sent_at: float = 0.0
    choice: Choice = EVERYBODY

    def __repr__(self):
        return f"{self.choice.wire_name(self.name)} #{self.number} (time {self.ltime})"

    def may_replace(self, older):
        is_namesake = (self.name, self.choice) == (older.name, older.choice)
        return older.coalesces and is_namesake and self.ltime > older.ltime


def failed_names(problems):
    """Return the names of the events that these problems call failed."""
    lists = (re.search(r"failed events?, (.*?) old: ", it.cause) for it in problems)
    return {name for found in lists if found for name in re.findall(r"'(\w+)'", found[1])}


class Status(NamedTuple):
    """What `serfctl status` and `serfctl plugins` say of the plugin at one moment."""

    at: float
    problems: list
    notes: list[str]
    alerts: list
    waiting: int
    lost: int
    may_be_cut_off: bool
    lists_the_dead: bool = False
    """Whether it still takes a member for alive whose daemon has ended."""

    @property
    def waits(self):
        """The notes that tell of a long wait."""
        return [note for note in self.notes if "kept an event waiting" in note]


@dataclass(eq=False)
class Life:
    """One daemon of a member, from its start to its end."""

    member: str
    began: float
    earlier: Life | None
    stopping_at: float = inf
    ended: float = inf
    is_killed: bool = False
    has_lost_writes: bool = False
    """Whether it was killed while a busy disk held up its work."""
    has_left: bool = False
    has_lost_power: bool = False
    boot: str = ""
    met_at: float = inf
    """When it had first merged another member's state, as far as the statuses show."""
    saw_at_claim: set[str] = field(default_factory=set)
    """With `once`, the members that it listed as living when it last won a claim."""
    listed: set[Event] = field(default_factory=set)
    """The events that it lists as failed when the story ends."""
    accepted: dict[Event, float] = field(default_factory=dict)
    coalesced: list[Event] = field(default_factory=list)
    """Those of the accepted events that came with the flag, which a replay lacks."""
    mailbox: dict[Event, float] = field(default_factory=dict)
    """Every event that the plugin should get, in order, with the time since which it should."""
    starts: list[tuple[float, bool]] = field(default_factory=list)
    """When the hook `start` was called, and whether it worked."""
    reloads: list[float] = field(default_factory=list)
    statuses: list[Status] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)

    def __repr__(self):
        return self.member

    def runs(self, since, until):
        """Whether the plugin was running all this time, and had not been told to stop."""
        before = [works for at, works in self.starts if at <= since][-1:]
        during = [works for at, works in self.starts if since < at <= until]
        return bool(before) and all(before + during) and until < min(self.stopping_at, self.ended)

    def stored(self):
        """Return the events that a durable mailbox has had, and then those being coalesced."""
        held = [it for it in self.coalesced if not any(x.may_replace(it) for x in self.coalesced)]
        return [event for event in (*self.mailbox, *held) if not self.may_have_lost(event)]

    def may_have_inherited(self):
        """Return the events that an earlier daemon may or may not have stored before its kill."""
        earlier = self.earlier
        if earlier is None:
            return []
        return [*earlier.may_have_inherited(), *filter(earlier.may_have_lost, earlier.accepted)]

    def may_have_lost(self, event):
        """Whether a kill may have come before a busy disk has taken an accepted event."""
        # Its write may have waited for an earlier one.
        is_recent = self.ended - self.accepted.get(event, -inf) <= 2 * SLOW_LATENCY[1]
        return self.has_lost_writes and is_recent

    def had_before(self, event):
        """Whether an earlier daemon of the member has accepted an event."""
        earlier = self.earlier
        return earlier is not None and (event in earlier.accepted or earlier.had_before(event))

    def loaded_at(self, moment):
        """Return the time of the last start or reload before a moment."""
        return max([self.began, *(at for at in self.reloads if at <= moment)])


class End(Enum):
    WORKED = "works"
    FAILED = "fails"
    TIMED_OUT = "times out"
    POSTPONED = "is postponed"
    INTERRUPTED = "is interrupted"


@dataclass(eq=False)
class Call:
    event: Event
    life: Life
    began: float
    sees: set[str]
    """The members that the caller lists as living."""
    ended: float = inf
    end: End = End.INTERRUPTED

    def __repr__(self):
        return f"the call of {self.life} for {self.event} at {self.began:.2f}"

    @property
    def has_worked(self):
        return self.end is End.WORKED

    @property
    def has_failed(self):
        return self.end in (End.FAILED, End.TIMED_OUT)


class Cut(NamedTuple):
    island: set[str]
    began: float
    ended: float


class FullDisk(NamedTuple):
    member: str
    began: float
    ended: float


@dataclass
class Order:
    """An operator's retry or skip of an event, which the daemon has not refused."""

    event: Event
    life: Life
    asked: float
    answered: float = inf


@dataclass
class Wait:
    """One `serfctl event -wait`. It has no result if its daemon has ended first."""

    event: Event
    member: str
    began: float
    listed: dict[str, str]
    """The roles of the members that the asker listed at the beginning, whatever their status."""
    living: set[str]
    is_lookup: bool = False
    """Whether it is a `serfctl outcome`, for an event that was sent earlier."""
    ended: float = inf
    result: str = ""
    failed_on: frozenset[str] = frozenset()


class Record:
    def __init__(self, setup, now):
        self.setup, self.now = setup, now
        self.events, self.lives, self.calls, self.cuts = [], [], [], []
        self.retries, self.skips = [], []
        self.waits_of_clients = []
        self.superseded = {}
        """By event and member, when `once` has listed the event there without a call."""
        self.uncalled = {}
        """By event and member, all times at which `once` has done so, rightly or not."""
        self.roles = {}
        """By member, when it has got which role."""
        self.full_disks = []
        self.kept = set()
        """The events that some member still has for a replay when the story ends."""
        self.losses = []
        """From when to when packets were lost."""
        self.warnings = []
        """The time and the text of each warning that a plugin host has logged."""
        self.diary = [str(setup)]

    def note(self, *words):
        self.diary.append(" ".join([f"{self.now():7.2f}", *map(str, words)]))

    def life_of(self, member, moment):
        """Return the daemon that a member was running at a moment, or None."""
        lives = (it for it in self.lives if it.member == member and it.began <= moment < it.ended)
        return next(lives, None)

    def chosen_during(self, event, member, since=-inf, until=inf):
        """Return, for each role of a member in this time, whether it suits the event's choice."""
        history = self.roles.get(member, [(0, "")])
        before = [role for at, role in history if at <= since][-1:]
        during = [role for at, role in history if since < at <= until]
        return [event.choice.has(member, role) for role in before + during]

    def was_cut(self, since, until):
        return any(it.began <= until and since <= it.ended for it in self.cuts)

    def reaches(self, call, member):
        """Whether the caller was connected with a member when it asked whether it may call."""
        is_cut = any(
            it.began <= call.began <= it.ended + 5
            and (member in it.island) != (call.life.member in it.island)
            for it in self.cuts
        )
        return member in call.sees and not is_cut

    def handled_at(self, event, member=None):
        """Return when a call first worked for an event or its replacement, anywhere or there.

        A skip is as good as such a call.
        """
        calls = (it for it in self.calls if it.has_worked and member in (None, it.life.member))
        ends = (it.ended for it in calls if it.event is event or it.event.may_replace(event))
        skips = (it for it in self.skips if member in (None, it.life.member))
        skipped = (it.asked for it in skips if it.event is event or it.event.may_replace(event))
        return min([*ends, *skipped], default=inf)

    def failed_at(self, event, member):
        """Return when a member's hook first failed for an event, or it gave that up untried."""
        ends = (it.ended for it in event.calls if it.has_failed and it.life.member == member)
        return min([*ends, self.superseded.get((event, member), inf)])

    def note_uncalled(self, event, life):
        """That is right on a member that leaves, or after another event of its name has worked.

        In the second case, the event must have failed or be rightly listed on another member. Or
        it has waited for this chosen member's start, and the other has worked after it was sent.
        It is also right if a later event has begun while the member was away, and the event
        has failed, or was stored without `durable`.
        """
        self.uncalled.setdefault((event, life.member), []).append(self.now())
        has_failed = any(call.end is not End.WORKED for call in event.calls)
        is_listed = any(listed is event for listed, _ in self.superseded)
        has_waited = event.choice != EVERYBODY and event.sent_at < life.began
        namesakes = [it for it in self.calls if it.event.name == event.name and it.has_worked]
        since = [it for it in namesakes if it.event is not event and it.ended > event.sent_at]
        newer = [it for it in since if it.event.ltime > event.ltime]
        if has_failed:
            is_superseded = bool(namesakes)
        elif is_listed:
            is_superseded = bool(since)
        else:
            is_superseded = has_waited and any(
                any(self.chosen_during(it.event, life.member)) for it in newer
            )
        was_away = life.mailbox.get(event, inf) <= life.met_at + REPLAY_TIME
        later = (call for call in self.calls if call.event.ltime >= event.ltime)
        has_gone_on = any(it.event is not event and it.began > event.sent_at for it in later)
        may_go_untried = life.had_before(event) and not self.setup.durable
        is_passed = was_away and has_gone_on and (has_failed or may_go_untried)
        if is_superseded or is_passed or life.has_left:
            self.superseded.setdefault((event, life.member), self.now())

    def waits(self, life):
        """Return, by event, from when to when a daemon certainly had it waiting for a call."""
        return {
            event: (since, min(self.handled_at(event), self.failed_at(event, life.member)))
            for event, since in life.mailbox.items()
        }

    def repeats(self):
        """Return the number of successful calls that were not the first for their event."""
        worked = (it for it in self.calls if it.has_worked)
        counts = Counter((it.event, self.setup.once or it.life.member) for it in worked)
        return counts.total() - len(counts)
