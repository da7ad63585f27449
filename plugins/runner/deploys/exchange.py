"""`RecordExchange`: fetches from other members the records of deploys that this member lacks.

Events keep the records of living members up to date. This is for a member that was stopped or cut
off, or has lost an event. docs/spec/deploys.md has the messages.

n3 is cut off while n1 and n2 deploy, so it hears none of their events. When it joins again, it asks
n1 for the digests of its records, and fetches those that it lacks. Otherwise n3 would never learn
that it has missed a deploy.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import KW_ONLY, dataclass
from hashlib import sha256
from typing import Annotated, Final

from serfd.hooks import (
    Agent,
    BoundedMap,
    Meta,
    NoAnswer,
    NodeProblem,
    ProblemSlot,
    Status,
    Struct,
    Timer,
    Topic,
)
from serfd.hooks._bundled import Tasks, request

from ..messages import Authenticator, Refused
from ..timing import EXCHANGE_INTERVAL
from .deploy_store import RECORDS_MAX, DeployStore
from .records import StoredDeploy

SOURCES: Final = 3
"""The number of members whose records are fetched after a start, or after members have joined."""
ASKED_MAX: Final = 16
"""The most members that one round asks about a service while it looks for those with records."""
PAGE_SIZE: Final = 900
"""Bytes of a record that travel in one answer."""
RECORD_SIZE_MAX: Final = 1 << 20
"""The most bytes of a record that are fetched."""
_COPIES_MAX: Final = 256

_INDEX: Final = Topic("deploys", str, list[bytes])
"""The question is a service's name; the answer has a digest of each record of that service."""
_PAGE: Final = Topic("deploy", tuple[bytes, Annotated[int, Meta(ge=0)]], bytes)
"""The question is a digest and an offset; the answer has the signed record's bytes from there."""


class _Copy(Struct, frozen=True):
    """A record as it is signed. Without a key `id`, it cannot pass for a request or a report."""

    deploy: StoredDeploy


@dataclass(eq=False, repr=False)
class RecordExchange:
    """Fetches the records of deploys from other members, and serves this member's to them."""

    agent: Agent
    store: DeployStore
    authenticator: Authenticator
    round_ended: Callable[[], None]
    """Is called after each round of questions."""
    _: KW_ONLY
    keeps_asking: bool
    """If not, members are asked only after a start, a join or a change of trust, and while one of
    them has another job secret, so that an idle cluster sends nothing."""

    def __post_init__(self) -> None:
        self._offered: BoundedMap[bytes, bytes] = BoundedMap(
            2 * RECORDS_MAX * len(self.store.services)
        )
        """The signed records that other members may fetch, by digest. Earlier versions are kept
        too, so that a member can finish fetching a record that has changed meanwhile."""
        self._merged_digests: BoundedMap[bytes, None] = BoundedMap(_COPIES_MAX)
        """The digests of the other members' records that are merged, and need no second fetch."""
        self._joined: BoundedMap[str, None] = BoundedMap(ASKED_MAX)
        """The members that have joined and have not answered since. They are asked first."""
        self._refused_member = ""
        """The last member whose records were refused, as for a wrong signature; emptied when that
        member is gone, or its records are accepted."""
        self._problem = ProblemSlot(self.agent.report_problem)
        self.rounds_ended = 0
        self._is_asking = False
        self._is_urgent = True
        self._tasks = Tasks.in_plugin(self.agent)
        self._timer = Timer.in_plugin(self.agent, self._begin_round)
        self.agent.answer(_INDEX, self._index)
        self.agent.answer(_PAGE, self._page)
        self.agent.on_trust_change(lambda _: self.hurry())

    @property
    def is_settled(self) -> bool:
        """Whether the members have been asked since the last start, join or change of trust."""
        return not (self._is_urgent or self._is_asking)

    def hurry(self, joined: Iterable[str] = ()) -> None:
        """Fetch records from `SOURCES` members now, first from the ones that `joined` names."""
        self._joined.update(dict.fromkeys(joined))
        self._is_urgent = True
        self._timer.set(0)

    async def fetch(self, member: str, service: str) -> NoAnswer | None:
        """Merge a member's records of a service into the store; return why not, or None."""
        index = await request(self.agent, member, _INDEX, service)
        if isinstance(index, NoAnswer):
            return index
        own = self._digests(service)
        for digest in index[:RECORDS_MAX]:
            if digest in own or digest in self._merged_digests:
                continue
            content = await self._read(member, digest)
            if content is None:
                return NoAnswer.SILENT
            try:
                record = self.authenticator.open_report(content, _Copy).deploy
            except Refused as error:
                self._refuse(member, error)
                return NoAnswer.ABSENT
            self._merged_digests[digest] = None
            if record.service == service:
                self.store.merge(record)
        if member == self._refused_member:
            self._refuse("", None)
        return None

    def _begin_round(self) -> None:
        if not self._is_asking:  # as a task, because silent members may outlast a hook's timeout
            _ = self._tasks.start(self._round(), "Exchanging the records of deploys")

    async def _round(self) -> None:
        # A routine round needs one member's answer for each service, or asks nobody. It still
        # counts in `rounds_ended`, by which `CatchUp` paces its attempts.
        routine = 1 if self.keeps_asking or self._refused_member else 0
        sources = SOURCES if self._is_urgent else routine
        self._is_asking = True
        self._is_urgent = False
        try:
            joined, self._joined = self._joined, BoundedMap(ASKED_MAX)
            for service in self.store.services if sources else ():
                await self._ask_some(self._candidates(service, joined), service, sources)
        finally:
            self._is_asking = False
            self.rounds_ended += 1
            # `hurry` may have been called during this round, when `_begin_round` does nothing.
            self._timer.set(0 if self._is_urgent else EXCHANGE_INTERVAL)
        self.round_ended()

    async def _ask_some(self, members: Sequence[str], service: str, sources: int) -> None:
        """Fetch from `members` in their order, until `sources` of them have answered."""
        while sources > 0 and members:
            asked = [
                self.agent.as_task(self.fetch(member, service)) for member in members[:sources]
            ]
            members = members[sources:]
            succeeded = [await failure is None for failure in asked]
            sources -= sum(succeeded)

    def _candidates(self, service: str, joined: Iterable[str]) -> list[str]:
        """Return the members to ask about a service; each round begins one member further on."""
        agent = self.agent
        number = self.rounds_ended
        others = [
            member for member in agent.members(status=Status.ALIVE) if member.name != agent.name
        ]
        # The list begins after this member's own name, so that not all members ask the same one.
        names = [
            member.name
            for member in sorted(others, key=lambda member: (member.name < agent.name, member.name))
        ]
        if self._refused_member not in names:
            # The member whose records were refused is gone, which ends that problem.
            self._refuse("", None)
        # The members of recorded deploys count too, since their instances may not be known yet.
        likely = {name for record in self.store.of(service) for name in record.parts}
        likely.update(
            member.name for member in others if agent.catalog.services_of(member, service)
        )
        groups = (
            [name for name in names if name in likely],
            [name for name in names if name not in likely],
        )
        # Each group is rotated by the round's number. Those that have just joined, and one whose
        # records were refused, are then moved to the front.
        in_turn = [
            group[(at + number) % len(group)] for group in groups for at in range(len(group))
        ]
        first = {*joined, self._refused_member}
        return sorted(in_turn, key=lambda name: name not in first)[:ASKED_MAX]

    async def _read(self, member: str, digest: bytes) -> bytes | None:
        """Fetch a signed record page by page; return None if that fails or it is too large."""
        content = b""
        while len(content) < RECORD_SIZE_MAX:
            page = await request(self.agent, member, _PAGE, (digest, len(content)))
            if isinstance(page, NoAnswer):
                break
            content += page
            if len(page) < PAGE_SIZE:
                return content
        return None

    def _refuse(self, member: str, why: Refused | None) -> None:
        """List the problem that a member's records are refused; clear it if `why` is None."""
        self._refused_member = member
        cause = f"the record of a deploy from {member} is refused: {why}"
        remedy = "give both members the same job secret; until then, a missed deploy goes unnoticed"
        nodes = self.agent.name, member
        problem = NodeProblem("deploy", cause, remedy, nodes=nodes, subject="secret")
        self._problem.set(problem if why else None)

    def _digests(self, service: str) -> list[bytes]:
        """Sign the records of a service, offer them for fetching, and return their hashes."""
        digests = []
        for record in self.store.of(service):
            content = self.authenticator.seal(_Copy(record))
            digests.append(sha256(content).digest()[:16])
            self._offered.renew(digests[-1], content)
        return digests

    def _index(self, member: str, service: str) -> list[bytes] | NoAnswer:
        return self._digests(service) if service in self.store.services else NoAnswer.ABSENT

    def _page(self, member: str, question: tuple[bytes, int]) -> bytes | NoAnswer:
        digest, offset = question
        content = self._offered.get(digest)
        return NoAnswer.ABSENT if content is None else content[offset : offset + PAGE_SIZE]
