"""What has happened in a run of delivery_cluster.py. All times are seconds since the epoch."""

import json
import re
import time
from dataclasses import dataclass, field
from typing import NamedTuple

COALESCING = ("deploy-api", "deploy-web")
"""The names of the coalescing events. Each other event has a name of its own."""


class Sent(NamedTuple):
    """A user event that a daemon has taken. Its payload is its number."""

    at: float
    number: int
    name: str
    coalesces: bool
    sender: str
    ltime: int
    """The sender's clock just before; `History.read` corrects it by what the hooks saw."""


class Fault(NamedTuple):
    """A fault, which has ended when all members see each other alive again."""

    began: float
    ended: float
    kind: str
    member: str
    """Empty if the fault concerns all members."""


class Problem(NamedTuple):
    """A problem that a member has listed, or a line of its log."""

    at: float
    member: str
    text: str


@dataclass
class Call:
    """A call of a hook, or a run of the script."""

    began: float
    plugin: str
    member: str
    number: int
    ended: float | None = None
    """None if the call was cut off."""
    has_succeeded: bool = False


def note(folder, record):
    """Add a `Sent`, `Fault` or `Problem` to the history in a folder."""
    with (folder / "history").open("a") as file:
        file.write(json.dumps([type(record).__name__, *record]) + "\n")


@dataclass
class History:
    """The events by number, the calls in the order of their beginnings, and their circumstances."""

    sent: dict[int, Sent] = field(default_factory=dict)
    calls: list[Call] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    log: list[Problem] = field(default_factory=list)

    @classmethod
    def read(cls, folder):
        history = cls()
        for kind, *fields in map(json.loads, _whole_lines(folder / "history")):
            if kind == "Sent":
                event = Sent(*fields)
                history.sent[event.number] = event
            elif kind == "Fault":
                history.faults.append(Fault(*fields))
            else:
                history.problems.append(Problem(*fields))
        history._read_calls(folder / "calls")
        for path in sorted(folder.glob("*.log")):
            history._read_log(path)
        return history

    def _read_calls(self, path):
        latest = {}
        for at, step, plugin, member, number, ltime in map(str.split, _whole_lines(path)):
            if (event := self.sent.get(int(number))) is None:
                continue  # it is being sent
            self.sent[event.number] = event._replace(ltime=int(ltime))
            key = plugin, member, event.number
            if step == "begins":
                latest[key] = Call(float(at), *key)
                self.calls.append(latest[key])
            else:
                latest[key].ended, latest[key].has_succeeded = float(at), step == "succeeds"

    def _read_log(self, path):
        at = 0.0
        for line in _whole_lines(path):
            if found := re.match(r"\s*(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d) (.*)", line):
                at, line = time.mktime(time.strptime(found[1], "%Y/%m/%d %H:%M:%S")), found[2]
            self.log.append(Problem(at, path.stem, line))


def _whole_lines(path):
    return path.read_text(errors="replace").split("\n")[:-1] if path.exists() else []
