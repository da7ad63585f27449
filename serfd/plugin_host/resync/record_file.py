"""`RecordFile`: stores a `ResyncRecord`, at a cost that does not grow with the cluster.

`NAME.json` has all states as they were at one moment. Each later change of a member appends a line
to `NAME.changes`, and a member's last line replaces what `NAME.json` says of it. When the lines
far outnumber the members, and at the stop, the states move into `NAME.json`.
"""

import logging
import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from zlib import crc32

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed

from serfd.agent.agent import Agent
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.system.storage.atomic_file import write_atomically, write_synced
from serfd.system.storage.full_disk import failure_of, unwritten
from serfd.system.storage.state_file import RETRY
from serfd.system.storage.writer import Writer

FOLDER = "resync.d"
"""In `state_dir`; it has the files of each plugin. No plugin can have this name."""
VERSION = 1
"""Of `NAME.changes`."""
LINES_MIN = 64
"""Lines that `NAME.changes` may have beyond two for each member."""

_log = logging.getLogger("serfd.agent")


class StateRow(Struct, frozen=True, gc=False):
    """A member at one address, with the tags that it had there.

    The name and the tags are bytes, as on the wire, because they need not be valid UTF-8.
    """

    name: bytes
    addr: bytes
    port: int
    meta: bytes


class Gone(Struct, frozen=True, gc=False):
    """A member that has left or failed, as the plugin was told of that."""

    row: StateRow
    has_left: bool


class MemberEntry(Struct, frozen=True, omit_defaults=True):
    """All that is stored about one member; a line of `NAME.changes`."""

    name: bytes
    states: list[StateRow] = []
    """The oldest comes first."""
    ending: Gone | None = None
    """The call for this end has begun, and no later daemon repeats it."""
    unreaped: Gone | None = None
    """The plugin has had this end, and is owed `member_reap`."""
    reaping: Gone | None = None
    """The call of `member_reap` has begun."""

    @property
    def has_call_state(self) -> bool:
        """Whether it says more than `NAME.json` can."""
        return bool(self.ending or self.unreaped or self.reaping)


class StoredRecord(Struct, frozen=True):
    """The content of `NAME.json`: a row for each state, a member's oldest first."""

    members: list[StateRow] = []


class _Head(Struct):
    """The first line of `NAME.changes`."""

    version: int
    follows: int = 0
    """The checksum of the states in `NAME.json` that the lines change."""


class RecordFile:
    """Keeps a plugin's record across a restart.

    One write takes all changes so far. Without `state_dir`, nothing is stored.
    """

    def __init__(
        self,
        agent: Agent,
        plugin: str,
        state_dir: Path | None,
        entry_of: Callable[[str], MemberEntry],
    ) -> None:
        """Read what an earlier daemon has stored. `entry_of` returns what to store of a member."""
        self._agent = agent
        self._entry_of = entry_of
        self._path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.changes"
        whole = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._whole = agent.state_file(whole, self._all_states)
        self._unwritable = ProblemSlot(agent.report_problem)
        self._damaged = ProblemSlot(agent.report_problem)
        self._writer = Writer(self._write, self._report, agent.reactor, retry=RETRY)
        self._unwritten_names: dict[str, None] = {}
        self.entries: dict[bytes, MemberEntry] = {}
        """By name, what the files have, or get with the write that is under way."""
        self._lines: dict[bytes, MemberEntry] = {}
        """By name, the last line in `NAME.changes`."""
        self._line_count: int | None = None
        """None if that file must be written anew: it may be missing, or end within a line."""
        stored = self._whole.read(StoredRecord) or StoredRecord()
        self._checksum = _checksum(stored)
        for row in stored.members:
            self.entries.setdefault(row.name, MemberEntry(row.name)).states.append(row)
        if self._path is not None:
            self._read_changes(self._path)

    def changed(self, name: str) -> None:
        """Let the next write store a member."""
        if self._path is not None:
            self._unwritten_names[name] = None

    def write(self) -> Deferred[str]:
        """Write the changes now; fires when that is done, has failed, or has taken 5 s."""
        return succeed("") if self._path is None else self._writer.answered()

    def write_soon(self) -> None:
        """Write the changes, for a caller that does not need the outcome."""
        if self._unwritten_names:
            self._writer.write_soon()

    async def stop(self) -> str:
        """Write the files for the last time; return why that has failed, or ""."""
        self._writer.stop()
        failure = await self._writer.written() if self._unwritten_names or self._lines else ""
        return await self._whole.stop() or failure

    # Reading.

    def _read_changes(self, path: Path) -> None:
        try:
            # What follows the last newline was cut off by a crash, and nobody has relied on it.
            head, *lines, _ = path.read_bytes().split(b"\n")
            found = msgspec.json.decode(head, type=_Head)
            if found.version != VERSION:
                raise ValueError(f"its version is {found.version}, expected {VERSION}")
        except FileNotFoundError:
            return
        except (OSError, ValueError, RecursionError) as error:
            self._keep_damaged(path, error)
            return
        # Otherwise `NAME.json` is newer: a crash came right after its write, or it has format 15.
        is_current = found.follows == self._checksum
        fault = None
        for line in lines:
            try:
                entry = msgspec.json.decode(line, type=MemberEntry)
            except (ValueError, RecursionError) as error:
                fault = error
                continue
            if not is_current:
                known = self.entries.get(entry.name)
                entry = replace(entry, states=known.states if known else [])
            self._apply(entry)
        if fault is not None:
            self._keep_damaged(path, fault)

    def _keep_damaged(self, path: Path, error: Exception) -> None:
        aside = path.with_name(f"{path.name}.unreadable")
        _log.error("Cannot read all of %s, keeping it as %s: %s", path, aside.name, error)
        with suppress(OSError):
            path.replace(aside)
        cause = f"{path} could not be read, and was set aside as {aside.name}"
        remedy = f"the log says why; check the plugin's list of members, and delete {aside}"
        self._damaged.set(NodeProblem("format", cause, remedy, "warning", (), str(path)))
        if self._lines:
            self._writer.write_now()

    # Writing.

    def _apply(self, entry: MemberEntry) -> None:
        self._lines[entry.name] = entry
        if entry.states or entry.has_call_state:
            self.entries[entry.name] = entry
        else:
            self.entries.pop(entry.name, None)

    async def _write(self) -> str:
        names, self._unwritten_names = self._unwritten_names, {}
        changed = list(map(self._entry_of, names))
        for entry in changed:
            self._apply(entry)
        failure = await self._write_lines(changed)
        is_long = (self._line_count or 0) > 2 * len(self.entries) + LINES_MIN
        if failure or not (is_long or self._writer.is_stopped):
            return failure
        # The lines stay until the other file is safe. It reports its own failure.
        checksum = _checksum(self._all_states())
        if await self._whole.save():
            return ""
        self._checksum = checksum
        self._lines = {name: entry for name, entry in self.entries.items() if entry.has_call_state}
        self._line_count = None
        return await self._write_lines(())

    async def _write_lines(self, changed: Iterable[MemberEntry]) -> str:
        assert self._path is not None
        count, self._line_count = self._line_count, None
        lines: list[Struct] = [*changed]
        if count is None:
            lines = [_Head(VERSION, self._checksum), *self._lines.values()]
        content = msgspec.json.Encoder().encode_lines(lines)
        write = _replace if count is None else _append
        failure: str = await self._agent.in_thread(failure_of, write, self._path, content)
        if not failure:
            self._line_count = (count or 0) + len(lines)
        return failure

    def _all_states(self) -> StoredRecord:
        return StoredRecord([row for entry in self.entries.values() for row in entry.states])

    def _report(self, failure: str) -> None:
        error = failure and f"cannot write {self._path}: {failure}"
        problem = unwritten(error, failure) if error else None
        if error and problem != self._unwritable.current:
            _log.error("%s", error)
        self._unwritable.set(problem)


def _checksum(stored: StoredRecord) -> int:
    return crc32(msgspec.json.encode(stored))


def _replace(path: Path, content: bytes) -> None:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomically(path, content)


def _append(path: Path, content: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
    try:
        write_synced(fd, content)
    finally:
        os.close(fd)
