"""`OneCaller`: the lease of `keep_in_step`, and how all members wait for its holder's calls.

With a quorum, only the holder of a lease calls the plugin's function. A drain waits until the other
members confirm that they have applied it.

n1 holds and is drained. If n2 confirmed the drain because it does not hold, and n1 because it holds
no longer, the drain would end before n2, the new holder, has removed n1's instance. So each member
confirms only when the holder, whichever that is by then, has succeeded with the change.
docs/spec/draining.md describes the messages.

With `give_up_after`, a holder whose calls keep failing leaves the lease to another member, and asks
the new holder until a call there has succeeded. `RunProgress` numbers the attempts to call the
function, and judges whether one has applied a change.
"""

import logging
from collections.abc import Callable, Mapping
from math import inf
from zlib import crc32

from msgspec import Struct

from serfd.agent.asking import NoAnswer, Topic
from serfd.base.problems import NodeProblem, ProblemSlot, printable
from serfd.events import HEALTH_TAG, is_alive
from serfd.features.failover.election.owners import Owners
from serfd.features.failover.leases.lease_problems import GRACE, PLUGINS_START
from serfd.features.failover.resources.fitness import GivingUp
from serfd.features.services.drain.drain_state import MaintenanceChange
from serfd.features.services.drain.polls import ASK_INTERVAL
from serfd.features.toolkit.run_progress import RunProgress
from serfd.features.toolkit.serial_calls import SerialCalls
from serfd.plugin_host.api.plugin_agent import PluginAgent

WHY_MAX = 200
"""Characters of the holder's reason that fit into its answer, at four bytes each."""
RECOVERY_POLL = 2.0
"""Seconds after which a member that has given up asks the holder again whether its calls work."""


class _Question(Struct, frozen=True, array_like=True):
    """Asks the holder whether a call has succeeded with a change."""

    member: str
    instance: str
    is_withdrawn: bool
    digest: int
    """A hash of the health of that member or instance, as the asker sees it."""
    session: int = 0
    needed: int = 0
    """With `session`, repeated from the last `_Answer`, so that later changes do not prolong the
    wait."""


class _Answer(Struct, frozen=True, array_like=True):
    """The holder's answer to a `_Question`."""

    why: str
    """Why the change is not applied yet; empty if it is."""
    is_stuck: bool = False
    """Whether further waiting will probably not help."""
    session: int = 0
    """Identifies the instance of the plugin whose runs `needed` counts."""
    needed: int = 0
    """The number of the holder's first call that has the change."""


class OneCaller:
    """Lets one member at a time make the calls."""

    def __init__(
        self,
        agent: PluginAgent,
        progress: RunProgress,
        calls: SerialCalls,
        changed: Callable[[], None],
        *,
        name: str,
        quorum: int | str,
        tags: Mapping[str, str],
        timeout: float,
        give_up_after: float = 0.0,
    ) -> None:
        """`changed` is called when `is_held` or `awaits_recovery` has changed.

        It must cancel the call under way. The next holder waits until that call has ended, but for
        no more than `timeout` seconds.
        """
        self._agent = agent
        self._progress = progress
        self._calls = calls
        self._changed = changed
        self._name = name
        self._timeout = timeout
        self._owners = Owners(agent, tags=tags, quorum=quorum)
        self._lease = self._owners.lease(name, self._lease_changed)
        # The lease's problems then name the plugin, since no table of settings describes it.
        self._lease.set_tableless()
        self._was_held = False
        self._giving_up = GivingUp(agent, give_up_after, self._judge_fitness)
        self._is_failing = False
        """Whether this node holds, and its last call has failed."""
        self._has_succeeded = False
        """Whether a call has succeeded since this node began to hold."""
        self.awaits_recovery = False
        """Whether this node has given up, and knows of no call that has succeeded since."""
        self._recovery = _Answer("")
        """The holder's last answer to the question whether its calls work."""
        self._session = agent.random.getrandbits(48)
        self._unheld_since = inf
        self._no_plugin_slot = ProblemSlot(agent.report_problem)
        """The problem that none of the voters runs the plugin."""
        self._applied_topic = Topic(f"in-step {name}", _Question, _Answer)
        self._holder_topic = Topic(f"holder {name}", bool, str)
        self._unregisters = [
            agent.answer(self._applied_topic, self._reply),
            agent.answer(self._holder_topic, lambda *_: self.holder),
            agent.later(0, self._end_leftovers),
            agent.every(PLUGINS_START, self._check_voters),
            agent.report_unfinished(self._unfinished),
            self._giving_up.close,
        ]
        if give_up_after:
            self._unregisters.append(agent.every(RECOVERY_POLL, self._ask_for_recovery))

    @property
    def is_held(self) -> bool:
        """Whether this node may call the function now."""
        return self._lease.is_held

    @property
    def holder(self) -> str:
        """The name of the member that holds; empty if none does, or if this node is no voter."""
        return self._lease.holder

    def record_run_outcome(self, *, has_succeeded: bool = False, has_failed: bool = False) -> None:
        """Record how a run has ended; neither flag is set without a call, or for `RetryLater`."""
        self._is_failing = has_failed
        self._has_succeeded |= has_succeeded
        self.awaits_recovery &= not has_succeeded
        self._judge_fitness(has_succeeded=has_succeeded)

    def close(self) -> None:
        """Give up the lease, and answer no more questions."""
        for end in self._unregisters:
            end()
        self._no_plugin_slot.set(None)
        self._owners.close()

    async def wait_for_holder(self, change: MaintenanceChange) -> None:
        """Return when a call of the holder has succeeded with the change of a drain."""
        # The drain does not matter if the member lacks the `tags` that select the function's list.
        if not self._progress.can_change(change.member):
            return
        # All members wait for the same calls. So if this one fails, another's confirmation will do.
        change.share(self._name)
        last = _Answer("")
        while True:
            question = _Question(
                change.member,
                change.instance,
                change.is_withdrawn,
                self._digest(change.member, change.instance),
                last.session,
                last.needed,
            )
            answer = self._judge(question) if self.is_held else await self._ask_holder(question)
            if not answer.why:
                return
            if (answer.why, answer.is_stuck) != (last.why, last.is_stuck):
                change.explain(answer.why, is_stuck=answer.is_stuck)
            last = answer
            await self._progress.changes.wait(ASK_INTERVAL)

    # The lease.

    def _lease_changed(self) -> None:
        if self.is_held is self._was_held:
            return
        self._was_held = self.is_held
        self._has_succeeded = False
        # A failure belongs to one holding, so `give_up_after` counts anew in the next.
        self.record_run_outcome()
        # While the outside system is down, the members give up in turn. That needs no INFO lines.
        level = logging.DEBUG if self.awaits_recovery else logging.INFO
        if self._was_held:
            self._agent.logger.log(level, "%s: this node keeps it in step now", self._name)
            self._report_use()
            self._changed()
        else:
            self._agent.logger.log(level, "%s: this node no longer keeps it in step", self._name)
            self._changed()
            # The cancelled call may go on in its thread. The lease stays in use, and the next
            # holder waits, until that call has really ended or `timeout` has passed.
            idle = self._calls.idle().addTimeout(self._timeout, self._agent.reactor)
            _ = idle.addBoth(self._report_use)

    def _report_use(self, _: object = None) -> None:
        """Tell the lease whether a call may be running; it is not given back meanwhile."""
        self._lease.use(self, is_running=self._was_held)

    def _end_leftovers(self) -> None:
        """Tell the voters that nothing of an earlier start of the plugin is running any more."""
        _ = self._calls.idle().addCallback(lambda _: self._lease.set_acted(self, has_acted=True))

    def _unfinished(self) -> str:
        """Return what the testing kit should wait for during a takeover; otherwise empty."""
        now = self._agent.reactor.seconds()
        is_held = is_alive(self._agent.member(self.holder))
        # Without a `first_candidate`, as without a quorum, no takeover can be expected.
        if is_held or not self._lease.first_candidate:
            self._unheld_since = inf
            return ""
        self._unheld_since = min(self._unheld_since, now)
        is_due = now < self._unheld_since + self._lease.terms.memory + GRACE
        return f"the lease of {self._name}" if is_due else ""

    async def _check_voters(self) -> None:
        """Report a problem if no voter has the plugin; otherwise a voter's lease would do that."""
        problem = None
        if self._agent.trust and self._lease.view.order and await self._find_holder() is None:
            subject = self._lease.subject
            voters = ", ".join(self._lease.view.voters)
            problem = NodeProblem(
                "owner",
                f"{subject} has no holder: the plugin runs on none of its voters {voters}",
                "run the plugin there, or name the members that have it in `holder_tags`",
                subject=subject,
                is_outage=True,
            )
        self._no_plugin_slot.set(problem)

    # Giving up.

    def _judge_fitness(self, *, has_succeeded: bool = False) -> None:
        """Apply `give_up_after`: a node whose calls keep failing lets other members go first."""
        giving_up = self._giving_up
        is_failing = self._is_failing
        # `give_up_after` counts from the first of the failed calls in a row. After that time the
        # node votes as unfit for a while, so that a fit member takes the lease.
        giving_up.update(is_trying=is_failing, has_succeeded=has_succeeded, has_failed=is_failing)
        if is_failing and giving_up.is_backing_off and not self.awaits_recovery:
            self.awaits_recovery = True
            self._agent.logger.info(
                "%s: its calls have failed for %g s; leaving it to another member, if there is one",
                self._name,
                giving_up.after,
            )
        self._owners.vote_as_unfit(self._name, is_unfit=giving_up.is_backing_off)
        # A member that has given up must not take the lease from one whose calls work.
        self._owners.hold_back(self._name, is_held_back=giving_up.has_given_up)

    async def _ask_for_recovery(self) -> None:
        """End `awaits_recovery` when a call of another holder has succeeded."""
        if self.is_held or not self.awaits_recovery:
            self._recovery = _Answer("")
            return
        last = self._recovery
        # A question about no member is confirmed once the holder has had a successful call, and a
        # run with its current list. The digest of an unknown member is 0 on every node.
        question = _Question(
            "", "", is_withdrawn=False, digest=0, session=last.session, needed=last.needed
        )
        self._recovery = await self._ask_holder(question)
        if not (self._recovery.why or self.is_held):
            self.awaits_recovery = False
            self._changed()

    # Drains.

    async def _find_holder(self) -> str | None:
        """Return the holder's name: empty if there is none, and None if no voter has the plugin."""
        voters = self._lease.view.voters
        # Only voters learn who holds, so any other member must ask them.
        if self._agent.name in voters:
            return self.holder
        found = None
        for voter in [name for name in voters if name not in self._lease.view.failed]:
            answer = await self._agent._topics.request(voter, self._holder_topic, question=True)
            if isinstance(answer, str):
                if answer:
                    return answer
                found = ""
        return found

    async def _ask_holder(self, question: _Question) -> _Answer:
        agent = self._agent
        # If an instance is drained but the function gets a list of members, the two may be
        # unrelated. Such a drain is optional: it waits only while the calls work. A stuck answer
        # ends the wait of an optional or a forced drain; any other goes on waiting.
        is_optional = self._progress.is_optional(question.instance)
        if not agent.trust:
            return _Answer(agent.trust.reason, is_stuck=True)
        if not (holder := await self._find_holder()):
            # A takeover ends within seconds, so it is waited for. It is hopeless if no voter has
            # the plugin, or if the lease has had no holder for longer than a failover.
            is_stuck = is_optional or holder is None or bool(self._lease.outage)
            return _Answer(f"{self._name} has no holder", is_stuck=is_stuck)
        answer = await agent._topics.request(holder, self._applied_topic, question)
        if isinstance(answer, NoAnswer):
            return _Answer(f"{holder}, which holds {self._name}, does not answer")
        # Neither a reason nor a session: the holder has excused itself, as `_reply` describes.
        if is_optional and not (answer.why or answer.session):
            return _Answer(f"{holder}, which holds {self._name}, cannot confirm", is_stuck=True)
        why = answer.why and f"on {holder}: {answer.why}"
        return _Answer(why, answer.is_stuck, answer.session, answer.needed)

    def _reply(self, _: str, question: _Question) -> _Answer:
        answer = self._judge(question)
        # An optional drain does not wait for a stuck holder, which so sends an empty answer. The
        # asker sees from the missing session that it is no confirmation.
        is_excused = answer.is_stuck and self._progress.is_optional(question.instance)
        return _Answer("") if is_excused else answer

    def _judge(self, question: _Question) -> _Answer:
        """Answer a question from this node's own calls; only the holder's calls can confirm."""
        if not self._progress.can_change(question.member):
            # The member lacks the list's `tags`. The asker may have seen other tags.
            return _Answer("")
        if not self.is_held:
            return _Answer(f"{self._name} is being handed over")
        if not (trust := self._agent.trust):
            # If the holder itself is being drained, a forced drain must not wait for its trust.
            return _Answer(trust.reason, is_stuck=question.member == self._agent.name)
        # A run that refuses its list makes no call, and so shows no recovery.
        if not (question.member or self._has_succeeded):
            return _Answer("no call has succeeded yet")
        # Until gossip has brought the change here, no call can have had it.
        if question.digest != self._digest(question.member, question.instance):
            return _Answer("the change has not reached it")
        verdict = self._progress.judge(
            question.member,
            is_withdrawn=question.is_withdrawn,
            instance=question.instance,
            # A number from another holder, or from before a reload, counts other calls.
            needed=question.needed if question.session == self._session else 0,
        )
        why = printable(verdict.why)[:WHY_MAX]
        return _Answer(why, verdict.is_stuck, self._session, verdict.needed)

    def _digest(self, name: str, instance: str) -> int:
        """Return a hash of an instance's health; with "", of the member and all its instances."""
        if (member := self._agent.member(name)) is None:
            return 0
        found = self._agent.catalog.instances([member])
        healthy = sorted(listed.service.id for listed in found if listed.is_healthy)
        state = instance in healthy if instance else (healthy, member.tags.get(HEALTH_TAG))
        return crc32(ascii(state).encode())
