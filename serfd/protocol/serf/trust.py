"""The one rule for when this node's list of members can be trusted (docs/concepts/joining.md).

The first of these cases that applies gives the `Trust`:

    the node leaves or has left                                LEFT
    it is alone, and misses no member                          TRUSTED; JOINING if it must yet join
    its first join is not over                                 JOINING
    it is alone, and misses members                            ISOLATED
    it has declared members failed while nobody answered       ISOLATED; RECOVERING once one answers
    it awaits services that it lacked while not trusted        FETCHING
    otherwise                                                  TRUSTED

Most of these cases follow from the gossip layer's `Standing`.
"""

from dataclasses import KW_ONLY, dataclass

from serfd.events import Trust
from serfd.protocol.context import Context
from serfd.protocol.gossip.memberlist import Memberlist
from serfd.protocol.gossip.standing import Standing
from serfd.protocol.serf.leaving import Leaving, Stage
from serfd.protocol.serf.name_conflict import NameConflicts
from serfd.protocol.serf.search import Search

LOG_INTERVAL = 600.0
"""Seconds until the log repeats that a node is isolated."""


@dataclass(eq=False, repr=False)
class TrustRule:
    """Decides about trust and isolation, and logs their changes."""

    context: Context
    memberlist: Memberlist
    search: Search
    leaving: Leaving
    name_conflicts: NameConflicts
    _: KW_ONLY
    is_meant_to_join: bool

    def __post_init__(self) -> None:
        self._table = self.memberlist.table
        self._contact = self.memberlist.contact
        if self.is_meant_to_join:
            self._contact.expect_state()
        self._conflicts = self.memberlist.conflicts
        self._disputes = self.memberlist.disputes
        self._isolated_since: float | None = None
        self._awaited_services: set[str] = set()
        """Members whose services must arrive before the list is trusted."""
        self.is_catching_up = False
        """Whether this process was suspended, and has not learned yet all that it has missed."""
        self._services_changed_while_away: set[str] = set()
        self._most_present = self._table.present
        """The most members that were present since the list was last trusted."""
        self._reported_trust = self.trust
        """The trust at the last `take_change`."""
        self._was_trusted = bool(self._reported_trust)

    @property
    def trust(self) -> Trust:
        """The trust at this moment, which `take_change` may not have reported yet."""
        contact = self._contact
        standing = contact.standing
        if self.leaving.stage is not Stage.ALIVE:
            return Trust.LEFT
        # The first test only saves a call in the usual case.
        is_alone = self._table.present <= 1 and not self._table.anyone_else
        # No member is failed or lost, so a list of only this node is right, unless it still has a
        # cluster to join.
        if is_alone and not self.search.sought:
            is_waiting = self.is_meant_to_join and not standing.has_met
            return Trust.JOINING if is_waiting else Trust.TRUSTED
        # An unsettled join only prolongs JOINING. A later dispute or vote does not bring it back.
        was_joining = self._reported_trust is Trust.JOINING
        if standing is Standing.JOINING or (was_joining and self._is_meeting()):
            return Trust.JOINING
        if is_alone:
            return Trust.ISOLATED
        # Others are listed as alive, but those with a doubtful verdict may be alive too. Once
        # somebody answers, the list is being corrected.
        if contact.doubtful or standing is Standing.CUT_OFF:
            return Trust.ISOLATED if contact.is_lost else Trust.RECOVERING
        return Trust.FETCHING if self._awaited_services else Trust.TRUSTED

    def services_lacking(self, name: str, *, has_previous: bool) -> None:
        """A member's services are being fetched. That delays trust, but does not end it."""
        # A trusted node awaits nothing. While FETCHING, it does not await a member whose previous
        # services it has either, or members that keep changing them could delay trust for ever.
        may_be_stale = has_previous and self._reported_trust is Trust.FETCHING
        if not (self._reported_trust or may_be_stale):
            self._awaited_services.add(name)
        if self._contact.standing is Standing.BEHIND:
            self._services_changed_while_away.add(name)

    def services_settled(self, name: str) -> None:
        """A member's services have arrived, or there is no point in waiting for them."""
        self._awaited_services.discard(name)
        self._services_changed_while_away.discard(name)

    def catalog_full(self) -> None:
        """No further member's services fit, so there is no point in waiting for any."""
        self._awaited_services.clear()
        self._services_changed_while_away.clear()

    def bootstrap(self) -> None:
        """This node is the first of a new cluster, unless it knows of other members."""
        self.is_meant_to_join = False

    def take_change(self) -> bool:
        """Return whether the trust or `is_catching_up` has changed since the last call."""
        before = self._reported_trust
        trust = self.trust
        present = self._table.present
        self._most_present = present if trust is Trust.TRUSTED else max(self._most_present, present)
        was_catching_up = self.is_catching_up
        is_behind = self._contact.standing is Standing.BEHIND
        # Catching up begins with the standing BEHIND, as after a suspension. It ends if this node
        # is alone, or when a state that it asked for has arrived, the changed services are fetched,
        # and no dispute is open about a member that is listed as alive here.
        if is_behind or was_catching_up:
            is_open = (
                is_behind
                or bool(self._services_changed_while_away)
                or self._disputes.open_about_present > 0
            )
            self.is_catching_up = is_open and self._table.anyone_else
        if trust is before:
            return self.is_catching_up is not was_catching_up
        self._reported_trust = trust
        if trust is Trust.ISOLATED and self._table.anyone_else:
            self.context.log.warning("Nobody answers: the list of members is no longer trusted")
        elif trust and self._was_trusted:
            self.context.log.info("The list of members is trusted again")
        self._was_trusted |= bool(trust)
        return True

    @property
    def is_isolated(self) -> bool:
        """Whether members are being looked for and no other member is alive.

        A node looks for members that failed, and for those it knew before a restart. A node that
        was always alone is not isolated, nor is one that all other members have left, nor one that
        leaves.
        """
        is_alone = not self._table.anyone_else
        return is_alone and self.search.sought > 0 and self.leaving.stage is Stage.ALIVE

    @property
    def is_survivor(self) -> bool:
        """Whether this node is isolated by the loss of one member, not of several at once."""
        # Such a node may still do some things, such as run jobs (see `may_act`). The trust is also
        # ISOLATED while silent members are still listed as alive, which `is_isolated` rules out.
        # Two members are this node and a single other one.
        return self.trust is Trust.ISOLATED and self.is_isolated and self._most_present <= 2

    def log_change(self) -> None:
        """The membership changed, or time passed: log whether this node is isolated."""
        if self.leaving.stage is not Stage.ALIVE or (
            self._isolated_since is None and self._table.present > 1
        ):
            return
        if self.is_isolated:
            if self._isolated_since is None:
                self._isolated_since = self.context.now
            if not self.context.timers.is_set(self.log_change):
                self.context.log.warning(
                    "Isolated: no other member is alive; looking for %d",
                    self.search.sought,
                )
                self.context.call_later(LOG_INTERVAL, self.log_change)
            return
        if self._isolated_since is not None:
            self.context.log.info(
                "No longer isolated, after %.0f s", self.context.now - self._isolated_since
            )
            self._isolated_since = None
            self.context.timers.cancel_call(self.log_change)

    def _is_meeting(self) -> bool:
        """Whether a join is unsettled: more answers may come, or a name or member is disputed."""
        # This node is a clone of n1, and finds n1 at another address. It must not act as n1 while
        # it pings that namesake, or while the members vote on which of the two keeps the name.
        is_name_in_doubt = self._conflicts.is_pinging_namesake or self.name_conflicts.is_voting
        # This node has joined n0 and n1. n1 has just woken up and lists n2 as alive; n0 does not.
        is_list_in_doubt = self._disputes.open_about_present > 0
        return self._contact.standing is Standing.MEETING or is_name_in_doubt or is_list_in_doubt
