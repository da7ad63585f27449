"""What was really wrong with the nodes of a run, and how much of a run a check has judged.

`Truth` reads a run's history into spells. Checks use them to exempt what a fault explains.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from math import inf

from serfd.sim.faults import Kind
from serfd.sim.process import STARTS, End, Happening

JUDGED_MIN = 0.5
"""A check that judges a smaller share of its cases proves too little, and fails."""
SEEDS_MIN = 50
"""Fewer runs than these say too little about that share."""
AFTERMATH = 30.0
"""Seconds after a fault in which a suspicion from that time may still end as a failure."""
SHUTS_DOWN = "shuts down"
"""In a history: a daemon begins to stop its plugins, and will end without leaving."""

DOWN = frozenset({Kind.CRASH, Kind.BOUNCE, Kind.LEAVE})
"""The kinds of spells without a process: after a crash, an orderly stop, and a leave."""
CUTS = frozenset({Kind.PARTITION, Kind.DEAF, Kind.MUTE})
SILENT = DOWN | CUTS | {Kind.PAUSE}
"""The kinds of spells in which a node cannot answer some others at all."""
ALL = frozenset(Kind)

_BEGINS = {kind.value: kind for kind in Kind} | {
    End.CRASHED.value: Kind.CRASH,
    End.STOPPED.value: Kind.CRASH,
    SHUTS_DOWN: Kind.BOUNCE,
}
"""By the wording of an entry in the history, the kind of spell that it begins."""
_ENDS = {f"no longer {kind.value}": frozenset({kind}) for kind in Kind} | {
    STARTS: DOWN | {Kind.PAUSE},
    "goes on": frozenset({Kind.PAUSE}),
}
"""Likewise, the kinds of spells that an entry ends."""


@dataclass(slots=True)
class Spell:
    """The time for which a fault lasted."""

    kind: Kind
    who: tuple[str, ...]
    """The places that had it; empty for the whole network."""
    since: float
    until: float = inf

    def __str__(self) -> str:
        what = {Kind.CRASH: End.CRASHED.value, Kind.BOUNCE: SHUTS_DOWN}.get(self.kind)
        return " ".join((*self.who, what or self.kind.value))

    def separates(self, one: str, other: str) -> bool:
        """Whether it stood between two places. A partition does not if they are on one side."""
        if self.kind is Kind.PARTITION:
            return (one in self.who) != (other in self.who)
        return one in self.who or other in self.who


class Truth:
    """The faults of a run, whatever the nodes made of them."""

    def __init__(self, history: Iterable[Happening]) -> None:
        self.spells: list[Spell] = []
        for time, places, what, _ in history:
            if what not in _BEGINS and what not in _ENDS:
                continue
            who = tuple(places.split())
            current = [
                earlier for earlier in self.spells if earlier.until == inf and earlier.who == who
            ]
            if what in _ENDS:
                ended = [earlier for earlier in current if earlier.kind in _ENDS[what]]
                # A restart ends all these spells. Any other entry ends only the oldest, because
                # faults of one kind may overlap.
                for spell in ended if what == STARTS else ended[:1]:
                    spell.until = time
            elif _BEGINS[what] not in DOWN or not any(earlier.kind in DOWN for earlier in current):
                # A node that is down already gets no second such spell.
                self.spells.append(Spell(_BEGINS[what], who, time))

    def during(self, since: float, until: float, kinds: Collection[Kind] = ALL) -> list[Spell]:
        """Return the spells of these kinds that touch this time."""
        return [
            spell
            for spell in self.spells
            if spell.since <= until and since <= spell.until and spell.kind in kinds
        ]

    def ailing(self, since: float, until: float, kinds: Collection[Kind] = ALL) -> set[str]:
        """Return the places that had a fault of these kinds at any moment of this time."""
        return {key for spell in self.during(since, until, kinds) for key in spell.who}

    def excuse(self, reporter: str, member: str, now: float) -> Spell | None:
        """Return the fault for which one node may take another for failed, if there is one.

        It must have stood between the two. Lost packets and faults of others are no excuse.
        """
        for spell in self.during(now - AFTERMATH, now, SILENT | {Kind.SLOW, Kind.TWIN}):
            # A spell without a process is an excuse only if the member had it, not the reporter.
            if member in spell.who if spell.kind in DOWN else spell.separates(reporter, member):
                return spell
        return None


@dataclass(slots=True)
class Shares:
    """For each check, how many cases there were, and how many of them it did not exempt."""

    cases: Counter[str] = field(default_factory=Counter)
    judged: Counter[str] = field(default_factory=Counter)
    least: dict[str, float] = field(default_factory=dict)
    """The share that each check must judge."""

    def count(self, check: str, *, judged: int, cases: int, least: float = JUDGED_MIN) -> None:
        """Count cases, of which some were judged: a wrong one would have been reported."""
        self.least[check] = least
        self.cases[check] += cases
        self.judged[check] += judged

    def judges(self, check: str, condition: object) -> bool:
        """Count a case, which is exempt unless the condition is true; return the condition."""
        self.count(check, judged=bool(condition), cases=1)
        return bool(condition)

    def add(self, other: Shares) -> None:
        """Count the cases of another run as well."""
        self.cases.update(other.cases)
        self.judged.update(other.judged)
        self.least |= other.least

    @property
    def too_low(self) -> list[str]:
        """The checks that judged too few of their cases."""
        return [name for name, n in self.cases.items() if self.judged[name] < self.least[name] * n]

    def __str__(self) -> str:
        return "\n".join(
            f"judged {self.judged[name] / cases:6.1%} of {cases:9,}: {name}"
            + (" (TOO FEW)" if name in self.too_low else "")
            for name, cases in sorted(self.cases.items())
            if cases
        )
