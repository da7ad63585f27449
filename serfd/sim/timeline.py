"""The history of a run for people: one line for an event that many nodes saw."""

from collections import Counter, defaultdict
from collections.abc import Collection
from dataclasses import dataclass
from math import inf

from serfd.events import MemberEventKind
from serfd.sim.process import FAILED, MET, STARTS, Happening
from serfd.sim.truth import Truth

GAP = 5.0
"""Seconds without a report after which the next report of the same event is a new line."""

_SEEN_BY_MANY = {
    "suspects": "is suspected",
    "clears": "is no longer suspected",
    MemberEventKind.JOIN.value: "is alive",
    FAILED: "has failed",
    MemberEventKind.LEAVE.value: "has left",
    MemberEventKind.UPDATE.value: "has new tags",
    MemberEventKind.REAP.value: "is forgotten",
}
"""The kinds of history entries that are merged into episodes, each with its wording."""
_ACCUSATIONS = {"suspects": "suspicion", FAILED: "failure"}


@dataclass(slots=True)
class Episode:
    """One event, as one node after the other reported it."""

    first: Happening
    last_report_at: float
    reports: int
    excuse: str
    """The fault that excuses an accusation; empty if any of the nodes has no excuse."""


class Timeline:
    """The history of a run, read once from its start."""

    def __init__(self, history: Collection[Happening]) -> None:
        self.lines: list[tuple[float, str]] = []
        self.refutations = 0
        self.accusations: Counter[str] = Counter()
        """How many suspicions and failures there were; one that many nodes saw counts once."""
        self.wrong: Counter[str] = Counter()
        """How many of them were about healthy members."""
        self._open_episodes: dict[tuple[str, str], Episode] = {}
        """The episodes that may get further reports, by the kind of event and the member."""
        self._learns_until: dict[str, float] = defaultdict(lambda: inf)
        """Until when a new node learns of the others, which is not worth a line for each."""
        self._truth = Truth(history)
        for happening in history:
            self._read(happening)
        for episode in self._open_episodes.values():
            self._close(episode)
        self.lines.sort()

    def _read(self, happening: Happening) -> None:
        time, who, what, about = happening
        if what == MemberEventKind.JOIN.value and time < self._learns_until[who]:
            return
        if what not in _SEEN_BY_MANY:
            self.refutations += what == "raises its incarnation"
            if what == STARTS:
                self._learns_until[who] = time + GAP
            elif what == MET:
                # The cluster has formed. Until now the default was infinity, which hid all joins.
                self._learns_until = defaultdict(float)
            self.lines.append((time, " ".join(filter(None, (who, what, about)))))
            return
        excuse = self._excuse(happening) if what in _ACCUSATIONS else ""
        episode = self._open_episodes.get((what, about))
        if episode is not None and time - episode.last_report_at <= GAP:
            episode.last_report_at = time
            episode.excuse = excuse and episode.excuse
            episode.reports += 1
            return
        if episode is not None:
            self._close(episode)
        self._open_episodes[what, about] = Episode(happening, time, reports=1, excuse=excuse)

    def _excuse(self, accusation: Happening) -> str:
        spell = self._truth.excuse(accusation.who, accusation.about, accusation.time)
        if spell is None:
            return ""
        return f"{spell} before" if spell.until < accusation.time else str(spell)

    def _close(self, episode: Episode) -> None:
        """Add the line for a finished episode, and count the episode if it is an accusation."""
        time, who, what, about = episode.first
        line = f"{about} {_SEEN_BY_MANY[what]}, says {who}"
        if episode.reports > 1:
            line += f"; {episode.reports} say so by {episode.last_report_at:.3f}"
        kind = _ACCUSATIONS.get(what)
        if kind is not None:
            self.accusations[kind] += 1
            if not episode.excuse:
                self.wrong[kind] += 1
            line += f" ({episode.excuse})" if episode.excuse else " (WRONGLY)"
        self.lines.append((time, line))
