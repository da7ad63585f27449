"""`PluginRunner`: runs one plugin, from `start` to `stop`.

Events wait in a mailbox and are delivered one at a time. Queries and timers do not wait for them.
"""

import logging
from collections import deque
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import islice, takewhile
from typing import TYPE_CHECKING, NamedTuple

from twisted.internet.defer import Deferred, TimeoutError, succeed
from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.agent.mailbox import MAILBOX_SIZE, Delivery, Lost, Mailbox, Pending
from serfd.agent.plugin_stats import PluginStats
from serfd.config.durations import Seconds
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.host.building import LoadedPlugin
from serfd.host.failing_hooks import FailingHooks
from serfd.host.hold_up import HoldUp
from serfd.host.hook_caller import HookCaller, Runtime
from serfd.host.hook_calls import (
    DONE,
    FAILURES_MAX,
    LEAVING,
    SLICE,
    START,
    STOP,
    HookCall,
    HookResult,
    Outcome,
    Tally,
    call_for,
    hook_of,
)
from serfd.host.interpreter.watchdog import STALL_SHOWN
from serfd.host.log_readers import is_read
from serfd.host.set_aside import set_aside
from serfd.limits import Backoff
from serfd.metrics import Metrics
from serfd.net.timer import Timer

if TYPE_CHECKING:  # imported only by a daemon that has such plugins
    from serfd.host.child.caller import ChildCaller
    from serfd.host.resync.resync import Resync

AHEAD_MAX = 63
"""The most events that are sent to a plugin's own process while it still handles an earlier one.
That saves a round trip for each."""

START_FAILURES_MAX = 1
"""After this many failed calls of a plugin's `start` in a row, serfd pauses before the next."""
CRASHES_MAX = 3
"""When a plugin's process has died this many times while handling one event, that event is set
aside instead of being delivered again."""

log = logging.getLogger("serfd.hooks.runner")
_calls_log = logging.getLogger("serfd.hooks_called")
"""No child of `serfd.hooks`, whose DEBUG lines the testing kit collects for tests to compare.
`serfctl plugin try` shows it, as it shows every logger whose name begins so."""

REST = Backoff(first=1.0, longest=60.0)
"""The growing pauses, in seconds, before serfd calls a plugin that keeps failing again."""


class PluginState(Enum):
    """A plugin's state, from `start` to `stop`; `PluginRunner` holds and changes it."""

    LOADED = auto()
    """The plugin is built; events wait until `start` is called."""
    STARTING = auto()
    """The plugin's `start` hook is running."""
    START_FAILED = auto()
    """The plugin's `start` hook has failed, or its process has ended; it will be started again."""
    RUNNING = auto()
    MISCONFIGURED = auto()
    """The plugin runs, but its hook `reload` has failed: it may use old settings, or a mixture."""
    STOPPING_EARLY = auto()
    """The plugin has been told to stop, but its `start` is still under way."""
    DRAINING = auto()
    """The plugin has been told to stop, and handles the events that still wait."""
    DRAINED = auto()
    """The plugin is stopping and all its hook calls have ended, so its `stop` hook may be
    called."""
    STOPPING = auto()
    """The plugin's `stop` hook is running."""
    STOPPED = auto()


NEXT: Mapping[PluginState, Set[PluginState]] = {
    PluginState.LOADED: {PluginState.STARTING, PluginState.STOPPED},
    PluginState.STARTING: {
        PluginState.RUNNING, PluginState.START_FAILED, PluginState.STOPPING_EARLY,
    },
    PluginState.START_FAILED: {PluginState.STARTING, PluginState.STOPPED},
    PluginState.RUNNING: {
        PluginState.MISCONFIGURED, PluginState.DRAINING, PluginState.START_FAILED,
    },
    PluginState.MISCONFIGURED: {PluginState.DRAINING, PluginState.START_FAILED},
    PluginState.STOPPING_EARLY: {PluginState.DRAINING, PluginState.STOPPED},
    PluginState.DRAINING: {PluginState.DRAINED},
    PluginState.DRAINED: {PluginState.STOPPING},
    PluginState.STOPPING: {PluginState.STOPPED},
    PluginState.STOPPED: frozenset(),
}  # fmt: skip
"""For each state of a plugin, the states that it may enter next."""

RUNNING: Set[PluginState] = {PluginState.RUNNING, PluginState.MISCONFIGURED}
"""The states in which a plugin gets queries and HTTP requests."""
DELIVERING: Set[PluginState] = {*RUNNING, PluginState.DRAINING}
"""The states in which a plugin gets the events from its mailbox."""

SHOWN: Mapping[PluginState, str] = {
    PluginState.LOADED: "loaded",
    PluginState.STARTING: "starting",
    PluginState.START_FAILED: "failing",
    PluginState.RUNNING: "running",
    PluginState.MISCONFIGURED: "failing",
    PluginState.STOPPING_EARLY: "starting",
    PluginState.DRAINING: "running",
    PluginState.DRAINED: "running",
    PluginState.STOPPING: "stopping",
    PluginState.STOPPED: "stopped",
}
"""The word that `serfctl plugins` shows for each state of a plugin."""


class FailureStreak:
    """Counts a plugin's consecutive failed hook calls, and computes the pause before the next."""

    def __init__(self, failures_max: int) -> None:
        """Begin with no failures; pauses start after `failures_max` failures in a row."""
        self._failures_max = failures_max
        self.length = 0

    @property
    def rest(self) -> float:
        """Seconds to pause before the plugin's next hook call; 0 until enough calls have failed."""
        return REST.pause(self.length - self._failures_max + 1)


class SettingsChange(NamedTuple):
    """New settings from a reload, which have yet to be passed to a plugin's `reload` hook."""

    plugin: LoadedPlugin
    taken: Deferred[None]
    """Fires when the hook `reload` has ended, or when the plugin turns out not to be running."""

    def end(self) -> None:
        """Tell whoever waits on `taken` that the change of settings is over; at most once."""
        if not self.taken.called:
            self.taken.callback(None)


class PluginRunner:
    """Runs one plugin: tracks its state, delivers its events, calls its hooks, counts errors."""

    def __init__(
        self,
        plugin: LoadedPlugin,
        mailbox: Mailbox,
        metrics: Metrics,
        runtime: Runtime,
        hook_timeout: Seconds,
        resync: "Resync | None" = None,
    ) -> None:
        """Set up the runner; a hook gets `hook_timeout` seconds unless the plugin sets its own.

        `resync` is given for a plugin with `resync_members`.
        """
        self.plugin = plugin
        self.clock = runtime.clock
        self._metrics = metrics
        self._hook_timeout = plugin.options.hook_timeout or hook_timeout
        plugin.agent.hook_timeout = self._hook_timeout
        self._tally = Tally(plugin.name, metrics)
        self._tally.last_error = "; ".join(plugin.warnings)
        self._state = PluginState.LOADED
        self._drained: Deferred[None] | None = None
        """While the plugin is being stopped: fires when it has handled its waiting events, or the
        time for that is up. None at other times."""
        self._mailbox = mailbox
        self._resync = resync
        self._lost_since_empty = 0
        self._dropped = 0
        """How many events were dropped because their hook failed, or the plugin stopped before
        them."""
        self._has_given_up = False
        """Whether a stopping plugin's time to handle its waiting events is up, so it gets no
        more."""
        self._next = Timer(self.clock, self._work)
        """The timer for delivering the plugin's next event, or for the next attempt to start it."""
        self._change: SettingsChange | None = None
        """New settings, which the plugin gets before its next event."""
        self._handling: Delivery | MemberEvent | SettingsChange | None = None
        """The event or change of settings that the plugin is handling, for which the next one
        waits. A bare event is one that `_resync` has made up."""
        self._ahead: deque[Delivery] = deque()
        """The events that were sent to the plugin's own process in advance, to be handled next."""
        self._postponed_until = 0.0
        """The reactor time at which an event whose hook failed, or asked for a retry, is delivered
        again."""
        self._hold_up = HoldUp(plugin.name, runtime)
        self._advances = 0
        """How many events of the last batch that was sent ahead to the plugin's process it has
        begun. The next batch is about twice that size."""
        self._logs_events = False
        """Whether anybody read the log of hook calls when the current run of events began."""
        self._starts = FailureStreak(START_FAILURES_MAX)
        self._events = FailureStreak(FAILURES_MAX)
        self._queries = FailureStreak(FAILURES_MAX)
        self._crashes = FailureStreak(START_FAILURES_MAX)
        self._failing_hooks = FailingHooks()
        self._queried_again_at = self._started_at = 0.0
        self._crashes_in_event = self._failures_in_event = self._set_aside = 0
        self._why_down = ""
        """Why the plugin is down and must be started again; empty unless its start or process has
        failed."""
        self._held_queries: list[Deferred[None]] | None = None
        """While the plugin `is_awaited`: the queries that wait for its start."""
        self._admit_absence: Callable[[], None] = lambda: None
        """Lets the node tell other members that the plugin is absent, if its start fails."""
        self._caller = self._make_caller(runtime)

    def _make_caller(self, runtime: Runtime) -> "HookCaller | ChildCaller":
        if self.plugin.child is None:
            return HookCaller(self.plugin, runtime, self._tally, self._check_drained)
        from serfd.host.child.caller import ChildCaller

        return ChildCaller(self.plugin, runtime, self._tally, self._check_drained, self._crashed)

    @property
    def state(self) -> PluginState:
        """The plugin's state."""
        return self._state

    @property
    def is_busy(self) -> bool:
        """Whether one of the plugin's hooks is under way, or is about to be called."""
        is_due = self._next.is_set and self._state in DELIVERING
        is_postponed = self._postponed_until > self.clock.seconds()
        return (is_due and not is_postponed) or self._caller.is_busy

    @property
    def has_failed(self) -> bool:
        """Whether a reload must replace the plugin, because its `start` or `reload` has failed."""
        return self._state in (PluginState.START_FAILED, PluginState.MISCONFIGURED)

    @property
    def is_awaited(self) -> bool:
        """Whether queries wait for the plugin, because `hide_absence` is in effect."""
        return self._held_queries is not None

    @property
    def since_stall(self) -> float | None:
        """Seconds since the plugin last blocked the daemon; None if it has not done so lately."""
        seconds = self.clock.seconds() - self._tally.stalled_at
        return seconds if self._tally.stalls and seconds < STALL_SHOWN else None

    def stats(self) -> PluginStats:
        """Return the plugin's state and counters, as `serfctl plugins` shows them."""
        is_failing = max(self._events.length, self._queries.length) >= FAILURES_MAX
        child = self.plugin.child
        return PluginStats(
            name=self.plugin.name,
            state="failing" if is_failing or self._tally.failing_functions else SHOWN[self._state],
            source=self.plugin.source,
            durable=self.plugin.durable,
            calls=self._tally.calls,
            errors=self._tally.errors,
            timeouts=self._tally.timeouts,
            merged=self._mailbox.merged,
            lost=self._mailbox.lost + self._dropped + self._set_aside,
            waiting=len(self._mailbox) + len(self._ahead),
            seconds=self._tally.seconds,
            last_error=self._tally.last_error,
            stalls=self._tally.stalls,
            stalled_hook=self._tally.stalled_hook,
            is_stalling=self.since_stall is not None,
            own_process=child is not None,
            pid=0 if child is None else child.pid,
            restarts=self._tally.restarts,
            set_aside=self._set_aside,
            is_bundled=self.plugin.is_bundled,
            outage=self._outage(),
            held_up_by=self._hold_up.hook,
            hook_error=self._hook_error(),
            hooks=tuple(self.plugin.hooks),
        )

    def _hook_error(self) -> str:
        """Return the errors of the hooks that keep failing, for all members or only for some."""
        for_some = () if self._resync is None else self._resync.failing_hooks
        errors = dict.fromkeys(for_some, self._tally.last_error) | self._failing_hooks.errors
        return "; ".join(dict.fromkeys(errors.values()))

    def _outage(self) -> str:
        """Return why the plugin does not run although it should; an empty string if it runs."""
        if self._state not in (PluginState.STARTING, PluginState.START_FAILED, *RUNNING):
            return ""
        # The moments between the crashes of a crash loop do not end the outage.
        if self._crashes.length > 1 and self.clock.seconds() - self._started_at < REST.longest:
            return "its process keeps ending"
        return self._why_down

    # Events, queries and timers.

    def put(self, event: MemberEvent | ServiceEvent | UserEvent) -> None:
        """Let an event wait in the mailbox; it is delivered in a later iteration of the reactor."""
        resync = self._resync
        is_followed = resync is not None and type(event) is MemberEvent and resync.happened(event)
        if not is_followed and hook_of(event) not in self.plugin.hooks:
            if resync is not None:
                self._schedule()  # a member may have been forgotten without an end
            return
        lost = self._mailbox.lost
        self._mailbox.put(event)
        if self._mailbox.lost > lost:
            self._metrics.count(f"plugin.lost.{self.plugin.name}")
            if not self._lost_since_empty:
                log.warning(
                    "plugin %s: %d events are waiting for it, the oldest are dropped",
                    self.plugin.name, MAILBOX_SIZE,
                )  # fmt: skip
            self._lost_since_empty += 1
        self._schedule()

    def ask(self, call: HookCall, limit: float) -> Deferred[bytes | None]:
        """Pass a query to the plugin immediately, and return its answer within `limit` seconds.

        The answer is None if the plugin has none, does not run, or rests after failures.
        """
        if self._state not in RUNNING or self.clock.seconds() < self._queried_again_at:
            return succeed(None)

        def answered(result: HookResult) -> bytes | None:
            # The deadline may have been near: a query that takes too long is not a failure.
            if result.outcome is not Outcome.TIMED_OUT:
                self._note_outcome(call.hook, result)
                self._record(self._queries, result)
                self._queried_again_at = self.clock.seconds() + self._queries.rest
            self._check_drained()
            answer: bytes | None = result.answer
            return answer

        return self._call(call, limit).addCallback(answered)

    async def await_start(self, limit: float) -> None:
        """Wait until `is_awaited` is false, even if the plugin then fails; at most `limit` s."""
        if (held := self._held_queries) is None:
            return
        held.append(started := Deferred[None](held.remove))
        with suppress(TimeoutError):
            await started.addTimeout(max(0.0, limit), self.clock)
        await deferLater(self.clock, 0)  # lets the start finish

    def request(self, call: HookCall) -> Deferred[HookResult]:
        """Pass an HTTP request to the plugin. The result is `FAILED` if the plugin does not run."""
        if self._state not in RUNNING:
            return succeed(HookResult(Outcome.FAILED))

        def answered(result: HookResult) -> HookResult:
            self._check_drained()
            return result

        return self._call(call, self._hook_timeout).addCallback(answered)

    def failed(self, why: str) -> None:
        """Count an error that the plugin reports itself, and show it as the plugin's last error."""
        self._tally.failed(why)

    def read_certificates(self) -> None:
        """Read the TLS certificates of the plugin's ports again, for use in new connections."""
        self._caller.read_certificates()

    # The plugin's life.

    def hide_absence(self, node: Agent) -> None:
        """Hide from other members that the plugin does not run, until its first start has ended.

        Their queries wait for that. Their questions get no answer, and so are repeated.
        """
        self._held_queries = []
        node.set_starting(self.plugin.name, is_starting=True)
        self._admit_absence = partial(node.set_starting, self.plugin.name, is_starting=False)

    def take_over_from(self, old: "PluginRunner", node: Agent) -> None:
        """If `old` runs, hide from other members that no plugin runs until this one has started."""
        if old.state in RUNNING:
            self.hide_absence(node)

    def start(self) -> Deferred[None]:
        """Call the plugin's `start` hook; fires when it has ended. A failed start is retried."""
        self._enter(PluginState.STARTING)
        return self._call(START, self._hook_timeout).addCallback(self._started)

    def take_settings(self, plugin: LoadedPlugin) -> Deferred[None]:
        """Pass new settings to the hook `reload` before the next event; fires when it has ended.

        A plugin that is not started yet gets them after its start. The Deferred does not wait for
        that if the start fails.
        """
        self.plugin = plugin
        change = self._change = SettingsChange(plugin, Deferred())
        if self._state is PluginState.START_FAILED:
            change.end()
        elif self._postponed_until > self.clock.seconds():
            self._next.cancel()  # new settings do not wait for a postponed event
        self._schedule()
        return change.taken

    def hand_over(self, target: Mailbox | None = None) -> Mailbox:
        """Stop delivering events, and return the mailbox for the runner that replaces this one.

        With `target`, which has another journal, the events move there. An event that the plugin is
        handling stays with it, and returns to the successor's mailbox if its hook is cancelled.
        """
        self._next.cancel()
        own, self._mailbox = self._mailbox, Mailbox()
        if target is None:
            return own
        if isinstance(self._handling, Delivery):
            self._handling = self._handling.move_to(target)
        self._ahead = deque(each.move_to(target) for each in self._ahead)
        for pending in own.empty():
            target.put(pending)
        _ = own.close()
        return target

    def prepare_leave(self, limit: float) -> Deferred[None]:
        """Call the plugin's `leaving` hook, if the plugin runs; fires within `limit` seconds."""
        if self._state not in RUNNING:
            return succeed(None)
        return self._call(LEAVING, limit).addCallback(lambda _: self._check_drained())

    def drain(self, limit: float) -> Deferred[None]:
        """Before a stop, let the plugin finish its running hooks and handle its waiting events.

        Fires when that is done, or after `limit` seconds.
        """
        self._caller.serve(runs=False)
        self._drained = drained = Deferred[None]()
        match self._state:
            case PluginState.STARTING:
                self._enter(PluginState.STOPPING_EARLY)
            case PluginState.RUNNING | PluginState.MISCONFIGURED:
                self._enter(PluginState.DRAINING)
            case _:
                self._enter(PluginState.STOPPED)
                self._give_up()
                return drained
        deadline = Timer(self.clock, self._give_up)
        deadline.set(limit)
        self._schedule()
        self._check_drained()
        return drained.addCallback(lambda _: deadline.cancel())

    def stop(self, limit: float) -> Deferred[None]:
        """After `drain`, call the plugin's `stop` hook, and release its mailbox and resources.

        The hook gets `limit` seconds, and is called only if the plugin's `start` succeeded.
        """
        deadline = self.clock.seconds() + limit

        def release(_: None = None) -> Deferred[None]:
            self._hold_up.cancel()
            if self._resync is not None:
                self._resync.detach()
            closed = self._mailbox.close()
            left = max(0.0, deadline - self.clock.seconds())
            return self._caller.release(left, for_good=True).addCallback(lambda _: closed)

        if self._state is PluginState.STOPPED:
            return release()
        self._enter(PluginState.STOPPING)
        stopped = self._call(STOP, limit).addCallback(lambda _: self._enter(PluginState.STOPPED))
        return stopped.addCallback(release)

    # The steps.

    def _call(self, call: HookCall, limit: float) -> Deferred[HookResult]:
        self._log_call(call)
        result = self._caller.begin(call, limit)
        return result if isinstance(result, Deferred) else succeed(result)

    def _log_call(self, call: HookCall) -> None:
        if is_read(_calls_log, logging.DEBUG) and call.hook in self.plugin.hooks:
            _calls_log.debug("plugin %s: calling %s", self.plugin.name, call)

    def _enter(self, state: PluginState) -> None:
        assert state in NEXT[self._state], f"{self._state} → {state}"
        self._state = state
        if state is not PluginState.STARTING:
            held, self._held_queries = self._held_queries or [], None
            for each in held:
                each.callback(None)

    def _started(self, result: HookResult) -> None:
        is_started = result.outcome is Outcome.DONE
        if is_started and self._resync is not None:
            self._resync.attach(self._schedule, has_own_process=self.plugin.child is not None)
        if self._state is PluginState.STOPPING_EARLY:
            self._enter(PluginState.DRAINING if is_started else PluginState.STOPPED)
            if is_started:
                self._schedule()
                self._check_drained()
            elif self._drained is not None:
                self._give_up()
        elif is_started:
            self._enter(PluginState.RUNNING)
            self._started_at, self._why_down = self.clock.seconds(), ""
            self._record(self._starts, result)
            self._caller.serve(runs=True)
            self._schedule()
        else:
            _ = self._caller.release(REST.first, for_good=False)
            self._why_down = "it cannot be started"
            self._start_later(self._starts, "start failed, next attempt")

    def _crashed(self) -> None:
        if self._state is PluginState.DRAINING:
            self._give_up()
        elif self._state in RUNNING:
            if self.clock.seconds() - self._started_at > REST.longest + self._hook_timeout:
                self._crashes.length = 0
            self._next.cancel()
            self._why_down = "its process has ended"
            self._start_later(self._crashes, "starting a new process")

    def _start_later(self, streak: FailureStreak, what: str) -> None:
        self._enter(PluginState.START_FAILED)
        self._admit_absence()
        streak.length += 1
        log.error("plugin %s: %s in %g s", self.plugin.name, what, streak.rest)
        self._next.set(streak.rest)
        if self._change is not None:
            self._change.end()

    def _schedule(self) -> None:
        """Set the timer to give the plugin its next event or new settings, unless it is busy."""
        if self._next.is_set or self._handling is not None or self._state not in DELIVERING:
            return
        if self._change is not None or self._mailbox:
            # Neither a plugin that is to stop nor new settings wait for a rest.
            is_urgent = self._state is PluginState.DRAINING or self._change is not None
            rest = 0.0 if is_urgent else self._events.rest
            if self._change is None:
                rest = max(rest, self._postponed_until - self.clock.seconds())
            self._next.set(rest)
        elif self._resync is not None and self._resync.is_due and self._state in RUNNING:
            self._next.set(0.0)

    def _work(self) -> None:
        if self._state is PluginState.START_FAILED:
            _ = self.start()
        elif self._change is not None:
            self._handling, self._change = self._change, None
            self._reload(self._handling)
        elif self._resync is not None and not self._mailbox and self._state in RUNNING:
            if (event := self._resync.next_event()) is not None:
                self._make_up(self._resync, event)
        elif self._deliver():
            self._schedule()
            self._check_drained()

    def _reload(self, change: SettingsChange) -> None:
        self._caller.take_settings(change.plugin)
        call = HookCall("reload")
        _ = self._call(call, self._hook_timeout).addCallback(self._reloaded, change)

    def _reloaded(self, result: HookResult, change: SettingsChange) -> None:
        if result.outcome is Outcome.DONE:
            log.info("plugin %s: has taken its new settings", self.plugin.name)
        else:
            if self._state is PluginState.RUNNING:
                self._enter(PluginState.MISCONFIGURED)
            log.error(
                "plugin %s: reload failed, it may still use its old settings; the next reload of "
                "serfd replaces it",
                self.plugin.name,
            )
        self._handling = None
        self._schedule()
        self._check_drained()
        change.end()

    def _make_up(self, resync: "Resync", event: MemberEvent) -> None:
        """Deliver an event that the plugin has missed or failed to handle.

        It bypasses the mailbox, and `resync` repeats it if need be. So a failure neither counts as
        a lost event, nor makes the plugin rest.
        """

        def ended(result: HookResult) -> None:
            self._handling = None
            self._event_ended(call.hook, result)
            if result.outcome is Outcome.DONE:
                self._record(self._events, result)
            self._schedule()
            self._check_drained()

        self._handling, call = event, call_for(resync.hook_begins(event, is_made_up=True))
        _ = self._call(call, self._hook_timeout).addCallback(ended)

    def _deliver(self) -> bool:
        """Deliver waiting events to the plugin for up to `SLICE` seconds.

        Returns False if delivery must wait for a hook or a write to the disk that has not ended.
        """
        until = self.clock.seconds() + SLICE
        self._logs_events = is_read(_calls_log, logging.DEBUG)
        while self._mailbox:
            if not self._mailbox.is_ready(self._schedule):
                return False
            if self._resync is not None and type(event := next(iter(self._mailbox))) is MemberEvent:
                if not self._resync.is_ready(event, self._mailbox):
                    return False
                if (end := self._resync.end_before(event)) is not None:
                    self._make_up(self._resync, end)
                    return False
            result = self._begin_next()
            if self._lost_since_empty and not self._mailbox:
                self._lost_since_empty = 0
            if not isinstance(result, HookResult):
                _ = result.addCallback(self._delivered)
                return False
            self._handled(result)
            # After a failure, `_schedule` decides how long the next event waits.
            if result.outcome is not Outcome.DONE or self.clock.seconds() >= until:
                break
        return True

    def _begin_next(self) -> HookResult | Deferred[HookResult]:
        mailbox, caller = self._mailbox, self._caller
        self._handling = delivery = mailbox.take()
        event = delivery.pending
        if self._resync is not None and type(event) is MemberEvent:
            event = self._resync.hook_begins(event, is_made_up=False)
        call = call_for(event)
        if self._logs_events:
            self._log_call(call)
        # A durable plugin's event must have left the journal before the next one begins.
        if isinstance(caller, HookCaller) or self.plugin.durable or self._state not in RUNNING:
            return caller.begin(call, self._hook_timeout)
        # The last event stays, so that changes can still be merged into it.
        count, self._advances = min(2 * self._advances + 1, AHEAD_MAX, len(mailbox) - 1), 0
        if self._resync is not None:  # it follows each change of members by itself
            upcoming = islice(mailbox, max(0, count))
            count = len(list(takewhile(lambda it: type(it) is not MemberEvent, upcoming)))
        self._ahead.extend(mailbox.take() for _ in range(count))
        ahead = [each.pending for each in self._ahead]
        return caller.begin(call, self._hook_timeout, ahead, self._advance)

    def _advance(self) -> HookCall:
        """Note that the plugin's process has handled an event; return the next hook call."""
        assert isinstance(self._handling, Delivery)
        self._succeeded(self._handling.pending)
        self._advances += 1
        self._handling = self._ahead.popleft()
        call = call_for(self._handling.pending)
        if self._logs_events:
            self._log_call(call)
        return call

    def _take_back(self) -> None:
        while self._ahead:
            self._ahead.pop().put_back()

    def _delivered(self, result: HookResult) -> None:
        self._handled(result)
        self._schedule()
        self._check_drained()

    def _handled(self, result: HookResult) -> None:
        delivery, self._handling = self._handling, None
        assert isinstance(delivery, Delivery)
        if self._ahead:
            self._take_back()
        if result.outcome is Outcome.DONE:
            delivery.done()
            self._succeeded(delivery.pending)
        else:
            self._end_failed_delivery(delivery, result)
            self._event_ended(hook_of(delivery.pending), result)

    def _succeeded(self, pending: Pending) -> None:
        """Note that the hook of a delivered event has succeeded, which ends earlier failures."""
        self._crashes_in_event = self._failures_in_event = 0
        self._hold_up.ended()
        if self._events.length:
            self._record(self._events, DONE)
        if self._failing_hooks.has_failures or self._resync is not None:
            self._event_ended(hook_of(pending), DONE)

    def _end_failed_delivery(self, delivery: Delivery, result: HookResult) -> None:
        if result.retry_in is not None:
            delivery.put_back()
            self._postponed_until = self.clock.seconds() + result.retry_in
            # Bundled plugins also postpone events while all is well, and report their own failures.
            if not self.plugin.is_bundled:
                self._hold_up.postponed(hook_of(delivery.pending))
            return
        if result.outcome is Outcome.CRASHED:
            self._crashes_in_event += 1
            if self._crashes_in_event < CRASHES_MAX:
                delivery.put_back()
                return
            if self._is_resynced(delivery.pending):
                _ = Deferred.fromCoroutine(self._keep_copy(delivery.pending))
            else:
                self._set_aside += 1
                self._metrics.count(f"plugin.lost.{self.plugin.name}")
                _ = Deferred.fromCoroutine(self._put_aside(delivery.pending))
        elif not self._has_given_up:
            if self._failures_in_event < self.plugin.options.event_retries:
                self._failures_in_event += 1
                delivery.put_back()
                self._postponed_until = self.clock.seconds() + REST.pause(self._failures_in_event)
                self._record(self._events, result)
                return
            self._drop(delivery.pending)
        self._crashes_in_event = self._failures_in_event = 0
        self._hold_up.ended()
        delivery.done()
        self._record(self._events, result)

    def _drop(self, pending: Pending) -> None:
        """Count an event whose hook has failed for the last time.

        If the plugin's table shows that events must not be lost, the event is also set aside.
        """
        if isinstance(pending, Lost):  # it stands for events that are counted already
            return
        put_aside = self._keep_copy
        if not self._is_resynced(pending):
            put_aside = self._put_failed_aside
            self._dropped += 1
            self._metrics.count(f"plugin.lost.{self.plugin.name}")
        if self.plugin.durable or self.plugin.options.event_retries:
            _ = Deferred.fromCoroutine(put_aside(pending))

    def _is_resynced(self, pending: Pending) -> bool:
        """Whether `resync_members` repeats this event after a failure, so that it is not lost."""
        return self._resync is not None and self._resync.follows(pending)

    async def _keep_copy(self, pending: Pending) -> None:
        """Store an event that is repeated, because it may cease to be true before it succeeds."""
        log.warning(
            "plugin %s: resync_members repeats %s while it is still true; the event is noted%s",
            self.plugin.name,
            call_for(pending),
            await set_aside(pending, self.plugin.agent),
        )

    async def _put_failed_aside(self, pending: Pending) -> None:
        log.warning(
            "plugin %s: %s is not repeated, with event_retries = %d; the event is set aside%s",
            self.plugin.name, call_for(pending), self.plugin.options.event_retries,
            await set_aside(pending, self.plugin.agent),
        )  # fmt: skip

    async def _put_aside(self, pending: Pending) -> None:
        log.error(
            "plugin %s: its process has ended %d times during %s; the event is set aside%s",
            self.plugin.name, CRASHES_MAX, call_for(pending),
            await set_aside(pending, self.plugin.agent),
        )  # fmt: skip

    def _event_ended(self, hook: str, result: HookResult) -> None:
        if result.retry_in is None:
            self._note_outcome(hook, result)
        if self._resync is not None:
            has_succeeded = result.outcome is Outcome.DONE
            self._resync.hook_ended(has_succeeded=has_succeeded, retry_in=result.retry_in)

    def _note_outcome(self, hook: str, result: HookResult) -> None:
        has_failed = result.outcome is not Outcome.DONE
        self._failing_hooks.note(hook, has_failed=has_failed, error=self._tally.last_error)

    def _record(self, streak: FailureStreak, result: HookResult) -> None:
        """Count a hook's failure in `streak`, or reset it on success; log pauses and recovery."""
        if result.outcome is not Outcome.DONE:
            streak.length += 1
            if streak.rest:
                log.warning(
                    "plugin %s: failing, %d consecutive calls failed; next one in %g s",
                    self.plugin.name, streak.length, streak.rest,
                )  # fmt: skip
        elif streak.length:
            if streak.rest:
                log.info("plugin %s: works again", self.plugin.name)
            streak.length = 0

    def _check_drained(self) -> None:
        if (
            self._state is PluginState.DRAINING
            and not self._caller.is_busy
            and not self._mailbox
            and self._change is None
            and self._drained is not None
        ):
            self._enter(PluginState.DRAINED)
            drained, self._drained = self._drained, None
            drained.callback(None)

    def _give_up(self) -> None:
        """End a stopping plugin's time for events: cancel its hooks, and drop what still waits.

        An event whose hook is cancelled waits again. So it reaches the plugin that replaces this
        one, or stays in a durable mailbox, or is counted with the others.
        """
        drained, self._drained = self._drained, None
        self._has_given_up = True
        self._next.cancel()
        self._take_back()
        if isinstance(self._handling, Delivery):
            self._handling.put_back()
        waiting = len(self._mailbox)
        if waiting and self.plugin.durable:
            log.info("plugin %s: stopping, %d waiting events are kept", self.plugin.name, waiting)
        elif waiting:
            self._mailbox.empty()
            self._dropped += waiting
            self._metrics.count(f"plugin.lost.{self.plugin.name}", waiting)
            log.warning(
                "plugin %s: stopping, %d waiting events are dropped", self.plugin.name, waiting
            )
        if self._change is not None:
            change, self._change = self._change, None
            change.end()
        if self._state is PluginState.DRAINING:
            self._enter(PluginState.DRAINED)
        self._caller.cancel_all()
        # Only now, so that the plugin's hooks are cancelled before `stop` is called.
        if drained is not None:
            drained.callback(None)
