"""`DrainWait`: runs one drain or return, and waits until the other members have applied it.

A drain counts the peers, withdraws its target, waits for the readers, and then `delay` seconds
more. A drain of the whole node also hands over its resources. A return waits for the checks, ends
the maintenance, and likewise waits for the readers.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice
from math import inf

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.agent.asking import INTERVAL
from serfd.agent.view.may_act import is_completing, is_on_its_own
from serfd.base.errors import DrainIncomplete, LastInstance
from serfd.events import Event, MemberEvent, Status, health_in
from serfd.features.services.checks.verdict import one_line
from serfd.features.services.drain.context import DrainContext
from serfd.features.services.drain.drain_state import DrainState, ShowProgress, Stage
from serfd.features.services.drain.polls import (
    BURST_MAX,
    RENEWAL,
    SILENT,
    PeerPoll,
    ReaderPoll,
)
from serfd.features.services.drain.target import DrainTarget
from serfd.features.services.node_health import MAINTENANCE
from serfd.features.services.withdrawals import WHOLE_NODE, Withdrawal
from serfd.protocol.wire import drain_messages as wire
from serfd.protocol.wire.drain_messages import Apply, Count, Progress
from serfd.system.net.wakeup import Wakeup
from serfd.system.tasks import Tasks

TRAILERS_MAX = 4096
"""The most versions of members' metadata that a drain keeps decoded while it waits for readers."""

NAMES_SHOWN_MAX = 20
"""The most members that a drain's progress message lists by name; it only counts the rest."""
BURST_PAUSE = 0.01
"""Seconds between two batches of questions that ask members whether they have applied a drain."""
PROGRESS_INTERVAL = 0.25
"""The least seconds between two progress reports within one stage of a drain. It is also the
longest that a `DrainWait` sleeps, so that it is awake for each round of questions to other members.
"""
RECHECK_INTERVAL = 1.0
"""Seconds between two runs of a failing check while `undrain` waits for that check to pass."""

_log = logging.getLogger("serfd.services")


@dataclass(eq=False, repr=False)
class DrainWait:
    """Carries out one call of `drain` or `undrain`, and reports its progress to the caller."""

    _context: DrainContext
    _target: DrainTarget
    _timeout: float
    _delay: float
    _progress: ShowProgress | None

    def __post_init__(self) -> None:
        self._node = node = self._context.node
        self._registry = self._context.registry
        # Identifies this wait in its messages, and in the claims that it makes.
        self.number = node.random.getrandbits(63)
        self._deadline = self._now + self._timeout
        self._shown: DrainState | None = None
        self._shown_at = self._stage_began = -inf
        self._stage: Stage | None = None
        self._peer_polls: dict[str, PeerPoll] = {}
        self._ungranted_polls: set[PeerPoll] = set()
        self._reader_polls: dict[Apply, ReaderPoll] = {}
        self._kept_resources: list[str] | None = []
        """A sentence for each resource that the drained node could not hand over to another member;
        None while the handover is under way."""
        self._warnings: list[str] = []
        self._why_handover_lasts = "handing over what it holds"
        self._is_handing_over = False
        """Whether the node is handing over its resources. The wait does not time out meanwhile: the
        handover ends at the same deadline, and only its result names the resources that stayed."""
        self._wakeup = Wakeup(node.reactor)
        self._open_questions = Tasks()
        self._unsubscribe = node.subscribe(self._happened)

    async def drain(self, withdrawal: Withdrawal, keep: int, *, force: bool) -> DrainState:
        """Make sure that `keep` other instances stay, withdraw the target, and wait for readers."""
        target = self._target
        # If the instance fails its checks anyway, waiting for a stuck reader would only hold up the
        # repair. This is read first, because the withdrawal turns the health into `maint`.
        is_broken = target.is_broken()
        is_node = target.scope == WHOLE_NODE
        try:
            if is_node and not force:
                await self._claim_resources()
            # The claim comes before the count, and lasts until the withdrawal is in effect. So if
            # n1 and n2 drain at the same time, at least one finds that the other will not stay.
            self._context.claims[self.number] = target.scope
            await self._count_peers(keep)
            stored = self._registry.withdraw(withdrawal)
        finally:
            self._context.claims.pop(self.number, None)
            if is_node:
                self._context.resources().deciding.discard(self.number)
            self._open_questions.cancel()
        storing = self._outcome_of(stored)
        # The handover runs alongside the wait for the readers, which also waits for its end.
        handover = self._hand_over() if is_node else None
        try:
            await self._await_readers(is_withdrawn=True, is_forced=force or is_broken)
        finally:
            if handover is not None:
                handover.cancel()
        if self._kept_resources and not force:
            raise DrainIncomplete("; ".join(self._kept_resources) + target.maintenance_note())
        # A drained node still votes on who holds a resource, but only until its serfd is stopped.
        # So the operator is warned of each resource that would then lack a quorum.
        if is_node:
            in_maintenance = {
                member.name
                for member in self._node.members()
                if health_in(member.tags) == MAINTENANCE
            }
            self._warnings = await self._context.resources().needed_votes(in_maintenance)
            for warning in self._warnings:
                _log.warning("%s", one_line(warning))
        return await self._finish(storing, is_withdrawn=True)

    async def undrain(self, healthy_for: float | None) -> DrainState:
        """End maintenance when the checks pass afresh; wait until readers use the target again."""
        target = self._target
        # A plain `undrain` of an operator leaves the end of maintenance to the registry, so it
        # still happens if this wait times out. With `healthy_for`, or for a caller that ends only
        # its own withdrawal, as a deploy does, this wait judges the checks and ends it.
        if healthy_for is None and target.own_withdrawal is None:
            stored = self._registry.end_maintenance_when_passing(target.scope.name)
        else:
            await self._await_steady_checks(healthy_for or 0.0)
            stored = target.release()
        storing = self._outcome_of(stored)
        # If the checks fail again before all readers have confirmed, both steps start over.
        while True:
            await self._await_checks(target.why_unusable)
            if await self._await_readers(is_withdrawn=False, is_forced=False):
                return await self._finish(storing, is_withdrawn=False)

    def progressed(self, member: str, progress: Progress) -> None:
        """Record a member's unprompted report of how far it has applied this drain or return."""
        for apply, readers in self._reader_polls.items():
            # One wait asks anew if its instance fails and recovers during the return. The
            # incarnation keeps a report about the first return from counting for the second.
            if (apply.wait, apply.incarnation) == (progress.wait, progress.incarnation):
                readers.progressed(member, progress)
                self._wake_if_done(readers)

    def close(self) -> None:
        """Cancel the open questions to other members and stop following events, after the drain."""
        self._open_questions.cancel()
        self._unsubscribe()

    def _happened(self, event: Event) -> None:
        # A change of this node's own tags or services may be the health that the wait needs.
        if isinstance(event, MemberEvent) and any(
            member.name == self._node.name for member in event.members
        ):
            self._wakeup.wake()

    # Questions.

    def _ask(
        self,
        member: str,
        message: wire.Message,
        poll: PeerPoll | ReaderPoll,
        *,
        interval: float = INTERVAL,
    ) -> None:
        async def ask() -> None:
            answer = await self._context.ask(member, message, interval=interval)
            poll.answered(member, answer)
            self._wake_if_done(poll)

        _ = self._open_questions.start(ask(), "Asking a member about a drain")

    def _wake_if_done(self, poll: PeerPoll | ReaderPoll) -> None:
        """Wake the sleeping drain if the answer that `poll` has just received may let it go on.

        There may be thousands of answers. So a reader's answer wakes the wait only when all readers
        have confirmed, and a poll of peers that allows the drain only when all polls allow it.
        """
        if isinstance(poll, ReaderPoll):
            # The poll that began last usually ends last.
            polls = reversed(self._reader_polls.values())
            is_due = not any(readers.waiting for readers in polls)
        elif poll.is_granted:
            self._ungranted_polls.discard(poll)
            is_due = not self._ungranted_polls
        else:
            is_due = True  # The answer may mean that the drain must be refused.
        if is_due:
            self._wakeup.wake()

    # The peers.

    async def _claim_resources(self) -> None:
        """Wait until no member counts on this node to take over a resource.

        Meanwhile this drain enters its number in `resources.deciding`, which keeps other members
        from beginning to count on this node.
        """
        resources = self._context.resources()
        # This repeats if the drain has given way, so its last look is always made under its claim.
        while self.number not in resources.deciding:
            resources.deciding.add(self.number)
            # If another drain goes first, this one drops its claim, and renews it only when no
            # obstacle is left. If it claimed at each look, the other drain could find that claim at
            # each of its own looks, and never go on.
            while obstacles := await resources.drain_obstacles():
                if not all(obstacle.keeps_claim for obstacle in obstacles):
                    resources.deciding.discard(self.number)
                await self._pause(
                    "peers", {obstacle.member: obstacle.why for obstacle in obstacles}
                )

    async def _count_peers(self, keep: int) -> None:
        """Wait until other members confirm that `keep` healthy instances of each service will stay.

        Raises LastInstance if too few would be left.
        """
        node = self._node
        # Withdrawing an unhealthy instance takes nothing from its service, and needs no count.
        services = {
            instance.service.name.lower()
            for instance in self._target.instances()
            if instance.is_healthy
        }
        for service in sorted(services) if keep else ():
            self._peer_polls[service] = peers = PeerPoll(node.name, keep)
            # This node's instances outside the target count too, and need no question.
            peers.answered(node.name, self._context.count(service, without=self.number))
        version = None
        while open_polls := {k: v for k, v in self._peer_polls.items() if not v.is_granted}:
            waiting = {node.name: node.trust.reason}
            # While the member list is being completed, as after a start, it may lack the very peers
            # that stay. The drain then waits, rather than being refused.
            if not is_completing(node.trust):
                if version != node.members_version:
                    version = node.members_version
                    self._list_instances()
                waiting = self._ask_peers(open_polls, keep)
            self._ungranted_polls = {poll for poll in open_polls.values() if not poll.is_granted}
            if self._ungranted_polls:
                await self._pause("peers", waiting)

    def _list_instances(self) -> None:
        """Tell each poll of peers how many healthy instances gossip shows on each member."""
        # A poll counts only the answers of listed members, so this node is always listed.
        listed = {name: Counter({self._node.name: 0}) for name in self._peer_polls}
        for instance in self._context.catalog.instances(self._node.members()):
            counts = listed.get(instance.service.name.lower())
            if counts is not None and instance.is_healthy:
                counts[instance.member.name] += 1
        for service, peers in self._peer_polls.items():
            peers.healthy_by_gossip = listed[service]

    def _ask_peers(self, polls: Mapping[str, PeerPoll], keep: int) -> dict[str, str]:
        """Ask the peers that are due; return the awaited ones with reasons, or raise a refusal."""
        waiting: dict[str, str] = {}
        for service, peers in polls.items():
            if peers.is_refused:
                raise LastInstance(self._refusal(service, keep))
            for member in () if peers.is_granted else peers.to_ask(self._now):
                self._ask(member, Count(self.number, service), peers)
            waiting |= peers.waiting
        return waiting

    def _refusal(self, service: str, keep: int) -> str:
        if keep > 1:
            return (
                f"without {self._target.description}, {service} would have "
                f"fewer than {keep} healthy instances"
            )
        verb = "is" if self._target.scope.instance else "has"
        return f"{self._target.description} {verb} the last healthy instance of {service}"

    # The checks.

    async def _await_steady_checks(self, seconds: float) -> None:
        """Wait until the target's checks have passed for `seconds` without a failure.

        The checks are run afresh at the start and at the end of that time.
        """
        target = self._target
        self._registry.returns.recheck(target.ids_that_must_pass())
        while True:
            await self._await_checks(target.why_checks_fail)
            until = self._now + seconds
            while self._now < until and not target.why_checks_fail():
                why = f"its checks must pass for {seconds:g} s"
                await self._pause("checks", {self._node.name: why}, until=until)
            if seconds and not target.why_checks_fail():
                self._registry.returns.recheck(target.ids_that_must_pass())
                while self._is_rechecking():
                    await self._pause("checks", {self._node.name: target.why_checks_fail()})
            if not target.why_checks_fail():
                return

    def _is_rechecking(self) -> bool:
        checks = self._registry.returns.checks_that_must_pass(self._target.ids_that_must_pass())
        return any(check in rounds.unproven for rounds, check in checks)

    def _hurry_failing_checks(self) -> None:
        instances = self._target.ids_that_must_pass()
        for rounds, check in self._registry.returns.checks_that_must_pass(instances):
            if rounds.fault(check):
                rounds.hurry(check)

    async def _await_checks(self, why_waiting: Callable[[], str]) -> None:
        """Wait until no reason is left, and have failing checks run early meanwhile."""
        due = self._now + RECHECK_INTERVAL
        while why := why_waiting():
            if self._now >= due:
                due = self._now + RECHECK_INTERVAL
                self._hurry_failing_checks()
            await self._pause("checks", {self._node.name: why})

    # The readers.

    def _hand_over(self) -> Deferred[None]:
        """Begin to hand this node's resources over; the outcome goes to `_kept_resources`."""

        def done(kept: list[str]) -> None:
            self._is_handing_over = False
            # After a timeout `_kept_resources` stays None, so `_pause` raises its usual error, with
            # these resources as the reason. An earlier result names those that nobody else can
            # take.
            if kept and self._now >= self._deadline:
                self._why_handover_lasts = "; ".join(kept)
            else:
                self._kept_resources = kept
            self._wakeup.wake()

        self._kept_resources = None
        self._is_handing_over = True
        self._registry.give_up_resources()
        timeout = max(0.0, self._deadline - self._now)
        over = Deferred.fromCoroutine(self._context.resources().handed_over(timeout))
        return over.addErrback(lambda failure: [failure.getErrorMessage()]).addCallback(done)

    async def _await_readers(self, *, is_withdrawn: bool, is_forced: bool) -> bool:
        """Wait until all members that read the services have applied the drain or return: True.

        Return False instead if a returning instance fails its checks again meanwhile.
        """
        node = self._node
        version = None
        target = self._target
        # This node's announcement has the change by now, so a reader has heard of the change once
        # it knows the node at this incarnation.
        incarnation = node.incarnation(node.name)
        # Set only for the drain of a whole service: readers must then see all of it withdrawn.
        service = target.scope.service if is_withdrawn else ""
        self._reader_polls = {}
        for instance in target.ids_to_confirm(is_withdrawn=is_withdrawn):
            # A reader's `Progress` names no instance, so each instance needs a number of its own.
            number = node.random.getrandbits(63) if self._reader_polls else self.number
            apply = Apply(number, incarnation, instance, is_withdrawn, service)
            self._reader_polls[apply] = ReaderPoll(is_forced=is_forced)
        names = {covered.service.name for covered in target.instances()} | {target.scope.service}
        # Each member gossips hashes of the services that it reads, in a trailer after its tags.
        hashes = wire.hashes_of(names - {""})
        decode = lru_cache(TRAILERS_MAX)(wire.decode_trailer)
        while is_withdrawn or not target.why_unusable():
            if is_withdrawn:
                target.check_withdrawn()
            if version != node.members_version:
                version = node.members_version
                for readers in self._reader_polls.values():
                    readers.update(self._members(hashes, decode))
            is_burst = self._ask_readers()
            waiting = {
                k: why for poll in self._reader_polls.values() for k, why in poll.waiting.items()
            }
            # While resources are being handed over, this node counts as one more awaited member.
            if self._kept_resources is None:
                waiting.setdefault(node.name, self._why_handover_lasts)
            # A node that distrusts its member list may not know all readers, so it waits for trust
            # too. A forced drain does without that if the node is cut off or has left.
            is_hopeless = is_forced and is_on_its_own(node.trust)
            if not (node.trust or is_hopeless):
                waiting[node.name] = node.trust.reason
            if not waiting:
                self._open_questions.cancel()
                return True
            until = self._now + BURST_PAUSE if is_burst else inf
            await self._pause("readers", waiting, until=until)
        self._open_questions.cancel()
        return False

    def _ask_readers(self) -> bool:
        """Ask a batch of readers for their progress; return whether more may be left to ask."""
        count = 0
        for apply, readers in self._reader_polls.items():
            for member in readers.to_ask(self._now) if count < BURST_MAX else ():
                # A reader that left the last question unanswered gets its copies at the slow pace.
                interval = RENEWAL if member in readers.silent else INTERVAL
                self._ask(member, apply, readers, interval=interval)
                count += 1
        return count >= BURST_MAX

    def _members(
        self, hashes: frozenset[bytes], decode: Callable[[bytes], frozenset[bytes] | None]
    ) -> Iterator[tuple[str, Status, bool | None]]:
        """Yield each member's name and status, and whether it reads a service in `hashes`.

        The last is None for a member whose metadata does not say which services it reads.
        """
        for name, status, meta in self._node.metadata():
            reads = decode(meta)
            if name == self._node.name and reads is None:  # its tags leave no room to say so
                yield name, status, True
            else:
                yield name, status, None if reads is None else not hashes.isdisjoint(reads)

    async def _finish(self, storing: list[Failure | None], *, is_withdrawn: bool) -> DrainState:
        """Wait for the delay and for the write in `storing`; return the final state."""
        until = self._now + self._delay
        # The readers have confirmed in time, and the timeout does not cover the rest.
        self._deadline = inf
        while self._now < until:
            await self._pause("delay", {}, until=until)
            if is_withdrawn:
                self._target.check_withdrawn()
        while not storing:
            await self._pause("delay", {self._node.name: "storing the change"})
        if storing[0] is not None:
            storing[0].raiseException()
        state = self._state("done", {})
        self._context.node.record(
            "maint", f"{self._target.description} is {'drained' if is_withdrawn else 'back'}"
        )
        if self._progress is not None:
            self._progress(state)
        return state

    # Waiting.

    @property
    def _now(self) -> float:
        now: float = self._node.reactor.seconds()
        return now

    async def _pause(self, stage: Stage, waiting: Mapping[str, str], *, until: float = inf) -> None:
        """Report the progress, then sleep until something changes or the clock reaches `until`.

        Raises DrainIncomplete if the wait's timeout has passed.
        """
        is_over = self._now >= self._deadline and not self._is_handing_over
        is_due = self._now >= self._shown_at + PROGRESS_INTERVAL
        if stage != self._stage:
            self._stage = stage
            self._stage_began = self._now
            is_due = True
        # If only first answers are outstanding, they usually come at once. That is not worth a
        # report until the stage has lasted for one interval.
        if set(waiting.values()) == {SILENT}:
            is_due = is_due and self._now >= self._stage_began + PROGRESS_INTERVAL
        if self._progress is not None and (is_over or is_due):
            before, self._shown = self._shown, self._state(stage, waiting)
            if self._shown != before:
                self._shown_at = self._now
                self._progress(self._shown)
        if is_over:
            # The stage "peers" is the only one of a drain that comes before its withdrawal.
            then = self._target.maintenance_note(has_begun=stage != "peers")
            text = f"after {self._timeout:g} s, still waiting for {_named(waiting)}{then}"
            _log.warning("maintenance of %s: %s", self._target.description, text)
            raise DrainIncomplete(text)
        # The deadline can have passed here only during a handover. It must not make the loop spin.
        deadline = self._deadline if self._now < self._deadline else inf
        await self._wakeup.wait(min(PROGRESS_INTERVAL, min(until, deadline) - self._now))

    def _outcome_of(self, stored: Deferred[None]) -> list[Failure | None]:
        """Return a list to which the outcome of a write will be appended: None, or its failure.

        The wait goes on asking the readers meanwhile, so a slow disk does not delay them.
        """
        outcome: list[Failure | None] = []
        _ = stored.addBoth(outcome.append).addCallback(self._wakeup.wake)
        return outcome

    def _state(self, stage: Stage, waiting: Mapping[str, str]) -> DrainState:
        polls = self._reader_polls.values()
        # There is a poll for each instance, and a reader must have confirmed in all of them.
        confirmed = sorted(set.intersection(*(poll.confirmed for poll in polls)) if polls else ())
        unconfirmed = {name: why for poll in polls for name, why in poll.unconfirmed.items()}
        if waiting:
            text = f"waiting for {_named(waiting)}"
        elif stage == "delay":
            text = f"waiting {self._delay:g} s more, for requests in flight"
        else:
            parts = [f"confirmed by {_named(confirmed)}"] if confirmed else []
            if unconfirmed:
                parts.append(f"did not wait for {_named(unconfirmed)}")
            text = "; ".join(parts) or "no member had to confirm"
        kept = tuple(self._kept_resources or ())
        return DrainState(
            stage, dict(waiting), tuple(confirmed), unconfirmed, kept, text, tuple(self._warnings)
        )


def _named(members: Collection[str]) -> str:
    """List members as in `n1, n2 (each: no answer), n3 (busy)`; a mapping gives the reasons."""
    by_reason: dict[str, list[str]] = {}
    for name in islice(sorted(members), NAMES_SHOWN_MAX):
        why = one_line(members[name]) if isinstance(members, Mapping) else ""
        by_reason.setdefault(why, []).append(one_line(name))
    text = ", ".join(
        ", ".join(names) + (why and f" ({'each: ' if names[1:] else ''}{why})")
        for why, names in by_reason.items()
    )
    more = len(members) - NAMES_SHOWN_MAX
    return f"{text} and {more} more" if more > 0 else text
