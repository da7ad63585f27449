"""`StoredDeploy`: all that is known of one deploy. Any two copies of a record merge into one.

Merging gives the same result in any order and however often it is repeated, so members that have
exchanged their records agree. docs/spec/deploys.md has the rules.

n3 is cut off in the middle of its part. n1 notes that n3 has failed, while n3 finishes and notes
that it is done. When they exchange their copies, both keep n3's entry, because a member's own end
outranks what others conclude. If the copy that came last won, they could disagree for good.
"""

from collections.abc import Mapping, Sized
from typing import Final

from msgspec.structs import replace

from serfd.hooks import Struct

from ..messages import Date, Id
from .steps import Result, Step, prevailing, result_of

TEXT_MAX: Final = 200
"""Characters that a record keeps of a version, of an author, and of what a member has said."""
SMALL_MAX: Final = 20
"""The most members of a small deploy. All members hear each event, so the cost of a deploy to one
of them grows with their number; a larger deploy therefore says and stores less."""


def is_large(members: Sized) -> bool:
    """Whether a deploy with these members is a large one."""
    return len(members) > SMALL_MAX


class Entry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How far one member has come in one deploy."""

    step: Step = Step.WAITING
    count: int = 0
    """Numbers the member's own entries from 1. It is 0 if another member has made the entry."""
    text: str = ""
    """For people: what the member is doing, or why it has failed."""
    is_older: bool = False
    """Whether only another member has noted the part as done; see `adopt_noted_parts`."""

    @property
    def is_under_way(self) -> bool:
        """Whether the member has begun its part, and has not ended it."""
        return self.count > 0 and not self.step.is_final


EXPECTED: Final = Entry()
"""The entry of a member that should take part, and of which nothing has been heard yet."""


class StoredDeploy(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One deploy: who has asked for what, and what each member has made of it."""

    id: Id
    job: str
    service: str
    """The service that the job drains, in lower case."""
    time: Date
    """When a member first got the request, but later than all deploys that this member knew."""
    version: str = ""
    author: str = ""
    request: str = ""
    """The signed request, if the job has `converge`. It has the arguments, and is never shown."""
    result: Result = "running"
    parts: Mapping[str, Entry] = {}
    """The entries of the members that the deploy is for, by their names."""
    left_out: tuple[str, ...] = ()
    """The members that would have taken part, but counted as failed or were excepted."""
    excepted: tuple[str, ...] = ()
    """The members that the request has left out, as `serfctl run -except` asks."""
    catch_ups: Mapping[str, Entry] = {}
    """The entries of the members that have later run the job by themselves, for `converge`."""

    @property
    def order(self) -> tuple[float, str]:
        """The key that sorts deploys from the oldest to the newest."""
        return self.time, self.id

    @property
    def unfinished(self) -> list[str]:
        """The sorted names of the members whose parts have not ended."""
        return sorted(name for name, entry in self.parts.items() if not entry.step.is_final)

    @property
    def label(self) -> str:
        """The deploy's name without its author, such as `deploy 3f… of version 1.2`."""
        return f"deploy {self.id}" + (f" of version {self.version}" if self.version else "")

    @property
    def as_goal(self) -> str:
        """The words that follow `rolling back to`: `version 1.2`, or else `deploy 3f…`."""
        return f"version {self.version}" if self.version else self.label

    @property
    def title(self) -> str:
        """The deploy's name in a sentence, such as `deploy 3f… of version 1.2 by ada on n1`."""
        return self.label + self.by_author

    @property
    def by_author(self) -> str:
        """The words ` by AUTHOR` that end a sentence about the deploy; empty without an author."""
        return f" by {self.author}" if self.author else ""

    def part_of(self, member: str) -> Entry:
        """Return a member's entry in the deploy itself; `EXPECTED` if it has none."""
        return self.parts.get(member, EXPECTED)

    def with_parts(self, entries: Mapping[str, Entry]) -> StoredDeploy:
        """Return the record with those of these entries that are news, and with their result."""
        parts = dict(self.parts)
        for name, entry in entries.items():
            parts[name] = max(parts.get(name, entry), entry, key=_rank)
        found = result_of({entry.step for entry in parts.values()})
        return replace(self, parts=parts, result=prevailing(self.result, found))

    def with_author(self, author: str) -> StoredDeploy:
        """Return the record with this author, unless it has a longer name for the author."""
        return replace(self, author=max(self.author, author[:TEXT_MAX], key=lambda a: (len(a), a)))

    def merged(self, other: StoredDeploy) -> StoredDeploy:
        """Return what this copy of a record and another member's copy say together."""
        catch_ups = dict(self.catch_ups)
        for name, entry in other.catch_ups.items():
            both = catch_ups.get(name, entry), entry
            catch_ups[name] = max(both, key=lambda copy: (copy.count, _rank(copy)))
        # Whom the other member merely expects depends on its view, and must not hold up this one.
        heard = {name: entry for name, entry in other.parts.items() if entry != EXPECTED}
        return replace(
            self.with_author(other.author),
            time=min(self.time, other.time),
            version=max(self.version, other.version),
            request=max(self.request, other.request),
            result=prevailing(self.result, other.result),
            left_out=tuple(sorted({*self.left_out, *other.left_out})),
            excepted=tuple(sorted({*self.excepted, *other.excepted})),
            catch_ups=catch_ups,
        ).with_parts(heard)


def _rank(entry: Entry) -> tuple[object, ...]:
    """Return a sort key by which the greater of two entries for one member prevails.

    An end outranks a step, and what a member says of itself outranks what others conclude.
    """
    is_failure = entry.step in (Step.FAILED, Step.SKIPPED)
    return entry.step.is_final, entry.count, is_failure, entry.text, entry.step, entry.is_older
