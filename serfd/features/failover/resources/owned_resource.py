"""`OwnedResource`: says when this node should run a resource, which may be part of a group.

A plugin such as `owner` or `vip` creates one for each configured resource, and lets its `Holder`s
start and stop it as `is_wanted` says.

Each part of a group has a lease of its own, so a member that knows nothing of the group is still
excluded from each part. A follower has the leader's voters, and its only candidate is the member on
which what it follows has started.

Say an address follows a database, and n1 hands both to n2. n1 removes the address, and then stops
the database. n2 starts the database, and only then becomes the candidate for the address. As two
unrelated resources, they could end up on different members.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from serfd.agent.arguments import checked, checks_arguments
from serfd.base.problems import NodeProblem, ProblemSlot
from serfd.config.commands import Command
from serfd.config.durations import AUTO_SECONDS, Seconds
from serfd.features.failover.holding.holder import LOOK_INTERVAL, RETRY_MAX, Holder
from serfd.features.failover.protocol.terms import STEPS, VoterView
from serfd.features.failover.resources.fitness import GIVE_UP_AFTER, Fitness
from serfd.features.failover.resources.groups import Groups, NoLeaderError
from serfd.features.failover.resources.restarts import RestartWait
from serfd.features.failover.resources.scores import Scores
from serfd.features.failover.resources.settings import ResourceSettings, common_resource_settings
from serfd.features.failover.resources.splits import Splits
from serfd.features.failover.resources.supervision import Supervision, Unit
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.timer import Timer
from serfd.system.waiters import Waiters

LEADER_GRACE = 1.0
"""Seconds for which the resource named in `follows` may be missing, as during a start or reload,
before that is reported as a problem."""


@checks_arguments
class OwnedResource:
    """Says when this node should run one resource, from its lease, its checks and its group."""

    _is_address = False
    """True in the plugin `vip`. An address is cheap to move, and no member takes one for which a
    neighbour answers."""

    @checked
    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        settings: ResourceSettings,
        changed: Callable[[], object],
        *,
        start_max: float,
        needs_allowance: bool = True,
        stop_time: float = 0.0,
        linger: float = 0.0,
    ) -> None:
        """Create the resource in the plugin's `__init__` or later, and then call `holder`.

        Args:
            agent: the plugin's agent.
            name: the resource's name.
            settings: its table.
            changed: is called when `is_wanted` has changed, and once at the start.
            start_max: the seconds that starting the resource may take.
            needs_allowance: whether its stop may take the time that `allowance` says.
            stop_time: the seconds that its stop may take besides.
            linger: the further seconds that its stop may take, but only until `granted_until`.
                Unlike the other times, they do not delay the next holder after a crash.
        """
        self._agent = agent
        self._settings = settings
        self._changed = changed
        self.plugin = agent.plugin
        self.name = name
        self.follows = settings.follows
        self._key = agent.plugin, name
        self._stop_time = stop_time + linger
        common = common_resource_settings(settings)
        if not settings.follows:
            # The lease's allowance covers the longest stop, with `linger`. But the lease gets
            # `linger` too, and leaves it out of what it requests from the voters, so it delays
            # nobody after a crash. A follower's allowance is set in `_follower_view`.
            allowance = Seconds(self._stop_time + (settings.allowance if needs_allowance else 0.0))
            # With `rank`, a member that returns must not get the resource by its place alone.
            is_sticky = settings.sticky or bool(settings.rank)
            settings = replace(settings, allowance=allowance, sticky=is_sticky)
        self.owners = settings.owners(agent)
        """The `Owners` that elects this resource's holder; `OwnedThings` releases and closes it."""
        self._lease = self.owners.group_lease(
            name,
            self._lease_changed,
            self._view_changed,
            start_max=start_max,
            is_ranked=bool(settings.rank),
            follows=settings.follows,
            wait_for_restart=common.wait_for_restart,
            linger=linger,
            assume_restart=common.assume_restart,
        )
        if settings.follows:
            self._lease.set_leader(settings.follows)
        self._lease.when_abandoned(self._abandoned)
        self._is_out_of_time = False
        """Whether the plugin is ending, so that the resource no longer waits for its followers."""
        self._holders: list[Holder] = []
        self._told_is_wanted: bool | None = None
        """None before the first call of `changed`."""
        # None if the plugin has never called `set_fit`.
        self._plugin_says_fit: bool | None = None
        self._supervision: Supervision | None = None
        self._has_told_fitness = False
        self._groups: Groups[OwnedResource] = agent.shared(Groups)
        inheritances = agent._failover.resources.inheritances
        self._mark = partial(inheritances.mark, self.plugin, name)
        self._is_marked = partial(inheritances.is_marked, self.plugin, name)
        # What `follows` names; None for a leader, and while that resource cannot be found.
        self._followed: OwnedResource | None = None
        self._followers: list[OwnedResource] = []
        self._problem = ProblemSlot(agent.report_problem)
        self._leader_grace = Timer.in_plugin(agent, self._report_missing_leader)
        # Not a timer of the plugin, because those end before the hook `stop`, in which a resource
        # still waits for its followers.
        self._deadline = Timer(agent.reactor, self._update)
        self._told = Waiters[None]()
        self._splits: Splits | None = None
        self._scores: Scores | None = None
        if settings.rank:
            self._scores = Scores(
                agent,
                name,
                self._lease,
                program=settings.rank,
                timeout=settings.rank_timeout,
                tags=settings.tags,
                decided=self._update,
            )
        self._restart_wait: RestartWait | None = None
        if common.wait_for_restart:
            self._restart_wait = RestartWait(agent, self._lease)
        self._is_auto = common.give_up_after == AUTO_SECONDS
        """Whether only this resource's own failed start makes the holder give up."""
        give_up_after = GIVE_UP_AFTER if self._is_auto else common.give_up_after
        self._fitness = Fitness(
            agent, name, self._update, requires=common.requires, give_up_after=give_up_after
        )
        if not give_up_after:
            self._mark("given up", is_set=False)
        self._hold_back()
        self._tell_fitness()

    def holder(
        self,
        name: str,
        *,
        take: Callable[[], Awaitable[object]],
        release: Callable[[], Awaitable[object]],
        changed: Callable[[], object] = lambda: None,
        retry_max: float = RETRY_MAX,
    ) -> Holder:
        """Return a new `Holder` under the resource's lease; a resource may have several.

        The resource has started when all of them hold. When a partition has healed, the last one
        runs `gained` again.
        """
        holder = Holder(
            self._agent,
            name,
            take=take,
            release=release,
            changed=changed,
            retry_max=retry_max,
            lease=self._lease,
            timeout=self._settings.timeout,
            stepped=self._update,
        )
        self._holders.append(holder)
        return holder

    @property
    def is_wanted(self) -> bool:
        """Whether this node should run the resource now."""
        return self._may_run() or self._awaits_followers()

    @property
    def granted_until(self) -> float:
        """The time, in `reactor.seconds()`, until which a quorum has granted this node the lease.

        The voters go on renewing the lease while the resource stops. Without `quorum`, the time is
        infinite.
        """
        return self._lease.granted_until if self._lease.terms.quorum else math.inf

    def set_fit(self, *, is_fit: bool) -> None:
        """Say whether this node can serve the resource; if not, its whole group moves away."""
        if is_fit is not self._plugin_says_fit:
            self._plugin_says_fit = is_fit
            self._update()

    async def settled(self) -> None:
        """Wait until this resource is neither starting, stopping, nor waiting for its followers."""
        if self._told_is_wanted and not self._may_run():
            await self._told.wait()
        for holder in self._holders:
            await holder.settled()

    # For the plugin `owner`.

    def watch(
        self, check: Command, *, take: Callable[[], Awaitable[object]], unit: Unit
    ) -> Callable[[], None]:
        """Test the resource while its only holder has it, as `Supervision` describes.

        Call the result whenever that holder's `is_held` has changed.
        """
        self._supervision = Supervision(
            self._agent,
            self.name,
            self._holders[0],
            check=check,
            timeout=self._settings.timeout,
            unit=unit,
            take=take,
            when_granted=self._restart_when_granted,
            changed=self._update,
        )
        # While a unit fails to start, `Fitness` lets this node try for longer each time before it
        # gives the group up. That ends when the daemon reports that the resource works somewhere.
        self._lease._on_recovery = lambda: self._leader()._fitness.giving_up.reset_turns()
        return self._supervision.holder_changed

    # What is known.

    def _leader(self) -> OwnedResource:
        # The end of the chain as far as it is attached. If a resource that `follows` names is
        # missing, the result is a follower itself.
        return self if self._followed is None else self._followed._leader()

    def _may_run(self) -> bool:
        is_in_order = not self.follows or self._has_followed_started()
        return self._lease.is_held and is_in_order and not self._must_wait_to_start()

    def _must_wait_to_start(self) -> bool:
        """Whether the resource must not start yet, although this node may hold the lease.

        That is so while the candidates' ranks are compared, and while the resource that a reload
        has replaced is still stopping: its `lost` would stop what this one has started.
        """
        is_comparing = self._scores is not None and self._scores.is_comparing
        return is_comparing or any(old._key == self._key for old in self._groups.stopping)

    def _has_followed_started(self) -> bool:
        """Whether the resource that this one follows has started here, and is not about to stop."""
        return self._followed is not None and self._followed._has_started()

    def _has_started(self) -> bool:
        return self._may_run() and all(holder.is_held for holder in self._holders)

    def _is_working(self) -> bool | None:
        # None means that the tests have not decided yet. What is not tested counts as working.
        if self._supervision is None:
            return True
        return self._supervision.is_working(counts_check=not self._leader()._is_auto)

    def _has_fruitless_retries(self) -> bool:
        if self._supervision is None:
            return False
        return self._supervision.has_fruitless_retries(counts_check=not self._leader()._is_auto)

    def _is_running(self) -> bool:
        # Once the plugin has been told to run it, it counts even before a `Holder` has begun.
        is_own = bool(self._told_is_wanted) or any(holder.is_running for holder in self._holders)
        return is_own or self._has_running_follower()

    def _has_running_follower(self) -> bool:
        return any(follower._is_running() for follower in self._followers)

    def _awaits_followers(self) -> bool:
        # A group stops in reverse order: what runs stays wanted until its followers have stopped.
        is_in_time = self._agent.reactor.seconds() < self._followers_deadline()
        return bool(self._told_is_wanted) and is_in_time and self._has_running_follower()

    def _followers_deadline(self) -> float:
        """Return the time at which this resource stops even if its followers still run.

        Suppose that n1 is cut off, and the `lost` of a follower hangs. n2 starts the leader after
        `allowance` all the same, so n1 must have stopped the leader by then (leases.md §8).
        """
        if self._is_out_of_time:
            return -math.inf
        # Without `_stop_time`, what remains of the allowance is the setting `allowance`. The
        # followers get one half of it, and this resource's own `lost` gets the other. For a leader
        # without `needs_allowance`, nothing remains.
        return self.granted_until + (self._lease.terms.allowance - self._stop_time) / 2

    def _parts(self) -> list[OwnedResource]:
        """Return this resource, and all that follow it directly or through others."""
        return [self, *(part for follower in self._followers for part in follower._parts())]

    # Inputs.

    def _lease_changed(self) -> None:
        if self._scores is not None:
            self._scores.lease_changed(was_comparing=self._is_marked("comparing"))
        # A node asks the voters for `start_max` more seconds while it bids, but as the holder only
        # while the resource is said to be starting. Say so now: `_update` may only queue its step,
        # and the lease would ask for the shorter time meanwhile. `_use_lease` corrects this later.
        if self._lease.is_held:
            self._lease.use(self, is_running=True, is_starting=True)
        self._update()

    def _view_changed(self) -> None:
        """List or unlist this resource in `Groups` as its plugin starts or stops, and update it."""
        # The first call lists the resource. The first one after `Owners` has closed moves it to
        # `stopping`, where it stays until `_step` finds that nothing of it runs.
        resources = self._groups.resources
        if self.owners.is_closed and self in resources:
            resources.remove(self)
            self._groups.stopping.append(self)
            self._fitness.close()
            if self._scores is not None:
                self._scores.close()
        elif not self.owners.is_closed and self not in resources:
            resources.append(self)
        else:
            self._update()
            return
        # The list has changed, so any follower may have found or lost the resource that it names.
        for resource in (self, *(other for other in resources if other.follows)):
            resource._update()

    def _abandoned(self) -> None:
        """Stop the resource without waiting for its followers, because the plugin is ending.

        If serfd on n1 ended while it waits for a slow follower, nothing would ever stop the leader
        there, and n2 would start a second copy (leases.md §8).
        """
        # A hook has given up waiting for the stop. If that was only `leaving`, the lease is not
        # closed and the plugin runs on, so the group can still stop in its order.
        if self._lease.view.is_closed:
            self._is_out_of_time = True
            self._update()

    def _update(self) -> None:
        # Any change makes the whole group take a step. A step calls the plugin and the lease, which
        # call back here. `Groups` then queues the next step, so none begins inside another.
        self._groups.step(self._leader()._step)

    # Steps.

    def _step(self) -> None:
        """Start or stop this resource as its lease demands, after doing so for its followers."""
        # First a follower's lease learns who may hold it, because the rest of the step reads that.
        if self.follows:
            self._find_followed()
            self._lease.update_members(self._follower_view())
        # Before the plugin begins a stop: the voters must hear of the restart even if the daemon
        # ends during that stop.
        if self._restart_wait is not None:
            self._restart_wait.update(
                is_running=self._is_running(), has_failing_check=self._fitness.has_failing_check
            )
        if self._supervision is not None:
            self._lease._set_condition(self._supervision.condition, self._supervision.fault)
        if self._scores is not None and self._scores.is_comparing:
            self._mark("comparing", is_set=True)
        elif self._lease.is_held:
            self._mark("comparing", is_set=False)
        # The followers go first, because the next calls ask whether they still run. The
        # list is copied, because a follower's step may detach it.
        for follower in list(self._followers):
            follower._step()
        # In this order: `_tell_plugin` starts the holders, which use the lease themselves,
        # and only then does `_use_lease` stop saying that the resource is about to start.
        self._tell_plugin()
        self._use_lease()
        awaits_followers = self._told_is_wanted and not self._may_run()
        self._deadline.set_at(self._followers_deadline() if awaits_followers else math.inf)
        if not (self.follows or self.owners.is_closed):
            self._judge_fitness()
            if self._is_address:
                is_guarded = all(part._is_address for part in self._parts())
                self.owners._allow_cut_off_start(is_allowed=is_guarded)
        self._tell_fitness()
        # Once a resource that a reload has replaced has stopped, its successor may start.
        if self in self._groups.stopping and not self._is_running():
            self._groups.stopping.remove(self)
            for successor in self._groups.resources:
                if successor._key == self._key:
                    successor._update()

    def _find_followed(self) -> None:
        """Attach this resource to the one that `follows` names; a running one stays where it is."""
        before = self._followed
        found = None
        if not self.owners.is_closed:
            with suppress(NoLeaderError):
                found = self._groups.followed_by(self)
        if found is not None or self.owners.is_closed:
            self._leader_grace.cancel()
            self._problem.set(None)
        elif self._problem.current is None:
            self._leader_grace.set_within(LEADER_GRACE)
        # A running follower stays attached, so that the resource before it waits for its stop.
        if found is before or (before is not None and self._is_running()):
            return
        self._followed = found
        if before is not None:
            before._followers.remove(self)
            before._update()
        if found is not None:
            found._followers.append(self)
            found._update()

    def _report_missing_leader(self) -> None:
        try:
            self._groups.followed_by(self)
        except NoLeaderError as why:
            subject = self._lease.subject
            cause = f"{subject} cannot start: {why}"
            remedy = "correct `follows`, or set own_process = false for both plugins; then reload"
            self._agent.logger.error("%s", cause)
            self._problem.set(
                NodeProblem("settings", cause, remedy, subject=subject, may_pass=False)
            )

    def _follower_view(self) -> VoterView:
        """Return the voters and the only candidate for the lease of a resource with `follows`.

        This also copies the terms of the leader's lease to that lease.
        """
        leader = self._leader()
        me = self._agent.name
        if leader.follows:
            # The chain ends at a follower, because a resource that `follows` names is missing. The
            # last voters stay, but nobody is a candidate, so the resource stops or never starts.
            view = self._lease.view
            candidate = ""
        else:
            self._lease.adopt_terms(leader._lease, leader._settings.allowance + self._stop_time)
            holder = leader._lease.holder
            view = leader._lease.view
            may_hold = self._has_followed_started() and not self.owners.is_released
            if may_hold:
                candidate = me
            elif holder == me:  # the group is here, but this part is not due yet, or no longer
                candidate = ""
            else:  # the group is on another member, or on none if `holder` is empty
                candidate = holder
        # Fitness and an operator's move choose among candidates, so they concern only the leader.
        return view._replace(
            order=(candidate,) if candidate else (),
            unfit=(),
            chosen="",
            is_closed=self.owners.is_closed,
        )

    def _tell_plugin(self) -> None:
        """Call `changed` if `is_wanted` has changed, and wake those that wait in `settled`."""
        is_wanted = self.is_wanted
        # The first call of `changed` waits until it is known whether this node will run the
        # resource. An earlier daemon may have left it running, and an early "not wanted" would stop
        # it only to start it again.
        is_undecided = self._told_is_wanted is None and (
            self._lease.is_undecided or self._must_wait_to_start()
        )
        if is_wanted is self._told_is_wanted or is_undecided:
            return
        self._told_is_wanted = is_wanted
        self._splits = None  # ends the loop of `_look_for_split`
        self._changed()
        # Only without a majority can another member hold too. A follower has its leader's quorum.
        repeats = self._settings.repeat_gained
        if is_wanted and repeats and self._settings.gained and self._lease.terms.quorum < 2:
            now = self._agent.reactor.seconds()
            self._splits = Splits(now, self._lease.view.voters, doubts_all=repeats is True)
            self._look_for_split(self._splits)
        self._told.fire(None)

    def _use_lease(self) -> None:
        """Keep the lease in use while this resource is about to start, or a follower may run.

        On n1, the `lost` of a follower has failed. If n1 gave the leader's lease back, n2 would
        start the leader while a part of the group may still run on n1 (leases.md §8).
        """
        # This resource's own holders report to the lease themselves. So `is_running` below is only
        # about the followers, whose holders use other leases.
        is_about_to_start = self._lease.is_held and not self._told_is_wanted
        parts = self._parts()[1:]
        followers = [holder for part in parts for holder in part._holders]
        is_following = any(part._told_is_wanted for part in parts) or any(
            holder.keeps_lease for holder in followers
        )
        self._lease.use(
            self,
            is_running=is_following,
            is_starting=is_about_to_start,
            stuck_for=max((holder.stuck_for for holder in followers), default=0.0),
        )
        # An earlier daemon may have left a request with the voters, which keeps other members from
        # starting. The lease ends it once each user has started or stopped its part with success,
        # and so knows what runs here. That must include the followers. Before the plugin has
        # created a holder, nothing is known.
        has_acted = bool(self._holders) and all(holder.has_acted for holder in followers)
        self._lease.set_acted(self, has_acted=has_acted)

    def _judge_fitness(self) -> None:
        # For `give_up_after`, a group has started when all parts work, and has failed when any has.
        # A part whose `_is_working` is None does neither.
        fitness = self._fitness
        lease = self._lease
        # A follower that fails on every member would keep moving a healthy database.
        parts = [self] if self._is_auto else self._parts()
        has_failed_start = any(
            holder.has_failed_start for part in parts for holder in part._holders
        )
        has_started = all(part._has_started() and part._is_working() for part in parts)
        fitness.update_start_progress(
            is_held=lease.is_held,
            has_started=has_started,
            has_failed=has_failed_start or any(part._is_working() is False for part in parts),
            is_retried=any(part._has_fruitless_retries() for part in parts),
        )
        fitness.make_way_if_critical(
            lease.view,
            is_held=lease.is_held,
            strangers=lease.strangers,
            may_move=self._is_auto and self._is_address and not self._followers,
        )
        if fitness.giving_up.has_given_up:
            self._mark("given up", is_set=True)
        elif has_started:
            self._mark("given up", is_set=False)
        self._hold_back()

    def _hold_back(self) -> None:
        """A node that has given up must not take the resource from one on which it works."""
        self.owners.hold_back(self.name, is_held_back=self._is_marked("given up"))

    def _tell_fitness(self) -> None:
        """Tell `Owners` whether this node can serve the resource and all that follow it."""
        # None is no opinion. If there has never been one, `Owners` need not maintain the tag
        # `unfit-NAME`. If the last one has gone with a follower, this node is fit again.
        verdicts = (self._fitness.is_fit, *(part._plugin_says_fit for part in self._parts()))
        known = [is_fit for is_fit in verdicts if is_fit is not None]
        if known or self._has_told_fitness:
            self._has_told_fitness = True
            # A follower's `set_fit` counts among its leader's verdicts, and moves the whole group.
            # Its own lease has no other candidate to give way to, so for that it is always fit.
            self.owners.set_fit(self.name, is_fit=bool(self.follows) or all(known))

    async def _restart_when_granted(self, take: Callable[[], Awaitable[object]]) -> None:
        """Start the resource again, once the voters know that it is starting.

        Suppose that n1 is cut off, and begins a slow `gained`. The voters have only its short
        request, so they would let n2 start before n1 has got to `lost` (leases.md §2).
        """
        since = self._agent.reactor.seconds()
        while self.is_wanted:
            # The `Holder` has told the lease that it is starting, so any grant after `since` is for
            # the longer request. `is_confirmed` also makes the lease ask the voters.
            if not self._lease.terms.quorum or self._lease.is_confirmed(since):
                await take()
                return
            await self._agent.sleep(LOOK_INTERVAL)

    def _look_for_split(self, splits: Splits) -> None:
        """Repeat `gained` whenever a partition has healed, for as long as this holding lasts."""
        if splits is not self._splits:
            return
        agent = self._agent
        term = self._lease.terms.term
        now = agent.reactor.seconds()
        if splits.has_healed(now, self._lease.view, self._lease.heard, term) and self._holders:
            agent.logger.info("%s: another member may have had it; repeating gained", self.name)
            holder = self._holders[-1]
            holder.repeat(partial(holder.run, self._settings.gained))
        # This looks several times between two renewals.
        agent.later(term / STEPS, self._look_for_split, splits)
