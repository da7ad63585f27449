"""What really happened in a day, and the questions that the judge asks about it."""

from dataclasses import dataclass, field
from itertools import product
from math import inf
from pathlib import Path

from tests.days.plan import Event

RUNS_FILE = Path("record")
ALARMS_FILE = Path("alarms")


@dataclass
class Run:
    host: str
    table: str
    part: str
    number: int
    act: str
    began: float
    ended: float = inf

    @property
    def has_ended(self):
        return self.ended < inf

    @property
    def is_ok(self):
        return self.has_ended and self.act in ("ok", "slow")


@dataclass
class TakenStep:
    what: str
    host: str
    began: float
    ended: float = inf
    table: str = ""
    number: int = 0
    """With `table`: the event that a retry or a skip was accepted for."""


@dataclass(frozen=True)
class Order:
    action: str
    """`retry` or `skip`."""
    table: str
    wanted: str
    """A warning's subject, or `all`."""
    began: float


@dataclass
class Record:
    hosts: list[str]
    tables: dict[str, dict[str, int | bool]]
    events: list[Event] = field(default_factory=list)
    sent_at: dict[int, float] = field(default_factory=dict)
    """By the event's number."""
    steps: list[TakenStep] = field(default_factory=list)
    """An order is here as a step for each member and event that it has reached."""
    orders: list[Order] = field(default_factory=list)
    runs: list[Run] = field(default_factory=list)
    alarms: list[float] = field(default_factory=list)
    """The times at which a member has reported another as failed."""

    def read_runs(self):
        self.runs = parse_runs(RUNS_FILE.read_text())

    def read_alarms(self):
        self.alarms = [float(line) for line in ALARMS_FILE.read_text().split()]

    def places(self):
        return list(product(self.hosts, self.tables))

    def event(self, number):
        return self.events[number - 1]

    def has_once(self, table):
        return "once" in self.tables.get(table, {})

    def peers(self, host, table):
        """Return the hosts that share a place's work, including its own."""
        return self.hosts if self.has_once(table) else [host]

    def runs_at(self, host, table):
        """Return the runs of a place and its peers, in the order in which they began."""
        peers = self.peers(host, table)
        return [run for run in self.runs if run.table == table and run.host in peers]

    def runs_of(self, host, table, number):
        return [run for run in self.runs_at(host, table) if run.number == number]

    def has_succeeded(self, host, table, event):
        """Whether every part that wants the event has had a good run, here or at a peer."""
        good_parts = {run.part for run in self.runs_of(host, table, event.number) if run.is_ok}
        return bool(good_parts) and good_parts.issuperset(event.parts(table))

    def steps_for(self, what, host, table, number):
        """Return the retries or the skips of an event, here or at a peer."""
        peers = self.peers(host, table)
        return [
            step
            for step in self.steps
            if (step.what, step.table, step.number) == (what, table, number) and step.host in peers
        ]

    def has_step(self, kinds, hosts, *, since, until=inf):
        """Whether a step of these kinds, on one of these hosts, overlaps this time."""
        return any(
            step.began <= until and since <= step.ended
            for step in self.steps
            if step.what in kinds and step.host in hosts
        )


def parse_runs(text):
    runs = []
    latest_runs = {}
    for line in text.splitlines():
        at, host, table, part, number, word = line.split()
        key = (host, table, part, number)
        if word == "end":
            latest_runs[key].ended = float(at)
        else:
            latest_runs[key] = Run(host, table, part, int(number), act=word, began=float(at))
            runs.append(latest_runs[key])
    return runs
