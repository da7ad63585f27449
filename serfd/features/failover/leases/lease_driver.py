"""`LeaseDriver`: runs a `LeaseSession` on a plugin's clock, and carries its ballots and votes.

An input from `Lease`, a vote or the timer causes a step. A full step makes the transitions that are
due, tells the lease's users, and sends ballots. While the holder only renews its lease, `Routine`
replaces most full steps by cheaper ones (leases.md §2, "The short path").

The timer is the reactor's, because a plugin's timers end before its hook `stop`. If n1 ceased to
renew while that hook stops the resource, its request would expire, and n2 would start a second
copy (leases.md §4, Exclusion).
"""

import math
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass

from msgspec.structs import replace

from serfd.features.failover.leases.lateness import Lateness, Workload
from serfd.features.failover.leases.lease_status import LeaseStatus
from serfd.features.failover.protocol.routine import Routine
from serfd.features.failover.protocol.session import LeaseSession
from serfd.features.failover.protocol.terms import RENEWALS, Phase
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.protocol.wire.ballots import Ballot, Vote
from serfd.system.timer import Timer


class _LeasesAtRest(dict["LeaseDriver", None]):
    """This process's leases that are held or on standby. They renew together, to share packets."""


@dataclass(eq=False, repr=False)
class LeaseDriver:
    """Takes the steps of one lease, one at a time.

    It takes no step before `is_enabled` is set.
    """

    agent: PluginAgent
    session: LeaseSession
    """Makes the decisions."""
    status: LeaseStatus
    """Is updated after each run of full steps."""
    _: KW_ONLY
    advanced: Callable[[], None]
    """Is called in each full step, after the transitions and before the ballots."""
    renewed: Callable[[], None]
    """Is called when a vote may have prolonged the lease without a full step."""
    mark_raised: Callable[[], object]
    """Is called when a vote has raised the watermark."""

    def __post_init__(self) -> None:
        self._now: Callable[[], float] = self.agent.reactor.seconds
        self._state = self.session.state
        self._routine = Routine(self.session)
        self._lateness = Lateness(self._state)
        self._workload = self.agent.shared(Workload)
        self._at_rest = self.agent.shared(_LeasesAtRest)
        self._fail_after = math.inf
        """This node's `fail_after` at the last full step, in seconds; infinite if it is off."""
        self.is_enabled = False
        """Whether the session has been told its voters, so that steps are allowed."""
        self._is_stepping = self._must_step = False
        self._timer = Timer(self.agent.reactor, self._time_passed)
        self._unsubscribe: Callable[[], None] | None = None

    def step(self, *, is_timed: bool = False) -> None:
        """Advance the lease protocol: update the state, notify the plugin, and send due ballots.

        The plugin or this node's voter may call this method again meanwhile. That call takes effect
        after the one in progress.
        """
        self._must_step = True
        if self._is_stepping or not self.is_enabled:
            return
        began = self._now()
        self._is_stepping = True
        try:
            # Only the timer may take the short path: any other caller has changed an input.
            if is_timed:
                self._must_step = False
                self._timed_step_once()
            while self._must_step:
                self._must_step = False
                self._step_once()
        finally:
            self._is_stepping = False
            self._workload.book_steps(began, self._now(), most=self._state.known.terms.term)

    def _voted(self, vote: Vote) -> None:
        """Take in a vote, and take a full step unless it only confirms what is known."""
        now = self._now()
        due = self._state.due
        self._lateness.measure_round_trip(now, vote)
        if self._routine.absorb_if_unchanged(now, vote):
            if self._state.due != due:
                self.renewed()
                self._set_timer()
            return
        # A Serf agent as a witness knows no leases, and sends a plain ack, which is ignored.
        if vote.voter in self.session.witnesses:
            self.status.problems.set_witness_can_vote(vote.voter, can_vote=vote.uptime is not None)
        mark = self._state.watermark.mark
        if self.session.voted(self._now(), vote):
            if self._state.watermark.mark > mark:
                self.mark_raised()
            self.step()

    def _step_once(self) -> None:
        self._routine.end()
        self._set_patience(self._now())
        self._fail_after = self.agent.fail_after or math.inf
        self.session.advance(self._now(), self._fail_after)
        # The users hear of a change before the voters do. When n1 wins, its next ballot must
        # already cover the start. Otherwise that ballot would shorten the request, and if n1 were
        # then cut off, n2 could begin while n1 is still starting (leases.md §2).
        self.advanced()
        now = self._now()
        ballots = self.session.ballots(now)
        # The first ballot is for this node's own voter; a second one goes to the other voters.
        if len(ballots) > 1:
            self.status.facts.asked_at = now
        self._send(ballots)
        if not self._must_step:  # another step follows if this node's voter has answered already
            self._after_steps()

    def _after_steps(self) -> None:
        """Report the state that a run of steps has led to, and wait for the next input."""
        self.status.update(self._now())
        if self._state.phase in (Phase.HOLDING, Phase.STANDBY):
            self._at_rest[self] = None
        else:
            self._at_rest.pop(self, None)
        # The update of the status may itself have caused an input, which needs a full step.
        if not self._must_step:
            self._routine.begin(self.status.due)
        self._set_timer()
        # A closed lease goes on until nothing is due: it must still end its request with the
        # voters.
        if self._state.known.view.is_closed and min(self._state.due, self.status.due) == math.inf:
            self.status.listing.close()
            if self._unsubscribe is not None:
                self._unsubscribe()
            self._unsubscribe = None

    def _time_passed(self) -> None:
        now = self._now()
        if self._routine.renews_at <= now:
            self._renew_all(now)
        elif self._state.surveys_at <= now:
            self._survey_all(now)
        else:
            self.step(is_timed=True)

    def _renew_all(self, now: float) -> None:
        """Renew each lease of this process whose renewal is due soon, to share packets."""
        # An early renewal only prolongs a lease. "Soon" is within half of the pause between two
        # renewals. That is enough for all leases with one term to fall into step, and a lease with
        # a short term at most doubles the renewals of one with a long term.
        for driver in list(self._at_rest):
            if driver._routine.renews_at - driver._state.known.terms.term / RENEWALS / 2 <= now:
                driver.session.ask_now()
                driver.step(is_timed=True)

    def _survey_all(self, now: float) -> None:
        """Likewise, let each standby whose survey is due soon ask its voters now."""
        for driver in list(self._at_rest):
            if driver._state.surveys_at - driver._state.known.terms.survey / 2 <= now:
                driver._state.schedule.survey_early()
                driver.step(is_timed=True)

    def _timed_step_once(self) -> None:
        """Advance the lease after its timer has fired, by a cheap routine renewal if possible."""
        now = self._now()
        # `fail_after` limits the term, and only a full step applies a new value.
        is_same_term = (self.agent.fail_after or math.inf) == self._fail_after
        self._set_patience(now)
        ballots = self._routine.ballots(now) if is_same_term else None
        if ballots is None:
            self._step_once()
            return
        if len(ballots) > 1:
            self.status.facts.asked_at = now
            (own, ballot), (others, sent) = ballots
            # If the ballots differ in nothing that is sent, one command is cheaper than two.
            if replace(ballot, local_role=None) == sent:
                ballots = [(own + others, ballot)]
        self._set_timer()
        self._send(ballots)

    def _set_patience(self, now: float) -> None:
        patience = max(self._lateness.patience(now), self._workload.patience(now))
        self._state.schedule.patience = patience

    def _send(self, ballots: list[tuple[list[str], Ballot]]) -> None:
        if ballots and self._unsubscribe is None:
            self._unsubscribe = self.agent.follow_votes(self._state.session, self._voted)
        for voters, ballot in ballots:
            self.agent.ask_votes(voters, ballot)

    def _set_timer(self) -> None:
        self._timer.set_at(min(self._state.due, self.status.due))
