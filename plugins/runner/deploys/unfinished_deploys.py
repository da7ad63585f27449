"""`UnfinishedDeploys`: closes a deploy's record for members that will never report their end.

A deploy counts as running while one of its entries is unfinished.

Members take turns in a deploy, and those that wait for their turn notice if an earlier one is gone.
This class covers the case that none is waiting: the lost member was the last, or the rest are gone.

Say n3 is the last member of a deploy, and loses power while it runs the job. n1 has finished
already, but sees that n3 has failed, and ends n3's entry for it. Otherwise the deploy would count
as running for as long as n3 is away.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from serfd.hooks import Agent, BoundedMap, Status, Timer
from serfd.hooks._bundled import Tasks, may_act, situation_of

from ..slots import REPORTS_MAX
from ..timing import INQUIRY_INTERVAL, UNAWARE_TIME
from .deploy_store import DeployStore
from .exchange import RecordExchange
from .records import Entry, StoredDeploy
from .status_poll import PollVerdict, StatusPoll, judge
from .steps import Step


@dataclass(eq=False, repr=False)
class UnfinishedDeploys:
    """Asks one unfinished member of each deploy how far it has come."""

    agent: Agent
    store: DeployStore
    exchange: RecordExchange
    status_poll: StatusPoll

    def __post_init__(self) -> None:
        self._doubted_since: BoundedMap[str, float] = BoundedMap(REPORTS_MAX)
        """By a deploy's id, since when no member has been found at work; on the reactor's clock."""
        self._tasks = Tasks.in_plugin(self.agent)
        self._timer = Timer.in_plugin(self.agent, self._inquire)

    def plan(self) -> None:
        """Begin to inquire, if a deploy has not ended."""
        if self._unfinished():
            self._timer.set_within(INQUIRY_INTERVAL)

    def _unfinished(self) -> list[StoredDeploy]:
        return [record for record in self.store.records() if record.unfinished]

    def _inquire(self) -> None:
        self.plan()
        # Judge others only after their records have been fetched, in which the entries may have
        # ended long ago.
        if may_act.may_take_turns(situation_of(self.agent)) and self.exchange.is_settled:
            for record in self._unfinished():
                _ = self._tasks.start(self._settle(record), "Asking about an unfinished deploy")

    async def _settle(self, record: StoredDeploy) -> None:
        """End the entries of members that are gone, and poll one living, unfinished member."""
        agent = self.agent
        run = record.id
        alive = {peer.name for peer in agent.members(status=Status.ALIVE)}
        begun = [name for name in record.unfinished if record.parts[name].is_under_way]
        # While some members are at work, only those are judged. One that still waits for its turn
        # is judged when none is.
        gone = [name for name in begun or record.unfinished if name not in alive]
        self._end(run, gone, Step.FAILED, "it has failed or left")
        member = next((name for name in (*begun, *record.unfinished) if name in alive), None)
        if member is None:
            return
        state = (await self.status_poll.ask(run, record.job, [member])).get(member)
        if state is None:  # the failure detector decides about a silent member
            self._doubted_since.pop(run, None)
            return
        now = agent.reactor.seconds()
        doubted_for = now - self._doubted_since.setdefault(run, now)
        verdict = judge(state, doubted_for=doubted_for, patience=UNAWARE_TIME)
        match verdict:
            case PollVerdict.DONE | PollVerdict.FAILED:
                self._doubted_since.pop(run, None)
                # Its own entry has the details, and outranks the one that is noted for it here.
                await self.exchange.fetch(member, record.service)
                self._end(
                    run, [member], Step.DONE if verdict is PollVerdict.DONE else Step.FAILED, ""
                )
            case PollVerdict.LOST:
                self._end(run, [member], Step.FAILED, "it has not taken part")
            case PollVerdict.AT_WORK:
                self._doubted_since.pop(run, None)
            case PollVerdict.DOUBTED:
                pass

    def _end(self, run: str, members: Iterable[str], step: Step, text: str) -> None:
        for member in members:
            # A member numbers its own entries in `count`. This one has no number, so it never
            # replaces the member's own final entry. If a DONE from here stays, no such entry has
            # come, and the member must adopt it: `is_older`.
            self.store.record_part(
                run, member, Entry(step=step, text=text, is_older=step is Step.DONE)
            )
