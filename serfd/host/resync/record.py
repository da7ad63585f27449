"""`Record`: the members that one plugin has been told are alive, in a file if there may be one."""

from collections.abc import Collection, Iterable
from pathlib import Path

from msgspec import Struct
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.agent.outages.members_file import MEMBERS_PER_DELAY, WRITE_DELAY
from serfd.events import Member, Status
from serfd.net.timer import Timer
from serfd.serf.members import tags_of
from serfd.storage.state_file import StateFile
from serfd.wire.gomsgpack import as_bytes
from serfd.wire.serf_messages import encode_tags

FOLDER = "resync.d"
"""In `state_dir`; it has a file for each plugin. No plugin can have this name."""
_PROTOCOL = 4
"""A version of Serf's protocol whose metadata has all tags."""


class Row(Struct, frozen=True, gc=False):
    """What the hook for a member's end gets if no peer remembers the member any more.

    The name and the tags are bytes, as on the wire, because they need not be valid UTF-8.
    """

    name: bytes
    addr: bytes
    port: int
    meta: bytes


class Stored(Struct, frozen=True):
    """The content of the file."""

    members: list[Row] = []


class Record:
    """Writes a new name at once, and all other changes after a delay that grows with the cluster.

    A crash within that delay only makes the plugin hear of an end again. In return, a member that
    restarts is usually still in the file when it is back, so a rolling restart costs few writes.
    """

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None) -> None:
        """Read what an earlier daemon has stored. Without `state_dir`, nothing is stored."""
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = StateFile(path, self._stored, agent.in_thread, agent.reactor)
        self._file.problem.connect(agent.report_problem)
        rows = (self._file.read(Stored) or Stored()).members
        self._rows = {each.name.decode("utf-8", "surrogateescape"): each for each in rows}
        self._forgotten: set[str] = set()
        """The names whose rows stay only until the next delayed write."""
        self._timer = Timer(agent.reactor, self._write_changes)

    def __contains__(self, name: str) -> bool:
        return name in self._rows and name not in self._forgotten

    @property
    def names(self) -> Collection[str]:
        """The names of the recorded members."""
        return [name for name in self._rows if name not in self._forgotten]

    def member(self, name: str) -> Member:
        """Return a recorded member as it was last seen, without its services."""
        row = self._rows[name]
        return Member(name, row.addr, row.port, tags_of(row.meta), Status.FAILED, bytes(6))

    def needs_write(self, members: Iterable[Member]) -> bool:
        """Return whether the file lacks any of these members."""
        return any(each.name not in self._rows for each in members)

    def add(self, members: Iterable[Member]) -> None:
        """Record these members, or their new addresses and tags; they are written after a delay."""
        for each in members:
            meta = encode_tags(each.tags, protocol=_PROTOCOL)
            row = Row(as_bytes(each.name), each.addr, each.port, meta)
            self._forgotten.discard(each.name)
            if self._rows.get(each.name) != row:
                self._rows[each.name] = row
                self._write_later()

    def forget(self, name: str) -> None:
        """Remove a member, if it is recorded."""
        if name in self:
            self._forgotten.add(name)
            self._write_later()

    def write(self) -> Deferred[str]:
        """Write the file now; fires when that is done, has failed, or has taken 5 s."""
        return self._file.save_in_time()

    def stop(self) -> Deferred[str]:
        """Write the remaining changes; fires when that is done."""
        if self._timer.is_set:
            self._timer.cancel()
            self._write_changes()
        return self._file.stop()

    def _write_later(self) -> None:
        self._timer.set_within(WRITE_DELAY * max(1.0, len(self._rows) / MEMBERS_PER_DELAY))

    def _write_changes(self) -> None:
        while self._forgotten:
            del self._rows[self._forgotten.pop()]
        self._file.save_soon()

    def _stored(self) -> Stored:
        return Stored(list(self._rows.values()))
