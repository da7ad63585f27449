"""The lines of a snapshot: members and clocks that a node keeps across a restart (spec/serf 15).

Real agents read the same lines. Information that they do not have is written as comments, which
they skip: the incarnation, the failed members, and digests of the handled events and queries.
"""

import re
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from serfd.base.limits import MEMBERS_MAX
from serfd.protocol.gossip.incarnations import NEWCOMER_MAX
from serfd.protocol.serf.handled import is_encoding
from serfd.protocol.serf.lamport import LEAP_MAX
from serfd.protocol.wire.gomsgpack import as_bytes
from serfd.protocol.wire.swim_messages import name_fault

COMPACTION_SIZE_MIN = 128 * 1024
"""Bytes up to which a snapshot may grow in any case."""
COMPACTION_SIZE_PER_NODE = 2 * 128
"""Bytes up to which a snapshot may grow for each node in it."""
WARNINGS_MAX = 10
"""Invalid lines that are logged one by one; the others are only counted."""
LOST_MAX = 1024
"""Members that failed and are still looked for; of more, those that failed first are given up."""
UNKNOWN_MAX = 1024
"""Lines of a later release that are kept through a compaction; of more, the latest ones."""

_LINE_SHOWN_MAX = 200
# Of serfd's own lines, `#found` cancels a `#lost`, and `#handled1` has a clock's name, a Lamport
# time, and digests in base64.
_INCARNATION = "#incarnation"
_LOST = "#lost"
_FOUND = "#found"
_CLOCKS = {
    "clock": "clock time",
    "event-clock": "event clock time",
    "query-clock": "query clock time",
}
_OWN_LINE = re.compile("#[a-z][a-z0-9-]*: ")
"""How the lines begin that serfd adds to Serf's; other comments are for people."""
_NUMBER = re.compile("[0-9]{1,20}")
_CONTROL = re.compile("[\x00-\x1f\x7f]")


class Remembered(NamedTuple):
    """The content of a snapshot."""

    nodes: dict[str, str]
    """Members that were alive: the address by name, `10.0.0.1:7946`."""
    lost: dict[str, str]
    """Members that had failed, likewise; empty in the snapshot of a real agent."""
    clock: int
    """The highest Lamport time seen in intents."""
    event_clock: int
    """The same of user events."""
    query_clock: int
    """The same of queries."""
    incarnation: int
    """This node's incarnation; 0 in the snapshot of a real agent."""
    leave_ignored: bool
    """Whether this node had left but still remembers the members."""
    size: int
    """Bytes of all lines."""
    warnings: list[str]
    """Log lines about invalid lines."""
    handled: Mapping[str, Sequence[bytes]] = {}
    """Encoded digests, by `event-clock` and `query-clock`. A clock has no entry if its digests end
    before its time, as after a run of Serf, which advances the clocks and writes no digests."""
    unknown: Sequence[str] = ()
    """The lines that a later release of serfd has written, and this one does not know."""
    has_left_others: bool = False
    """Whether this node has left a cluster in which it knew other members, and met none since."""


def replay(
    lines: Iterable[str],
    *,
    rejoin_after_leave: bool,
) -> Remembered:
    """Read the lines of a snapshot, given without their newlines. Invalid lines are skipped."""
    nodes: dict[str, str] = {}
    lost: dict[str, str] = {}
    clocks = dict.fromkeys(_CLOCKS, 0)
    incarnation = 0
    digests = _Digests()
    leave_ignored = has_left_others = False
    size = 0
    warnings = _Warnings()
    unknown: deque[str] = deque(maxlen=UNKNOWN_MAX)
    for line in lines:
        size += _size(line)
        word, colon, rest = line.partition(": ")
        match word:
            case "alive" if colon and "\0" not in rest:
                name, space, address = rest.rpartition(" ")
                if not space:
                    warnings.add("Failed to parse address", line)
                elif name in nodes or len(nodes) < MEMBERS_MAX:
                    nodes[name] = address
                    lost.pop(name, None)
                    # If the leave has emptied the list, a second name shows a new cluster.
                    has_left_others &= leave_ignored or len(nodes) < 2
                else:
                    warnings.add(f"More than {MEMBERS_MAX} nodes in the snapshot", line)
            case "not-alive" if colon and "\0" not in rest:
                nodes.pop(rest, None)
            case "#lost" if colon:
                name, space, address = rest.rpartition(" ")
                if space:
                    _keep_lost(lost, name, address)
            case "#found" if colon:
                lost.pop(rest, None)
            case "clock" | "event-clock" | "query-clock" if colon:
                time = _number(rest, LEAP_MAX)
                if time is not None:
                    clocks[word] = time
                else:
                    warnings.add(f"Failed to convert {_CLOCKS[word]}", line)
            case "#incarnation" if colon:
                number = _number(rest, NEWCOMER_MAX)
                if number is not None:
                    incarnation = number
                else:
                    warnings.add("Failed to convert incarnation", line)
            case "#handled1" if colon:
                digests.add(rest)
            case "leave" if not colon and rejoin_after_leave:
                leave_ignored = True
                has_left_others |= len(nodes) + len(lost) > 1
            case "leave" if not colon:
                has_left_others |= len(nodes) + len(lost) > 1
                # The incarnation stays, because other members still remember it.
                nodes.clear()
                lost.clear()
                clocks = dict.fromkeys(_CLOCKS, 0)
                digests = _Digests()
            case "coordinate" if colon:
                # Very old agents wrote these.
                continue
            case _ if _OWN_LINE.match(line):
                unknown.append(line)
            case _ if line.startswith("#"):
                continue
            case _:
                warnings.add("Unrecognized snapshot line", line)
    return Remembered(
        nodes,
        lost,
        clocks["clock"],
        clocks["event-clock"],
        clocks["query-clock"],
        incarnation,
        leave_ignored,
        size,
        warnings.lines(),
        digests.covering(clocks),
        tuple(unknown),
        has_left_others,
    )


class Snapshot:
    """Turns changes of the cluster into lines that `replay` understands.

    Most methods return the lines to append, which may be none: known facts are not repeated.
    """

    __slots__ = (
        "_clocks",
        "_compacted_size",
        "_has_left",
        "_incarnation",
        "_keeps_nodes",
        "_lost",
        "_nodes",
        "_size",
        "_unknown",
    )  # fmt: skip

    def __init__(
        self,
        remembered: Remembered,
        *,
        rejoin_after_leave: bool,
    ) -> None:
        """`remembered`: the content of the file to which the lines will be appended."""
        self._nodes = dict(remembered.nodes)
        self._lost = dict(remembered.lost)
        self._clocks = {
            "clock": remembered.clock,
            "event-clock": remembered.event_clock,
            "query-clock": remembered.query_clock,
        }
        self._incarnation = remembered.incarnation
        self._keeps_nodes = rejoin_after_leave
        self._has_left = False
        self._size = remembered.size
        self._unknown = remembered.unknown
        self._compacted_size = 0

    def member_joined(self, name: str, address: str) -> list[str]:
        """A member is alive at `address`, `10.0.0.1:7946` or `[fd00::1]:7946`.

        A member whose name is too long or has control characters is left out: it could forge lines.
        """
        if (
            self._has_left
            or self._nodes.get(name) == address
            or (name not in self._nodes and len(self._nodes) >= MEMBERS_MAX)
            or name_fault(name) is not None
            or _CONTROL.search(name)
        ):
            return []
        self._nodes[name] = address
        self._lost.pop(name, None)
        return self._written([f"alive: {name} {address}"])

    def member_left(self, name: str) -> list[str]:
        """A member left, or is no longer looked for."""
        if self._has_left:
            return []
        lines = []
        if self._nodes.pop(name, None) is not None:
            lines.append(f"not-alive: {name}")
        if self._lost.pop(name, None) is not None:
            lines.append(f"{_FOUND}: {name}")
        return self._written(lines)

    def member_failed(self, name: str) -> list[str]:
        """A member failed. It is looked for at its last address, after a restart as well."""
        address = None if self._has_left else self._nodes.pop(name, None)
        if address is None:
            return []
        _keep_lost(self._lost, name, address)
        return self._written([f"not-alive: {name}", f"{_LOST}: {name} {address}"])

    def clocks(self, *, member: int, event: int, query: int) -> list[str]:
        """The highest Lamport times seen so far: one less than the clocks show."""
        lines = []
        for word, seen in zip(_CLOCKS, (member, event, query), strict=True):
            # `replay` rejects higher times.
            time = min(seen, LEAP_MAX)
            if time > self._clocks[word]:
                self._clocks[word] = time
                lines.append(f"{word}: {time}")
        return self._written(lines)

    def handled(self, word: str, time: int, digests: bytes) -> list[str]:
        """Record more digests for the clock `word`, which make its list complete up to `time`."""
        if self._has_left and not self._keeps_nodes:
            return []
        time = max(time, self._clocks[word])
        return self._written([f"#handled1: {word} {time} {b64encode(digests).decode()}"])

    def incarnation(self, incarnation: int) -> list[str]:
        """This node's incarnation. With a higher one, a restarted node is believed immediately."""
        # `replay` rejects higher incarnations.
        incarnation = min(incarnation, NEWCOMER_MAX)
        if incarnation <= self._incarnation:
            return []
        self._incarnation = incarnation
        return self._written([f"{_INCARNATION}: {incarnation}"])

    def left(self) -> list[str]:
        """This node leaves; from now on, only the clocks are written.

        The line must be synced to the disk.
        """
        self._has_left = True
        if not self._keeps_nodes:
            self._nodes.clear()
            self._lost.clear()
        return self._written(["leave"])

    @property
    def is_compaction_due(self) -> bool:
        """Whether the file is so long that `compacted` should replace it."""
        # With long names, the file can exceed Serf's limits right after a compaction.
        return self._size > max(
            COMPACTION_SIZE_MIN,
            COMPACTION_SIZE_PER_NODE * len(self._nodes),
            2 * self._compacted_size,
        )

    def compacted(self) -> list[str]:
        """Return lines that mean the same as all lines so far, and will replace them."""
        lines = [*self._unknown]
        lines += [f"alive: {name} {address}" for name, address in self._nodes.items()]
        lines += [f"{_LOST}: {name} {address}" for name, address in self._lost.items()]
        lines += [f"{word}: {time}" for word, time in self._clocks.items()]
        lines.append(f"{_INCARNATION}: {self._incarnation}")
        self._size = 0
        self._written(lines)
        self._compacted_size = self._size
        return lines

    def _written(self, lines: list[str]) -> list[str]:
        self._size += sum(map(_size, lines))
        return lines


def _keep_lost(lost: dict[str, str], name: str, address: str) -> None:
    lost.pop(name, None)
    lost[name] = address
    if len(lost) > LOST_MAX:
        del lost[next(iter(lost))]


class _Digests:
    """The digests in a snapshot. Serf moves its clocks on without adding any."""

    def __init__(self) -> None:
        self._digests: dict[str, list[bytes]] = {}
        self._times: dict[str, int] = {}
        self._is_damaged = False

    def add(self, text: str) -> None:
        try:
            word, time, base64 = text.split(" ")
            ltime = int(time)
            encoded = b64decode(base64, validate=True)
            self._times[word] = ltime
        except ValueError:
            self._is_damaged = True
            return
        self._is_damaged |= word not in _CLOCKS or not is_encoding(encoded)
        self._digests.setdefault(word, []).append(encoded)

    def covering(self, clocks: Mapping[str, int]) -> dict[str, list[bytes]]:
        """Return the digests of each clock whose list is complete up to its time in `clocks`."""
        if self._is_damaged:
            return {}
        return {word: self._digests[word] for word, to in self._times.items() if to >= clocks[word]}


class _Warnings:
    """Log lines about invalid lines of a snapshot: a few, and the number of the others."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._more = 0

    def add(self, what: str, line: str) -> None:
        if len(self._lines) >= WARNINGS_MAX:
            self._more += 1
            return
        shown = line if len(line) <= _LINE_SHOWN_MAX else f"{line[:_LINE_SHOWN_MAX]}..."
        self._lines.append(f"{what}: {shown if shown.isprintable() else repr(shown)}")

    def lines(self) -> list[str]:
        more = [f"{self._more} more broken snapshot lines"] if self._more else []
        return [*self._lines, *more]


def _number(digits: str, highest: int) -> int | None:
    if not _NUMBER.fullmatch(digits):
        return None
    number = int(digits)
    return number if number <= highest else None


def _size(line: str) -> int:
    """Return the bytes of a line in the file, with its newline."""
    return len(as_bytes(line)) + 1
