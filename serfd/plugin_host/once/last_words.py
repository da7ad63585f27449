"""`LastWords`: whether a plugin was last told that a member is down or up, on whichever member.

n1 pages for n3, and then all members restart. Without these words on disk, n1 would page again if
n3 is still down, and would not tell of its return if it is back.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

from msgspec import Meta, Struct
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.base.bounded import BoundedMap
from serfd.events import LIVING, Member, MemberEventKind
from serfd.plugin_host.once.change_history import Item, outage_subject, restored_notice
from serfd.plugin_host.once.ledger import Ledger
from serfd.plugin_host.once.messages import NO_CALL, NUMBER_MAX
from serfd.protocol.serf.missing import MISSING_MAX
from serfd.protocol.wire.gomsgpack import as_bytes

FOLDER = "notices.d"
"""The folder in `state_dir` that has one file per plugin."""
WORDS_MAX = 2 * MISSING_MAX
"""A plugin has the last words about this many members; of more, it forgets the oldest."""
KEPT_FOR = 30 * 86400.0
"""Seconds for which a word is kept, unless its member is down or a notice is due."""

_DOWN = MemberEventKind.DOWN
_UP = MemberEventKind.UP


class Word(Struct, frozen=True):
    """What the plugin was last told of a member."""

    name: bytes
    kind: str
    """Empty after a call that may or may not have paged, so that either notice must follow."""
    date: float
    call: Annotated[int, Meta(ge=0, le=NUMBER_MAX)] = NO_CALL
    """The number of the last call about the member."""
    caller: bytes = b""
    """Empty if that call was not for `kind`."""
    is_skip: bool = False


class LastWords:
    """Loads and saves the file of one plugin, and compares it with the rules of outages."""

    def __init__(self, agent: Agent, plugin: str, state_dir: Path | None, ledger: Ledger) -> None:
        """Give the ledger the receipts that an earlier daemon has stored."""
        self._agent = agent
        self._ledger = ledger
        self._words: BoundedMap[str, Word] = BoundedMap(WORDS_MAX)
        path = None if state_dir is None else state_dir / FOLDER / f"{plugin}.json"
        self._file = agent.state_file(path, lambda: list(self._words.values()))
        for word in self._file.read(list[Word]) or ():
            name = word.name.decode(errors="surrogateescape")
            self._words[name] = word
            receipt = restored_notice(name, word.kind if word.caller else "")
            receipt.call = word.call
            receipt.caller = word.caller
            receipt.is_skip = word.is_skip
            ledger.history.latest.renew(receipt.subject, receipt)
            ledger.restore([receipt])

    def untold(self) -> Iterator[tuple[MemberEventKind, Member]]:
        """Yield the members about which the last word is wrong, each with the right one."""
        agent = self._agent
        down = {member.name: member for member in agent.outages.down_members()}
        oldest = agent.wall_clock() - KEPT_FOR
        for name, word in list(self._words.items()):
            if name in down:
                if word.kind == _DOWN.value:
                    del down[name]
                    # However long the outage lasts, a new member must learn that it was told.
                    self._ledger.keep_receipts(outage_subject(name))
                continue
            member = None if word.kind == _UP.value else agent.member(name)
            if member is not None and member.status in LIVING:
                yield _UP, member
            elif word.date < oldest:
                del self._words[name]
                self._file.save_soon()
        for member in down.values():
            yield _DOWN, member

    def says(self, name: str, kind: MemberEventKind) -> bool:
        """Return whether this is the last word about a member."""
        word = self._words.get(name)
        return word is not None and word.kind == kind.value

    def record(self, name: str, kind: MemberEventKind | None, receipt: Item | None = None) -> None:
        """Store the word about a member. Without `kind`, nobody knows what has got through."""
        stored_name = as_bytes(name)
        text = "" if kind is None else kind.value
        date = self._agent.wall_clock()
        if receipt is not None and receipt.call:
            word = Word(stored_name, text, date, receipt.call, receipt.caller, receipt.is_skip)
        else:
            last = self._words.get(name)
            word = Word(stored_name, text, date, NO_CALL if last is None else last.call)
        self._words.renew(name, word)
        self._file.save_soon()

    def save_in_time(self) -> Deferred[str]:
        """Write the words now; fires with "" on success, or else with the error message."""
        return self._file.save_in_time()

    def stop(self) -> Deferred[str]:
        """Finish writing; fires when that is done."""
        return self._file.stop().addCallback(self._withdraw_problem)

    def _withdraw_problem(self, failure: str) -> str:
        """Stop listing a write error as a problem, since a reload may have removed the plugin."""
        self._file.problem.set(None)
        return failure
