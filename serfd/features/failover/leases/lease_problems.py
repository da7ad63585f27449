"""What `serfctl status` says about a resource: no holder, too few or many voters, settings."""

import math
import shlex
from collections.abc import Collection, Mapping
from hashlib import sha256
from typing import Literal, TypeAlias

from msgspec.structs import replace

from serfd.base.problem_ids import due_to_any, resource_subject
from serfd.base.problems import NodeProblem, ProblemSet
from serfd.base.text import cut
from serfd.events import health_in
from serfd.features.failover.leases.circumstances import Circumstances
from serfd.features.failover.protocol.session import LeaseSession
from serfd.features.failover.protocol.state import LeaseState
from serfd.features.failover.protocol.terms import Phase
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.protocol.wire.ballots import Role

SHARED_SETTINGS = (
    "tags",
    "quorum",
    "prefer",
    "sticky",
    "settle",
    "lease",
    "allowance",
    "timeout",
    "witnesses",
    "rank",
    "follows",
    "wait_for_restart",
)
"""The settings in a digest, in its order; a later release may append further ones."""
GRACE = 2.0
"""Seconds that a failover may take beyond `lease` and `allowance`."""
RESTART_MAX = 60.0
"""Seconds without a holder after which the wait for a restart is an outage, though it goes on."""
PLUGINS_START = 30.0
"""Seconds after a daemon's start from which a resource that it does not know is missing there."""

_NAMES_SIZE_MAX = 80
"""Characters of a list of members in a problem's cause."""
_DIGEST_SIZE = 2
"""Bytes for each setting."""

_Trouble: TypeAlias = Literal[
    "no holder", "differing settings", "silent witness", "no spare voter", "too many voters"
]


def subject_of(agent: PluginAgent, name: str) -> str:
    """Return the `subject` of the problems about one of a plugin's resources: `owner db`."""
    return resource_subject(agent.plugin, name)


def settings_digest(settings: Mapping[str, object]) -> bytes:
    """Return a few bytes from which another member can tell which settings differ from its own."""
    hashes = (sha256(ascii(settings[name]).encode()).digest() for name in SHARED_SETTINGS)
    return b"".join(digest[:_DIGEST_SIZE] for digest in hashes)


class LeaseProblems:
    """Keeps the problems of one resource up to date, and logs each when it appears."""

    def __init__(
        self, agent: PluginAgent, name: str, session: LeaseSession, facts: Circumstances
    ) -> None:
        self._agent = agent
        self._subject = subject_of(agent, name)
        self._state = session.state
        self._known = session.state.known
        self._overrides = session.overrides
        self._facts = facts
        self._problems = ProblemSet(agent.report_problem)
        self._witnesses = sorted(session.witnesses)
        self._serf_witnesses: set[str] = set()
        # Each is infinite while nothing is lacking.
        self._unheld_since = self._unwitnessed_since = self._no_spare_voter_since = math.inf
        self._quorum_alive_since = -math.inf
        """When enough voters for a quorum came back to life; infinite while too few are alive."""
        self._last_candidates: Collection[str] = ()
        """The candidates at the last moment when there were any."""
        self.outage = ""
        """Why the resource has no holder, once that is a problem."""

    def update(self, now: float) -> float:
        """Look at the state; return when to do so again even if nothing happens."""
        self._set("differing settings", self._differing_settings())
        self._set("too many voters", self._too_many_voters())
        due = min(self._update_outage(now), self._update_witness(now))
        return min(due, self._update_spare(now))

    def set_witness_can_vote(self, name: str, *, can_vote: bool) -> None:
        """Record that a witness has answered, and whether it knows ballots, as Serf does not."""
        if can_vote:
            self._serf_witnesses.discard(name)
        else:
            self._serf_witnesses.add(name)

    def _update_outage(self, now: float) -> float:
        """Report a lack of a holder that outlasts a failover; return when to look again."""
        unheard_until = self._unheard_until(now)
        self._last_candidates = self._known.view.order or self._last_candidates
        # A follower has no candidate while its leader has no holder, which the leader reports.
        is_waiting = bool(self._facts.leader) and not self._known.view.order
        # A job is handed over only between its runs, so the wait for a run's end is no outage.
        is_unheld = _lacks_holder(self._state) and not (
            self._facts.is_job and _is_handing_over(self._state)
        )
        if is_waiting or not (is_unheld or self._is_held_by_stranger()):
            self._unheld_since = math.inf
        else:
            self._unheld_since = min(self._unheld_since, now)
        # A normal failover takes until the last holder's request has expired.
        due = max(self._unheld_since + self._known.terms.memory + GRACE, unheard_until)
        if now < due:
            self.outage = ""
            self._set("no holder", None)
            return due
        # From now on this is a warning, but not always an outage.
        is_restarting = bool(self._state.rivals) and self._known.terms.awaits_restart
        outage_at = self._unheld_since + RESTART_MAX if is_restarting else due
        is_outage = now >= outage_at and not self._known.view.is_taken_out
        self._set("no holder", self._why_unheld(is_outage=is_outage))
        return outage_at if now < outage_at else math.inf

    def _unheard_until(self, now: float) -> float:
        """Return until when no missing holder is reported, because a quorum has just come back.

        A node that returns from a partition gets half a term to ask the voters, one of which may
        hold. While too few voters are alive, there is no such delay.
        """
        view = self._known.view
        terms = self._known.terms
        if sum(name not in view.failed for name in view.voters) < terms.quorum:
            self._quorum_alive_since = math.inf
            return -math.inf
        self._quorum_alive_since = min(self._quorum_alive_since, now)
        return self._quorum_alive_since + terms.term / 2

    def _update_witness(self, now: float) -> float:
        """Warn of a silent witness: without it, a pair works only until one of the two fails."""
        # In these phases a member asks all voters often enough for silence to mean something.
        known = self._known
        is_asking = self._state.phase in (Phase.LOOKING, Phase.HOLDING) and known.view.has_joined
        answering = {vote.voter for vote in known.answering} if self._witnesses else ()
        silent = [name for name in self._witnesses if name not in answering]
        if not (is_asking and silent):
            self._unwitnessed_since = math.inf
            self._set("silent witness", None)
            return math.inf
        self._unwitnessed_since = min(self._unwitnessed_since, now)
        due = self._unwitnessed_since + known.terms.term + GRACE
        if now < due:
            return due
        if silent[0] not in known.view.voters:
            why = "is no member"
            remedy = "start it, or correct `witnesses`"
        elif silent[0] in self._serf_witnesses:
            why = "runs Serf, which cannot vote"
            remedy = "run serfd on it"
        else:
            why = "does not answer"
            remedy = "start it, or check that UDP reaches it"
        cause = f"{self._subject}: the witness {silent[0]} {why}"
        due_to = due_to_any(
            member.name for member in self._agent.missing_members() if member.name == silent[0]
        )
        self._set("silent witness", NodeProblem("quorum", cause, remedy, due_to=due_to))
        return math.inf

    def _update_spare(self, now: float) -> float:
        """As the holder, warn if no voter is to spare, unless a silent witness is reported."""
        known = self._known
        terms = known.terms
        # If the quorum is all voters, none was ever to spare. A follower has its leader's voters,
        # so the leader warns for it.
        is_judged = self._state.phase is Phase.HOLDING and 1 < terms.quorum < terms.members
        answering = known.answering if is_judged and not self._facts.leader else None
        if answering is None or len(answering) != terms.quorum:
            self._no_spare_voter_since = math.inf
            self._set("no spare voter", None)
            return math.inf
        self._no_spare_voter_since = min(self._no_spare_voter_since, now)
        due = self._no_spare_voter_since + terms.term + GRACE
        if now < due:
            return due
        names = ", ".join(sorted(vote.voter for vote in answering))
        cause = (
            f"{self._subject} will stop if one more voter fails: its quorum is "
            f"{terms.quorum}, and only {names} answer"
        )
        missing = [member.name for member in self._agent.missing_members()]
        if len(known.view.voters) >= terms.members:  # else one may have left for a reboot
            missing = [name for name in missing if name in known.view.voters]
        remedy = "bring another voter back, and until then stop or restart none of these"
        problem = NodeProblem("quorum", cause, remedy, due_to=due_to_any(missing))
        self._set("no spare voter", problem if self._unwitnessed_since == math.inf else None)
        return math.inf

    def _too_many_voters(self) -> NodeProblem | None:
        """Return a problem if the quorum is no majority of the voters, the unhealthy included."""
        known = self._known
        view = known.view
        quorum = known.terms.quorum
        if self._facts.leader or not view.population or not self._state.is_involved():
            return None
        unwell = [
            known.heard[name].vote
            for name in view.voters
            if name in view.unwell and name not in view.failed and name in known.heard
        ]
        # An unwell member adds to the population if its vote shows that it has the resource.
        size = view.population + len(known.counted(unwell))
        if size < 2 * quorum:
            return None
        cause = (
            f"{self._subject}: quorum: {quorum} is no majority of {size} voters, "
            "so a partition can have two holders"
        )
        remedy = "raise `quorum`, or let a member leave: one in maintenance still votes"
        return NodeProblem("quorum", cause, remedy)

    def _is_held_by_stranger(self) -> bool:
        """Whether a witness has granted the lease to another pair's resource of the same name."""
        holder = self._state.holder if self._witnesses else ""
        return bool(holder) and holder not in self._known.view.voters

    def _set(self, key: _Trouble, problem: NodeProblem | None) -> None:
        if problem is not None and key not in self._problems.current:
            self._agent.logger.warning("%s", problem.cause)
        self._problems.set(key, problem and replace(problem, subject=self._subject))

    def _why_unheld(self, *, is_outage: bool) -> NodeProblem:
        """Return the problem of a resource without a holder.

        It follows from failed members only if their failure alone explains it. Otherwise a member
        that failed yesterday would hide what a shutdown or a firewall has done today.
        """
        known = self._known
        view = known.view
        quorum = known.terms.quorum
        me = known.name
        rivals = self._state.rivals
        answering = sorted(vote.voter for vote in known.answering)
        # Nobody is alerted to the absence of a member that is in maintenance.
        down = {
            member.name
            for member in self._agent.missing_members()
            if health_in(member.tags) != "maint"
        }
        kind = "owner"
        at_fault = set()
        if self._is_held_by_stranger():
            why = f"a voter has granted it to {self._state.holder}, which is no candidate"
            remedy = "resources that have a witness in common need different names"
        elif not view.has_joined and quorum < 2:
            why = f"{me} has not met its cluster since it started"
            remedy = "start another member, or let the setting `alone_after` end the wait"
        elif view.is_cut_off and me in view.order:
            why = f"{me} has lost several voters at once, and one of them may be running it"
            remedy = "check its network; if they are dead, run serfctl force-leave for each"
        elif self._state.phase is Phase.LOOKING and len(answering) < quorum:
            kind = "quorum"
            who = f"only {', '.join(answering)}" if answering else "none"
            verb = "answer" if len(answering) > 1 else "answers"
            why = f"its quorum is {quorum}, and of its voters {who} {verb}"
            remedy = "start the other voters, or check that UDP reaches them: run serfctl doctor"
            failed = down.intersection(view.voters)
            # Even if all other voters answered, they would be no quorum.
            if max(len(view.voters), known.terms.members) - len(failed) < quorum:
                at_fault = failed
        elif self._facts.leader and not rivals:
            why = f"it follows {self._facts.leader}, and {view.order[0]} has not started it"
            remedy = f"check that {view.order[0]} has its table, and see serfctl status there"
        elif not view.order and not self._overrides.is_drained:
            why = "no living member has its tags"
            remedy = "check the members' tags, health and maintenance: serfctl members shows them"
            if down.issuperset(self._last_candidates):
                at_fault = set(self._last_candidates)
            if unwell := [name for name in view.voters if name in view.unwell]:
                remedy = (
                    f"only the tag `health` excludes {', '.join(unwell)}: fix the failing checks "
                    "there, or end the maintenance"
                )
        elif not rivals and (
            unwilling := _unwilling(self._state, is_drained=self._overrides.is_drained)
        ):
            why = f"no candidate takes it; drained or stopping: {', '.join(unwilling)}"
            remedy = "end the maintenance of one of them: serfctl maint -disable"
        elif rivals and known.terms.awaits_restart:
            why = f"{rivals[0]} may be restarting, or still be starting or stopping it"
            remedy = (
                f"start serfd on {rivals[0]}, or wait until `wait_for_restart` or `timeout` "
                "has passed; if the host is gone for good, serfctl force-leave "
                f"{shlex.quote(rivals[0])}"
            )
            at_fault = down.intersection(rivals[:1])
        elif rivals:
            why = f"{rivals[0]} may still be starting or stopping it"
            remedy = f"look at the log of {rivals[0]}; the wait ends after `timeout`"
            at_fault = down.intersection(rivals[:1])
        else:
            why = "a voter that does not answer may hold it, or no candidate takes it"
            remedy = f"check that {', '.join(view.voters)} are running and have the same table"
        if serf_agents := self._serf_agents_in_place_of_voters():
            why += f"; Serf neither votes nor holds, and runs on {serf_agents}"
            remedy = f"run serfd there, or {remedy}"
        self.outage = why
        cause = f"{self._subject} has no holder: {why}"
        due_to = due_to_any(at_fault) if is_outage else ""
        return NodeProblem(kind, cause, remedy, is_outage=is_outage, due_to=due_to)

    def _serf_agents_in_place_of_voters(self) -> str:
        """Name the members that run Serf, if too few voters remain without them."""
        view = self._known.view
        living = sum(name not in view.failed for name in view.voters)
        is_lacking = living < max(1, self._known.terms.quorum)
        if not is_lacking or len(view.voters) >= max(1, self._known.terms.members):
            return ""
        return cut(", ".join(self._agent.resources.serf_agents()), _NAMES_SIZE_MAX)

    def _differing_settings(self) -> NodeProblem | None:
        """Return a problem for the first voter that has other settings, or lacks the resource."""
        known = self._known
        own = known.terms.digest
        for name in known.view.voters if self._state.is_involved() else ():
            if (heard := known.heard.get(name)) is None:
                continue
            # Only the holder reports a STRANGER: a standby asks so rarely that it would still warn
            # long after the table was added.
            is_sure = (
                self._state.phase is Phase.HOLDING and (heard.vote.uptime or 0.0) > PLUGINS_START
            )
            remedy = "give all candidates the same table, and reload them"
            if differing := _differences(own, heard.vote.settings):
                why = f"has other settings: {differing}"
            elif heard.vote.role is Role.STRANGER and is_sure and name in known.view.order:
                # Its vote does not tell a plugin that fails to start from one that is missing.
                failed_start = f"see whether serfctl status on {name} shows a failed start"
                # Without a table, the resource comes from a plugin's code.
                if self._facts.has_table:
                    why = "has its tags, but lacks its table or has other `tags` in it"
                    remedy = f"{failed_start}; if not, {remedy}"
                else:
                    why = "cannot take over, because the plugin does not run there"
                    remedy = f"{failed_start}; if not, install the plugin, or set `holder_tags`"
            else:
                continue
            cause = f"{self._subject}: {name} {why}"
            return NodeProblem("settings", cause, remedy, nodes=(known.name, name))
        return None


def _lacks_holder(state: LeaseState) -> bool:
    """Whether, as far as this node can tell, no member holds the resource."""
    if state.known.view.is_closed or state.holder:
        return False
    # This node is no voter, and leaves the report to the voters, unless there is no candidate.
    if state.phase is Phase.IDLE:
        return state.known.view.has_joined and not state.known.view.order
    return True


def _is_handing_over(state: LeaseState) -> bool:
    """Whether the last holder still keeps its request, and is in touch with the voters.

    n2 runs a backup when n1, which ranks first, returns. n2 no longer counts as the holder, but
    renews its request until the backup ends. If n2 falls silent, that request expires.
    """
    if state.phase is Phase.STOPPING:
        return len(state.known.answering) >= state.known.terms.quorum
    return bool(state.rivals)


def _unwilling(state: LeaseState, *, is_drained: bool) -> list[str]:
    """Return the candidates, if all of them say that they only vote."""
    votes = state.known.votes
    names = state.known.view.order
    if any(name not in votes or votes[name].role is not Role.VOTER for name in names):
        return []
    return sorted({*names, state.known.name} if is_drained else names)


def _differences(own: bytes, other: bytes) -> str:
    """Return the names of the settings in which two digests differ, joined by commas."""
    if own == other:
        return ""
    starts = range(0, min(len(own), len(other)), _DIGEST_SIZE)
    return ", ".join(
        name
        for name, at in zip(SHARED_SETTINGS, starts, strict=False)
        if own[at : at + _DIGEST_SIZE] != other[at : at + _DIGEST_SIZE]
    )
