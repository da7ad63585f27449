"""`Lease`: runs a `LeaseState` on a plugin's agent.

It uses the reactor's timers and not the plugin's, which end before the hook `stop`: the voters must
keep the claim until the plugin has let go.
"""

import math
from collections.abc import Callable, Sequence
from hashlib import sha256

from msgspec.structs import replace
from twisted.internet.interfaces import IDelayedCall

from serfd.events import Status
from serfd.gossip.votes import Vote
from serfd.host.plugin_agent import PluginAgent
from serfd.toolkit.lease_state import LeaseState, Phase, Terms, Work

FAIL_AFTER_SHARE = 0.85
"""Of `fail_after`, the longest term: the claim then expires as the failure becomes known."""


class Lease:
    """This node's right to one thing; `Owners.lease` returns it."""

    def __init__(
        self, agent: PluginAgent, name: str, scope: str, terms: Terms, changed: Callable[[], object]
    ) -> None:
        """Leases exclude each other if their plugin, `name` and `scope` are the same."""
        self._agent = agent
        self._name = name
        self._changed = changed
        self._term = terms.term
        key = sha256(ascii((agent.plugin, name, scope)).encode()).digest()[:8]
        self._state = LeaseState(agent.name, key, agent.random.getrandbits(48), terms)
        self._work: dict[object, Work] = {}
        self._former: dict[str, float] = {}
        """Until when each of the latest former voters was one."""
        self._reported: bool | None = None
        self._decided_by = math.inf
        self._doubted_at = math.inf
        self._is_reporting = self._is_urgent = False
        self._timer: IDelayedCall | None = None
        self._unfollow: Callable[[], None] | None = None

    @property
    def is_held(self) -> bool:
        """Whether this node may have the thing now."""
        state = self._state
        return state.phase is Phase.HOLDING and self._agent.reactor.seconds() < state.expiry

    def use(self, user: object, *, is_running: bool, is_starting: bool = False) -> None:
        """Report what one user does with the thing. The next holder waits until none is running."""
        self._work[user] = Work.STARTING if is_starting else Work(is_running)
        if (work := max(self._work.values())) is not self._state.work:
            self._state.work = work
            self._step()

    def is_confirmed(self, since: float) -> bool:
        """Whether the voters have granted the lease since this time on the reactor's clock.

        If they have not, they are asked now, and `changed` is called when they have.
        """
        if self.is_held and self._state.confirmed_at >= since:
            return True
        if since != self._doubted_at:
            self._doubted_at, self._is_urgent = since, True
            self._step()
        return False

    @property
    def mark(self) -> int:
        """How far this holder and those before it have got; 0 if nobody knows."""
        return self._state.mark

    @property
    def mark_since(self) -> int:
        """Where a holder that knew no mark began; `mark` says nothing about earlier work."""
        return self._state.mark_since

    def fetch_mark(self) -> None:
        """Ask for the mark that the holder has left with this node; `mark` has it in a moment."""
        self._is_urgent = True
        self._step()

    def raise_mark(self, mark: int, *, limit: int, since: int = 0) -> None:
        """Leave a mark for later holders; if it is the first, `since` becomes `mark_since`.

        Marks above `limit` are wrong, and are discarded.
        """
        state = self._state
        if not 0 < state.mark <= limit:
            state.mark, state.mark_since = 0, since if mark <= limit else 0
        state.mark = max(state.mark, mark if mark <= limit else 0)
        state.mark_max = limit
        self._step()

    @property
    def witnesses(self) -> dict[str, float | None]:
        """The voters that answer, each with the seconds for which it has been keeping marks.

        None: it knows no leases, so it may have been the owner without leaving a mark.
        """
        return {name: vote.uptime for name, vote in self._state.votes.items()}

    # For `Owners`.

    @property
    def is_undecided(self) -> bool:
        """Whether the first votes are still awaited."""
        return self._reported is None

    def want(self, voters: Sequence[str], *, is_wanted: bool) -> None:
        """Obtain the lease from these voters, or give it back."""
        state = self._state
        if voters != state.voters and state.terms.quorum:
            last = self._former | dict.fromkeys(state.voters, self._agent.reactor.seconds())
            former = sorted(last.keys() - voters, key=lambda name: (last[name], name))
            self._former = {name: last[name] for name in former[-state.terms.candidates :]}
        state.voters, state.is_wanted = voters, is_wanted
        self._decided_by = min(self._decided_by, self._agent.reactor.seconds() + self._term / 2)
        self._step()

    def give_back(self) -> None:
        """Stop wanting the lease."""
        self.want(self._state.voters, is_wanted=False)

    def _voted(self, vote: Vote) -> None:
        if vote.rivals and not self._state.terms.quorum:
            # Two holders rather than none: a failed member's claim is not waited for.
            members = {name: self._agent.member(name) for name in vote.rivals}
            alive = [name for name, m in members.items() if not m or m.status is not Status.FAILED]
            vote = replace(vote, rivals=tuple(alive))
        self._state.voted(self._agent.reactor.seconds(), vote)
        self._step()

    def _step(self) -> None:
        if self._is_reporting or self._decided_by == math.inf:
            return
        state, reactor = self._state, self._agent.reactor
        now = reactor.seconds()
        term = min(self._term, FAIL_AFTER_SHARE * (self._agent.fail_after or math.inf))
        if term != state.terms.term:
            state.terms = state.terms._replace(term=term)
        former = filter(None, map(self._agent.member, self._former))
        state.departures = [self._former[it.name] for it in former if it.status is Status.LEFT]
        state.advance(now)
        self._report(now)
        asked, self._is_urgent = state.ballot(now, is_urgent=self._is_urgent), False
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if state.due < math.inf:
            # A little later, so that rounding cannot make the timer early.
            self._timer = reactor.callLater(max(0.0, state.due - now) + 1e-6, self._step)
        elif self._unfollow is not None:
            self._unfollow()
            self._unfollow = None
        if asked is not None:
            voters, ballot = asked
            self._unfollow = self._unfollow or self._agent.follow_votes(ballot.session, self._voted)
            self._agent.ask_votes(voters, ballot)

    def _report(self, now: float) -> None:
        state, log = self._state, self._agent.logger
        is_held = state.phase is Phase.HOLDING
        if is_held and state.confirmed_at >= self._doubted_at:
            self._doubted_at = math.inf
        elif is_held is self._reported:
            return
        elif state.is_wanted and not is_held:
            if self._reported:
                log.warning("%s: the other candidates have not renewed the lease", self._name)
                self._agent.metrics.count("leases_lost")
            elif not state.rivals and now < self._decided_by:
                return  # what may still run here is not stopped only to be started again
        self._reported, self._is_reporting = is_held, True
        try:
            self._changed()
        except Exception as error:  # noqa: BLE001 - a plugin's function must not end the renewals
            log.error("%s: %s", self._name, error, extra={"details": error})
            self._agent.failed(f"{self._name}: {error}")
        finally:
            self._is_reporting = False
