"""`LeaseState`: all that one member knows and does about one resource; without a clock or sockets.

docs/spec/leases.md describes the protocol and what it promises. In short: a member holds only for
`term` from the moment at which it sent a ballot that a quorum has granted. The voters keep that
request for longer, by the time that stopping takes. Two majorities have a voter in common, so
nobody else holds meanwhile. Membership only says who votes and who goes first.

`TRANSITIONS`, at the end of the file, lists every change of phase.
"""

import math
from collections.abc import Callable, Container, Sequence
from enum import Enum, IntEnum, auto
from typing import NamedTuple

from msgspec.structs import replace

from serfd.limits import Backoff
from serfd.wire.ballots import ANY_MARK, RIVALS_MAX, Ballot, Ended, Role, Standing, Vote

RENEWALS = 4
"""Ballots per term while a holder's voters answer."""
STEPS = 16
"""Ballots per term while something is about to change."""
STEP_MAX = 0.25
"""Seconds between two such ballots, however long the term is."""
SLOW_STEPS = 3
"""Steps between two ballots of a member that has been waiting for a whole term."""
PLACES_MAX = 3
"""Steps for which a candidate lets others go first."""
MARGIN = 1.05
"""Voters keep a request for this many terms: timers are late, and clocks differ in speed."""


class Phase(Enum):
    """Each is explained by what the member knows in it."""

    IDLE = auto()
    """It is none of the resource's voters, or its plugin has stopped. It follows nothing."""
    STANDBY = auto()
    """Its own voter has another member's request, and will say when that ends."""
    ASKING = auto()
    """The same, but it should replace that member. Its votes say so while it has a quorum."""
    LOOKING = auto()
    """Its own voter has no request, or an overdue one, and others may know more. It asks them
    without making a request, so that a member that cannot hear the answers blocks nobody."""
    BIDDING = auto()
    """Nobody seemed to have a request, so it has made one, and waits for the votes."""
    HOLDING = auto()
    """A quorum has granted its request within the last term, and it may run the resource."""
    STOPPING = auto()
    """It must not run the resource, but still may. It renews its request, so that nobody starts."""


class Work(IntEnum):
    """What a member does with the resource."""

    NONE = 0
    RUNNING = 1
    """It has the resource, or is stopping it."""
    STARTING = 2
    """It could begin to stop only when the start has ended."""


class Terms(NamedTuple):
    """The settings of a lease; times are in seconds."""

    quorum: int
    """Votes that a holder needs; with 0, only the absence of rivals counts."""
    term: float
    allowance: float
    """How long stopping may take."""
    start_max: float
    """How long starting may take."""
    memory: float
    """How long the request of any holder lasts once its start has ended."""
    members: int
    """The number of voters of which the quorum is a majority."""
    is_sticky: bool = False
    digest: bytes = b""
    """Of the settings on which all voters should agree."""
    survey: float = 15.0
    """How often a standby asks the other voters, to know their releases and settings."""


class View(NamedTuple):
    """What membership says about a resource."""

    voters: tuple[str, ...] = ()
    ranking: tuple[str, ...] = ()
    """The candidates among them, best one first."""
    settled: Container[str] = ()
    """The candidates that have been there for `settle`."""
    unfit: Container[str] = ()
    """The candidates that should hold only if nobody else can."""
    unwell: Container[str] = ()
    """The voters that only their health excludes. They may have nothing to do with the resource, so
    their votes count only if they say that they are configured for it."""
    failed: Container[str] = ()
    departures: tuple[float, ...] = ()
    """When each former voter that has left the cluster was last a voter."""
    elected: str = ""
    """The member that releases up to 0.3.0 would choose, by membership alone."""
    has_joined: bool = True
    """Whether this node has met the cluster, if there is one to meet."""
    may_begin: bool = True
    """Whether this node's list of members is good enough to take something."""
    is_closed: bool = False
    """Whether the plugin has finished with the resource."""
    chosen: str = ""
    """The candidate that a move has put first. Neither `settle` nor `sticky` holds it back."""
    is_reserved: bool = False
    """Whether a lease that this one replaces in a reload still keeps the others from bidding."""


class Sent(NamedTuple):
    """When a ballot was sent, and until when a vote on it counts."""

    at: float
    until: float


class Heard(NamedTuple):
    """A vote, and when its ballot was sent."""

    vote: Vote
    asked_at: float


class LeaseState:
    """After each input, and at `due`: call `advance`, act on `phase`, and send the `ballots`."""

    def __init__(self, name: str, key: bytes, session: int, terms: Terms) -> None:
        self.name, self._key, self._session = name, key, session
        # Inputs, besides `voted`.
        self.terms = terms
        self.view = View()
        self.work = Work.NONE
        self.stuck_until = -math.inf
        """Until when a stop that has failed counts as running."""
        self.knows_resource = False
        """Whether it has started or stopped the resource, and so knows what runs on its machine."""
        self.mark = self.mark_since = self.mark_max = self.announced = 0
        """The watermark, as in `Ballot`."""
        # Results.
        self.phase = Phase.IDLE
        self.due = math.inf
        self.heard: dict[str, Heard] = {}
        """The last vote of each voter, however old."""

        self._now = -math.inf
        self._since = -math.inf
        """When the round began. Most phases begin one, and only its votes count."""
        self._first = 1
        """The number of the round's first ballot."""
        self._number = 0
        self._granted = 0
        """The number of the round's last ballot that a quorum has granted."""
        self._sent: dict[int, Sent] = {}
        """The ballots of the last term, by number."""
        self._sent_at = self._surveyed_at = -math.inf
        self._content: tuple[object, ...] = ()
        """What the last ballot said."""
        self._asked: tuple[str, ...] = ()
        """The voters at the last ballot that went to all of them."""
        self._requested: dict[str, float] = {}
        """The voters that may have a request of this session, and until when."""
        self._own: Vote | None = None
        """The last vote of this node's own voter."""
        self._own_until = -math.inf
        """When the requests of its rivals expire."""
        self._overdue_at = -math.inf
        """When they would, if they were those of a holder that neither starts nor fails to stop."""
        self._questions: dict[str, float] = {}
        """When other members last asked that voter without making a request."""
        self._older_questions: dict[str, float] = {}
        """The same for the members that have afterwards voted as an older release does."""
        self._last_holder = ""
        self._given_back_at = -math.inf
        """When `_last_holder` gave the lease back."""
        self._able_since = math.inf
        """When this member could first have taken the resource."""
        self._free_since = math.inf
        self._collisions = 0
        """The bids that a rival's request has defeated since somebody last held."""
        self._collided_with = ""
        self._has_held = False
        """Whether the current work began under the lease."""
        self._woke_at = -math.inf

    # Inputs.

    def voted(self, now: float, vote: Vote) -> None:
        """A vote has arrived."""
        self.advance(now)  # a lease that has expired is not renewed by a vote that was waiting
        number = vote.ballot.number
        if self.mark < vote.mark <= self.mark_max:
            self.mark, self.mark_since = vote.mark, min(vote.mark_since, vote.mark)
        if vote.voter == self.name:
            self._own, self._own_until = vote, now + vote.remaining
            self._overdue_at = now - vote.silence + self.terms.memory
            self._questions = {name: now - age for name, age in vote.questions}
        elif vote.role is None and vote.voter in self._questions:
            # The question alone is not enough: n1 may have been upgraded since its last vote.
            self._older_questions[vote.voter] = self._questions[vote.voter]
        else:
            self._older_questions.pop(vote.voter, None)
        if vote.given_back_by and not self._is_requesting():
            self._last_holder, self._given_back_at = vote.given_back_by, now
            self._begin_round()  # the votes so far name the holder
        elif vote.holder and (vote.voter == self.name or not self._is_outdated(vote)):
            self._last_holder, self._given_back_at = vote.holder, -math.inf
            self._collisions = 0
        before = self.heard.get(vote.voter)
        if number not in self._sent or (before and before.vote.ballot.number > number):
            return
        if not vote.ballot.duration and number >= self._first:
            self._requested.pop(vote.voter, None)
        if vote.voter in self.view.voters:
            self.heard[vote.voter] = Heard(vote, self._sent[number].at)

    def withdraw_announcement(self) -> None:
        """Let the next ballot say so if the announced work has not begun."""
        if self.announced > self.mark:
            self.announced = 0

    def advance(self, now: float) -> None:
        """Make the transitions that are due."""
        self._now = now
        if self._is_requesting():
            # n1 holds with the vote of n2, which then leaves. The grant stands all the same.
            # Without a quorum, what n1 has granted itself while it was alone proves nothing later.
            earlier = self._granted if self.terms.quorum else 0
            self._granted = max(earlier, self._last_granted())
        if self.is_involved() and self.view.may_begin:
            self._able_since = min(self._able_since, now)
        if self.phase is Phase.HOLDING and self._has_slept():
            self._woke_at = now
        while (phase := self._next_phase()) is not None:
            self._enter(phase)

    def ballots(self, *, is_urgent: bool = False) -> list[tuple[list[str], Ballot]]:
        """Return what to send now, and to whom; set `due`."""
        now = self._now
        self._requested = {name: until for name, until in self._requested.items() if until > now}
        is_silent = self.phase is Phase.IDLE and not self._number
        content = (
            self._first, self.phase, self.work, self.stuck_until, self._role(), self.mark,
            self.terms.term, self.view.voters, self._ends_heard(),
            bool(self._ends_of_leftovers()), self._was_too_early(),
        )  # fmt: skip
        is_due = is_urgent or now >= self._next_ballot()
        ballots = []
        if is_due or (content != self._content and not is_silent):
            self._content = content
            ballots = self._new_ballots()
        self.due = min(self._next_ballot(), self._next_transition())
        return ballots

    # What is known.

    @property
    def votes(self) -> dict[str, Vote]:
        """The last vote of each voter in this round."""
        voters = self.view.voters
        return {
            name: heard.vote
            for name, heard in self.heard.items()
            if heard.vote.ballot.number >= self._first and name in voters
        }

    @property
    def answering(self) -> list[Vote]:
        """Those of them that are recent and count for the quorum."""
        return [v for v in self.votes.values() if self._is_fresh(v.voter) and self._counts(v)]

    @property
    def rivals(self) -> list[str]:
        """The members whose requests come before this one's."""
        votes = [vote for name, vote in self.votes.items() if self._is_fresh(name)]
        rivals = [name for vote in votes for name in self._rivals_in(vote)]
        if self._was_too_early():  # that vote is no grant, but no reason to give up either
            rivals = [name for name in rivals if name != self._last_holder]
        return self._own_rivals() or rivals

    @property
    def holder(self) -> str:
        """The member that holds, for all that this one knows; empty if nobody does."""
        if self.phase is Phase.HOLDING:
            return self.name
        if self._own is not None and self._own_rivals():
            return self._own.holder
        for name, vote in self.votes.items():
            if self._is_fresh(name) and (rivals := self._rivals_in(vote)):
                # A voter of 0.3.0 does not say whether the first in line holds.
                return rivals[0] if vote.role is None else vote.holder
        return ""

    @property
    def is_wanted(self) -> bool:
        """Whether this member would hold if it could."""
        is_candidate = self.name in self.view.ranking and not self.view.is_closed
        gives_way = self._is_asked() or self._has_fit_rival() or bool(self.left_to)
        return is_candidate and not gives_way

    @property
    def left_to(self) -> str:
        """The member of an older release that is about to take the resource, if any.

        A member of 0.3.0 keeps asking the voters while membership elects it, and cannot ask for a
        handover in any other way. One of 0.2.0 does not even bid: it may hold while nobody has a
        request, and goes on until a newcomer has settled.
        """
        view, elected = self.view, self.view.elected
        if elected != self.name and (heard := self.heard.get(elected)) is not None:
            asked_at = self._older_questions.get(elected, -math.inf)
            if asked_at >= self._now - self.terms.term / 2 or heard.vote.uptime is None:
                return elected
        if self.name not in view.settled:
            for name in view.ranking:
                if name in self.heard and self.heard[name].vote.uptime is None:
                    return name
        return ""

    @property
    def unleased_holder(self) -> str:
        """The member of 0.2.0 that probably runs the resource, if any."""
        name = self.left_to if self.phase is Phase.LOOKING and not self.rivals else ""
        return name if name and self.heard[name].vote.uptime is None else ""

    @property
    def confirmed_at(self) -> float:
        """When the last ballot was sent that a quorum granted; without one, another voter."""
        return self._confirmed().at

    @property
    def expiry(self) -> float:
        """When a holder must let go unless more votes arrive."""
        return self._confirmed().until if self.terms.quorum else math.inf

    # The conditions of `TRANSITIONS`.

    def is_involved(self) -> bool:
        """This member is a voter, and its plugin runs."""
        return self.name in self.view.voters and not self.view.is_closed

    def is_uninvolved(self) -> bool:
        """It is not."""
        return not self.is_involved()

    def has_overslept(self) -> bool:
        """The process did not run for a term, so the voters had no chance to answer."""
        return self._number >= self._first and self._has_slept()

    def follows_request(self) -> bool:
        """Its own voter has a request of another member, and still hears from that member."""
        return bool(self._own_rivals()) and self._now < self._overdue_at

    def follows_no_request(self) -> bool:
        """That request has expired or has been withdrawn, or only other voters can tell.

        n1 is starting, so its request is long, when it loses its link to n2. It holds with the vote
        of n3, shortens the request there, and crashes. n2 must learn from n3 when that has expired.
        """
        return not self.follows_request()

    def should_replace_holder(self) -> bool:
        """It has a better right to the resource than the member whose request it follows."""
        rivals = self._own_rivals()
        return bool(rivals) and self._may_take() and self._may_replace(self.name, rivals[0])

    def should_leave_holder(self) -> bool:
        """It no longer has."""
        return not self.should_replace_holder()

    def is_successor(self) -> bool:
        """The holder has just given the lease back, and no other candidate comes first."""
        is_given_back = self._own is not None and bool(self._own.given_back_by)
        return is_given_back and not self._own_rivals() and self._may_take() and not self._place()

    def is_next(self) -> bool:
        """The resource has been free for so long that those before this member have not bid."""
        return self._now >= self._bid_time()

    def is_free(self) -> bool:
        """This member wants the resource, enough voters have answered, and none knows a rival."""
        if not self._may_take() or self.rivals:
            return False
        grants = [vote for vote in self.answering if not self._rivals_in(vote)]
        return self._is_enough(grants) and not self._awaits_more()

    def has_failed_to_win(self) -> bool:
        """Another member was first, too few voters answer, or this one no longer wants to hold."""
        is_late = self._now > self._since + self.terms.term / 2
        return is_late or bool(self.rivals) or not self._may_take()

    def must_let_go(self) -> bool:
        """It is no candidate any more, or another member has asked for the resource."""
        return not self.is_wanted

    def has_expired(self) -> bool:
        """No quorum has granted a ballot of the last term."""
        return self._now >= self.expiry

    def is_outvoted(self) -> bool:
        """Without a majority there may be two holders after a partition, and this one gives way.

        That is the one whom most voters refuse, the one that has just woken from a stall, or else
        the one that ranks lower, as soon as the other has settled.
        """
        if self._has_majority():
            return False
        refusals = [vote for vote in self.votes.values() if self._rivals_in(vote)]
        if self._now < self._woke_at + self.terms.term:
            return bool(refusals)
        if 2 * len(refusals) > len(self.view.voters):
            return True
        # n1 runs 0.3.0. It does not say that it holds, and goes on while membership elects it.
        older = [vote.voter for vote in refusals if vote.role is None and vote.voter in vote.rivals]
        if self.view.elected in older:
            return True
        others = [vote.voter for vote in refusals if vote.holder == vote.voter]
        return any(self._outranks(name, self.name) for name in others)

    def has_stopped(self) -> bool:
        """Nothing that began under the lease is running any more."""
        return not (self._has_held and (self.work or self._now < self.stuck_until))

    # Phases.

    def _next_phase(self) -> Phase | None:
        if self.phase is Phase.LOOKING:
            self._free_since = min(self._free_since, self._now) if self.is_free() else math.inf
        for phases, condition, then in TRANSITIONS:
            if self.phase in phases and condition(self):
                return then
        return None

    def _enter(self, phase: Phase) -> None:
        if self.phase is Phase.BIDDING and (rivals := self.rivals):
            self._collisions, self._collided_with = min(self._collisions + 1, STEPS), min(rivals)
        self.phase = phase
        if phase is Phase.HOLDING:  # the votes on the bid are the first grants
            self._has_held, self._collisions = True, 0
            self._last_holder, self._given_back_at, self._woke_at = "", -math.inf, -math.inf
            return
        self.withdraw_announcement()
        if not self._is_requesting():
            self._has_held = False
        self._begin_round()

    def _begin_round(self) -> None:
        self._since, self._first, self._free_since = self._now, self._number + 1, math.inf
        self._granted = 0

    def _next_transition(self) -> float:
        """Return when time alone changes the phase, unless a ballot is due before."""
        match self.phase:
            case Phase.HOLDING:
                return self.expiry
            case Phase.LOOKING:
                return self._own_until if self._own_rivals() else self._bid_time()
            case Phase.STANDBY | Phase.ASKING:
                return min(self._own_until, self._overdue_at)
            case Phase.STOPPING if self._now < self.stuck_until:
                return self.stuck_until
            case _:
                return math.inf

    def _is_requesting(self) -> bool:
        return self.phase in (Phase.BIDDING, Phase.HOLDING, Phase.STOPPING)

    def _has_slept(self) -> bool:
        return self._now > self._sent_at + self.terms.term

    # Who goes first.

    def _may_take(self) -> bool:
        return self.view.may_begin and self.is_wanted

    def _outranks(self, name: str, other: str) -> bool:
        ranking = self.view.ranking
        if name not in ranking or other not in ranking or name not in self.view.settled:
            return False
        return ranking.index(name) < ranking.index(other)

    def _may_replace(self, name: str, holder: str) -> bool:
        """Whether a candidate may ask a holder for the resource; both of them check this."""
        view = self.view
        if name == holder:
            return False
        if holder in view.unfit and name in view.ranking and name not in view.unfit:
            return True
        return name == view.chosen or (not self.terms.is_sticky and self._outranks(name, holder))

    def _is_asked(self) -> bool:
        return any(
            heard.vote.role is Role.ASKING
            and self._is_fresh(name)
            and self._may_replace(name, self.name)
            for name, heard in self.heard.items()
        )

    def _has_fit_rival(self) -> bool:
        """Whether this member is unfit, and another candidate is not.

        It does not wait to be asked. n1 holds without a quorum and loses its link: n2 takes the
        address, and n1 would never hear of it.
        """
        view = self.view
        return self.name in view.unfit and any(
            name not in self.heard or self.heard[name].vote.role not in (Role.VOTER, Role.STRANGER)
            for name in view.ranking
            if name not in view.unfit
        )

    def _place(self) -> int:
        """Return how many members may be about to bid, and should do so before this one."""
        if self._collisions:
            # n2 and n3 have bid at the same moment, so they disagree about who comes first. Each
            # has learned the other's name from the refusal, and now the names decide.
            return 1 if self._collided_with < self.name else 0
        # A candidate that has never answered may run 0.2.0, and hold without a request.
        is_known = {self.name, self._last_holder, *self.heard}.issuperset(self.view.ranking)
        return min(len(self._better()) + (0 if is_known else 1), PLACES_MAX)

    def _better(self) -> list[str]:
        """Return the candidates before this one, without those that seem to be out."""
        votes, ranking = self.votes, self.view.ranking
        return [
            name
            for name in ranking[: ranking.index(self.name)]
            if (votes[name].role is not Role.VOTER if name in votes else name != self._last_holder)
        ]

    def _bid_time(self) -> float:
        if self._free_since == math.inf:
            return math.inf
        if self.view.is_reserved and not self._collisions:
            return self._free_since
        term = self.terms.term
        # Bids collide again and again if packets take longer than a step.
        step = Backoff(self._step(), term / 2).pause(self._collisions + 1)
        at = self._free_since + self._place() * step
        # A cluster starts, and n2 is ready a second before n1, which ranks first. If n2 took the
        # resource, it would only have to hand it over.
        if self.name not in self.view.settled and not self._last_holder and self._better():
            return max(at, self._able_since + term)
        return at

    # Counting votes.

    def _is_fresh(self, name: str) -> bool:
        return self.heard[name].asked_at >= self._now - self.terms.term / 2

    def _is_outdated(self, vote: Vote) -> bool:
        """Whether another voter names a holder that this member knows to have stopped since."""
        is_just_back = self._now < self._given_back_at + self._step()
        is_overtaken = is_just_back and vote.holder == self._last_holder
        return is_overtaken or vote.ballot.number < self._first

    def _was_too_early(self) -> bool:
        """Whether a voter has refused this bid for a holder that has given the lease back.

        n1 gives the lease back, n2 bids at once, and its ballot reaches n3 before n1's does. If n1
        has crashed lately, its grant is not enough, so n2 asks n3 again at once.
        """
        if self.phase is not Phase.BIDDING or self._since >= self._given_back_at + self._step():
            return False
        return any(self._last_holder in vote.rivals for vote in self.votes.values())

    def _counts(self, vote: Vote) -> bool:
        is_configured = vote.role is not None and vote.role is not Role.STRANGER
        return is_configured or vote.voter not in self.view.unwell or not self.terms.quorum

    def _rivals_in(self, vote: Vote) -> Sequence[str]:
        if self.terms.quorum:
            return vote.rivals
        # Two holders rather than none: a failed member's request is not waited for.
        return [name for name in vote.rivals if name not in self.view.failed]

    def _own_rivals(self) -> list[str]:
        if self._own is None or self._now >= self._own_until:
            return []
        return list(self._rivals_in(self._own))

    def _has_majority(self) -> bool:
        return 2 * self.terms.quorum > len(self.view.voters)

    def _is_enough(self, votes: list[Vote]) -> bool:
        """Whether one of these voters would know the request of any other holder."""
        quorum = self.terms.quorum
        if len(votes) < max(1, quorum):
            return False
        if sum(map(self._is_reliable, votes)) >= quorum:
            return True
        # If all have answered, a holder is among them, and knows its own request. Suppose instead
        # that n1 has left, and n2 and n3 answer. n1 stopped the resource before it left. To hold
        # again it would have needed n2 or n3, which remember everything since then.
        remembered = min(map(_memory_of, votes))
        absent = sum(self._now - at < remembered for at in self.view.departures)
        return len(votes) >= self.terms.members - absent

    def _is_reliable(self, vote: Vote) -> bool:
        """Whether every request that the voter may have forgotten in a crash has expired."""
        longest = self.terms.memory + (0.0 if vote.knows_holder else self.terms.start_max)
        return _memory_of(vote) >= longest

    def _awaits_more(self) -> bool:
        """Whether a voter that has not answered may be the only one to know of a holder."""
        if self._has_majority():
            return False
        view, term = self.view, self.terms.term
        granting = {name for name, vote in self.votes.items() if not self._rivals_in(vote)}
        silent = {name for name in view.voters if name not in view.failed} - granting
        if self._now < self._given_back_at + term:
            silent.discard(self._last_holder)
        # n1 holds, and only its link to n2 is broken. n2 leaves it to membership, which asks other
        # members too, to say whether n1 is gone.
        unwilling = {name for name, it in self.heard.items() if it.vote.role is Role.VOTER}
        likely = set(view.ranking[: view.ranking.index(self.name)]) - unwilling
        # But n1 may have let go unheard. If it is no candidate now, or ranks below n2 and so waits
        # for it, nobody would ever hold.
        if self._last_holder in view.ranking and not self._outranks(self.name, self._last_holder):
            likely.add(self._last_holder)
        is_patient = self._now < self._since + term / RENEWALS
        return bool(silent if is_patient else silent & likely)

    def _confirmed(self) -> Sent:
        return self._sent.get(self._granted) or Sent(-math.inf, -math.inf)

    def _last_granted(self) -> int:
        """Return the number of the last ballot that the votes show as granted; 0 if none."""
        granted = {
            name: vote.ballot.number
            for name, vote in self.votes.items()
            if self._counts(vote) and not self._rivals_in(vote) and vote.ballot.number in self._sent
        }
        if not self.terms.quorum and len(self.view.voters) > 1:
            granted.pop(self.name, None)
        if len(granted) < (needed := max(1, self.terms.quorum)):
            return 0
        return sorted(granted.values())[-needed]

    # Ballots.

    def _role(self) -> Role:
        if self.phase is Phase.ASKING and self._is_enough(self.answering):
            return Role.ASKING
        is_candidate = self.name in self.view.ranking and not self.view.is_closed
        return Role.CANDIDATE if is_candidate else Role.VOTER

    def _standing(self) -> Standing:
        role, terms = self._role(), self.terms
        if role is Role.ASKING:
            lasts = terms.term / 2
        elif self.phase is Phase.IDLE or self._is_requesting():
            lasts = terms.term
        else:
            lasts = 3 * max(terms.survey, terms.term)
        return Standing(role, terms.digest, lasts, self.knows_resource and not self.view.is_closed)

    def _duration(self) -> float:
        """Return for how long the voters are to keep the request."""
        if not self._is_requesting():
            return 0.0
        terms = self.terms
        stopping = terms.allowance
        if self.phase is Phase.BIDDING or self.work is Work.STARTING:
            stopping += terms.start_max
        stuck = max(0.0, self.stuck_until - self._now)
        return max(MARGIN * terms.term + (stopping if terms.quorum else 0.0), stuck)

    def _new_ballots(self) -> list[tuple[list[str], Ballot]]:
        now, term, duration = self._now, self.terms.term, self._duration()
        self._number, self._sent_at = self._number + 1, now
        # If the term has become shorter, this ballot shortens the requests of those before it.
        self._sent = {
            number: Sent(at, min(until, now + term))
            for number, (at, until) in self._sent.items()
            if until > now
        } | {self._number: Sent(now, now + term)}
        self.heard = {name: it for name, it in self.heard.items() if name in self.view.voters}
        self._older_questions = {
            name: at for name, at in self._older_questions.items() if name in self.heard
        }
        ballot = Ballot(
            self._key, self._session, self._number, duration, self.mark,
            self.mark_max if duration else ANY_MARK, self.phase is Phase.HOLDING, self.mark_since,
            ended=(*self._missed_ends(), *self._ends_of_leftovers())[:RIVALS_MAX],
            waits_for=self._awaited().encode("utf-8", "surrogateescape"), announced=self.announced,
        )  # fmt: skip
        others = [name for name in self._receivers() if name != self.name]
        if duration:
            for name in others:
                self._requested[name] = max(now + duration, self._requested.get(name, now))
        own = [self.name], replace(ballot, standing=self._standing())
        if not self._requested:
            # Only a holder spreads its watermark: that of a standby may come from a wrong clock.
            ballot = replace(ballot, mark=0, mark_since=0)
        return [own, (others, ballot)] if others else [own]

    def _awaited(self) -> str:
        """Return the rival whose request only other voters can show to be over, if any."""
        return next(iter(self._own_rivals()), "") if self.phase is Phase.LOOKING else ""

    def _ends_heard(self) -> int:
        """Return how many ends of that rival's requests they have reported."""
        if not self._awaited():
            return 0
        return sum(len(vote.ended) for name, vote in self.votes.items() if name != self.name)

    def _missed_ends(self) -> tuple[Ended, ...]:
        """Return the last ballots of rivals that some voters name, if others know them to be over.

        n2 gives the lease back, but cannot reach n3. n1 holds with the vote of n2, and then n2
        dies. n3 would refuse n1 for the request of n2, until the lease of n1 has expired too.
        """
        votes = self.votes
        named = {name for vote in votes.values() for name in vote.rivals}
        if self._own is None or not named:
            return ()
        missed = {
            each: None
            for vote in (votes | {self.name: self._own}).values()
            for each in vote.ended
            if each[0].decode("utf-8", "surrogateescape") in named.difference(vote.rivals)
        }
        return tuple(missed)[-RIVALS_MAX:]

    def _ends_of_leftovers(self) -> tuple[Ended, ...]:
        """Return the ballots that would end the requests of this member's earlier sessions.

        The daemon of n1 crashes during `gained`, so the voters keep its request for `timeout`. The
        next daemon holds at once, and later gives the lease back. n2 must not wait for the first.
        """
        if not self.knows_resource:
            return ()
        last = dict(sorted(each for it in self.heard.values() for each in it.vote.leftovers))
        name = self.name.encode("utf-8", "surrogateescape")
        return tuple((name, session, min(number + 1, ANY_MARK)) for session, number in last.items())

    def _receivers(self) -> list[str]:
        """Return the voters to ask; and those that have yet to confirm the end of a request."""
        voters = self.view.voters
        if self.phase is Phase.STANDBY:
            is_due = self._now >= self._surveyed_at + self.terms.survey
            asks_all = is_due or voters != self._asked
        else:
            asks_all = self.phase is not Phase.IDLE
        receivers = list(voters) if asks_all else []
        if asks_all:
            self._surveyed_at, self._asked = self._now, voters
        if not self._is_requesting():
            receivers += [name for name in self._requested if name not in receivers]
        return receivers

    def _step(self) -> float:
        return min(self.terms.term / STEPS, STEP_MAX)

    def _next_ballot(self) -> float:
        term, step = self.terms.term, self._step()
        if self.phase is Phase.HOLDING and self._is_calm():
            return self._sent_at + term / RENEWALS
        if self.phase is Phase.STANDBY and not self._requested:
            return self._surveyed_at + self.terms.survey
        if self.phase is Phase.IDLE and not self._requested:
            return math.inf
        if self.phase is Phase.HOLDING:
            return self._sent_at + term / STEPS
        is_slow = self._sent_at > self._since + term
        return self._sent_at + (SLOW_STEPS * step if is_slow else step)

    def _is_calm(self) -> bool:
        """Whether a holder's last ballot is granted, and nobody is about to ask for a handover."""
        return self.confirmed_at >= self._sent_at and not any(
            vote.role is Role.CANDIDATE and self._may_replace(name, self.name)
            for name, vote in self.votes.items()
        )


def _memory_of(vote: Vote) -> float:
    """Return how many seconds a voter's memory reaches back."""
    if vote.uptime is None:  # it has nothing to forget, and counts while it answers
        return math.inf
    return vote.uptime if vote.role is None else vote.memory


_WAITING = (Phase.STANDBY, Phase.ASKING)

TRANSITIONS: tuple[tuple[tuple[Phase, ...], Callable[[LeaseState], bool], Phase], ...] = (
    # In these phases, if this is true, then. The first row that applies is taken, until none does.
    ((Phase.IDLE,), LeaseState.is_involved, Phase.LOOKING),
    ((Phase.LOOKING, *_WAITING), LeaseState.is_uninvolved, Phase.IDLE),
    ((Phase.LOOKING,), LeaseState.has_overslept, Phase.LOOKING),
    ((Phase.LOOKING,), LeaseState.follows_request, Phase.STANDBY),
    ((Phase.LOOKING,), LeaseState.is_next, Phase.BIDDING),
    (_WAITING, LeaseState.is_successor, Phase.BIDDING),
    (_WAITING, LeaseState.follows_no_request, Phase.LOOKING),
    ((Phase.STANDBY,), LeaseState.should_replace_holder, Phase.ASKING),
    ((Phase.ASKING,), LeaseState.should_leave_holder, Phase.STANDBY),
    ((Phase.BIDDING,), LeaseState.has_failed_to_win, Phase.STOPPING),
    ((Phase.BIDDING,), LeaseState.is_free, Phase.HOLDING),
    ((Phase.HOLDING,), LeaseState.must_let_go, Phase.STOPPING),
    ((Phase.HOLDING,), LeaseState.has_expired, Phase.STOPPING),
    ((Phase.HOLDING,), LeaseState.is_outvoted, Phase.STOPPING),
    ((Phase.STOPPING,), LeaseState.has_stopped, Phase.LOOKING),
    ((Phase.STOPPING,), LeaseState.is_free, Phase.BIDDING),
)
