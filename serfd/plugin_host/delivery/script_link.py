"""`ScriptLink`: what the host and the plugin `script` or `webhook` exchange beside the hooks.

Those bundled plugins can work in the background: their hooks queue a script's run or a post, and
return. They use this link to report waiting and failed work, which then appears in the plugin's
counters and in its logbook. A script's event stays *open* until its last run has ended, and the
records of its runs are its `Fate`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred

from serfd.agent.event_outcomes import OutcomeState
from serfd.agent.fate import Runs
from serfd.agent.mailbox import Delivery
from serfd.base.text import cut, escape_line
from serfd.config.redaction import redacted
from serfd.events import MemberEvent, ServiceEvent, UserEvent
from serfd.plugin_host.delivery.deliveries import Deliveries, DeliveryParts
from serfd.plugin_host.delivery.logbook import id_of
from serfd.plugin_host.delivery.logbook_entries import Logged, SilentExit, UnqueuedEvent
from serfd.plugin_host.delivery.script_runs import PID_FILES, Attempt, ScriptRun, exits_in
from serfd.plugin_host.hook_calls import call_for
from serfd.system.subprocesses.outer_shell import script_group_of, with_exit_file
from serfd.system.subprocesses.process import ProcessResult


class ScriptLink:
    """Lives in the daemon. Only values pass, so that a plugin's own process can use it too."""

    def __init__(self, deliveries: Deliveries, parts: DeliveryParts) -> None:
        self._deliveries = deliveries
        self._tally = parts.tally
        self._plugin = parts.plugin
        self._has_once = parts.plugin.options.once
        self._book = parts.logbook
        self.forgo_retries = parts.policy.forgo_retries
        self.abandon = deliveries.abandon
        self.note_trial = deliveries.note_trial
        self.note_refusal = deliveries.note_refusal
        self._folder: Path | None = None
        self._written_keys: set[int] = set()
        """The events whose next run a later daemon would know of."""
        self.waiting = 0
        """The runs that wait in the plugin's own queues."""

    def count_runs(self, *, added: int, dropped: int) -> None:
        """Count further waiting runs, or fewer if `added` is negative, and lost ones."""
        self.waiting += added
        self._tally.dropped += dropped
        for _ in range(dropped):
            self._tally.overflowed()  # counts one lost event in the metrics

    def note_overflow(self, dropped: int) -> None:
        """Have `serfctl status` tell of runs that a full queue has dropped."""
        self._book.lost += dropped

    # The lanes of scripts.

    def use_state_dir(self, folder: str) -> None:
        """Keep the lanes' files in this directory, which exists."""
        self._folder = Path(folder)
        for name in PID_FILES.values():  # from now on, a script that was left ends at its timeout
            self._plugin.agent.running_for(str(self._folder / name))

    def await_at_stop(self, *, is_awaited: bool) -> None:
        """Say whether a stop waits for the scripts, as it does for a hook."""
        self._deliveries.awaits_scripts = is_awaited

    def follow_skips(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with the id of each event that an operator skips."""
        self._deliveries.skipped = lambda event: listener(id_of(event))

    def busy_lanes(self) -> list[str]:
        """Return the lanes in which a script runs, whoever has started it."""
        return [run.lane for run in self._book.running()]

    def read_exits(self) -> None:
        """Learn how the scripts of earlier daemons have ended, before their lanes go on."""
        if self._folder is not None:
            for token, status in exits_in(self._folder).items():
                self._book.exits[token] = status

    def exit_of(self, token: str) -> int | None:
        """Return the exit status of a script that has ended; None if it was cut off."""
        return self._book.exits.get(token)

    # One event of the plugin `script`, in the order of the steps. `key` is from `take`.

    def take(self, *, has_scripts: bool) -> tuple[int, Runs]:
        """Let the event under way last until `finish`; return its key and its earlier records.

        The key is 0 if there is nothing to do, or if `resync_members` repeats the event by itself.
        """
        deliveries = self._deliveries
        delivery = deliveries.under_way
        if delivery is None or deliveries.makes_up_for(delivery.pending):
            return 0, {}
        delivery.unmark()  # a user's copy of the plugin counts as a hook so far
        if not has_scripts and not delivery.runs:
            return 0, {}
        if self._has_once:  # the hook waits, because the gate needs its result
            deliveries.attempt = Attempt(delivery)
        else:
            deliveries.keep_open(delivery)
        return delivery.key, delivery.runs

    def is_wanted(self, key: int) -> bool:
        """Return whether this instance of the plugin still has an event that is not skipped."""
        delivery = self._delivery(key)
        return delivery is not None and not delivery.is_skipped

    def event_id(self, key: int) -> str:
        """Return the id by which an operator names an event; empty if it is over."""
        delivery = self._delivery(key)
        return "" if delivery is None else id_of(delivery.pending)

    def begin(self, key: int, runs: Runs) -> Deferred[bool]:
        """Store records that say that a script runs; fire with whether it may start now.

        A script that resets its host at once must not find its run still waiting.
        """
        return Deferred.fromCoroutine(self._begin(key, dict(runs)))

    async def _begin(self, key: int, runs: Runs) -> bool:
        delivery = self._delivery(key)
        if delivery is not None:
            await delivery.permit()
        if delivery is None or not self.is_wanted(key):
            return False
        earlier = delivery.runs
        delivery.note_runs(runs)
        is_written = await delivery.runs_written()
        if not self.is_wanted(key):
            delivery.note_runs(earlier)  # or the next instance would take the run for cut off
            return False
        if is_written:
            self._written_keys.add(key)
        return True

    def run(
        self,
        event: MemberEvent | ServiceEvent | UserEvent | str,
        script: str,
        argv: Sequence[str],
        *,
        key: int,
        lane: str,
        token: str,
        kind: str,
        env: dict[str, str],
        **options: Any,
    ) -> Deferred[ProcessResult]:
        """Run a script like `agent.run`, and list it as running until it has ended.

        `event` and `kind` are as for `gave_up`. A run without a record has the key 0. `token` names
        this execution for `exit_of`.
        """
        book = self._book
        agent = self._plugin.agent
        now = agent.wall_clock()
        what: Logged = UnqueuedEvent(kind, cut(event), now) if isinstance(event, str) else event
        if delivery := self._delivery(key):  # the script may get only some of the event's members
            what = delivery.pending
        event_id = id_of(what)
        options["pid_file"] = ""
        if self._folder is not None:
            pid_file = self._folder / PID_FILES[lane]
            options["pid_file"] = str(pid_file)
            agent._agent.pid_files.purposes[pid_file] = event_id
            if key in self._written_keys:  # on a disk that hangs, the shell would hang too
                options["wrap"] = partial(with_exit_file, token, f"{self._folder}/{lane}.exit")
        self._written_keys.discard(key)
        book.runs = book.running()
        result = agent._agent.run(argv, env={**agent._environment, **env}, **options)

        def find_pid() -> int | None:
            if result.called:
                return None
            # A stand-in for `agent.run`, as in the testing kit, may return a plain Deferred.
            pid = getattr(result, "pid", 0)
            return script_group_of(pid) if pid else 0

        def note_exit(ended: ProcessResult) -> ProcessResult:
            status = ended.status or int(ended.timed_out)
            if token:
                book.exits[token] = status
            # A reload has removed or replaced the plugin, so it may never report this failure.
            is_alone = key and key not in self._deliveries.open and not self._has_once
            if is_alone and status and not book.failure_of(what):
                error = f"script '{script}': {ended.status_text}"
                book.give_up(what, 1, error)
                book.outcomes.note(what, OutcomeState.FAILED, error)
            return ended

        book.runs.append(ScriptRun(what, escape_line(script), now, find_pid, lane, event_id))
        return result.addCallback(note_exit)

    def note_runs(self, key: int, runs: Runs) -> bool:
        """Store the records of an event's runs; return whether this instance is to go on."""
        if delivery := self._delivery(key):
            delivery.note_runs(runs)
        return self.is_wanted(key)

    def run_failed(self, key: int, attempts: int, error: str, *, is_silent: bool) -> None:
        """List an open event's error now, although other runs or a repeat are still to come."""
        if delivery := self._deliveries.open.get(key):
            self._book.run_failed(key, attempts, redacted(error))
            if not is_silent:
                self._deliveries.list_early(delivery, redacted(error))

    def finish(
        self, key: int, state: str, detail: str, *, for_retry: Runs, is_silent: bool, is_lost: bool
    ) -> None:
        """End an event; `state` is an `OutcomeState`'s value, and `detail` has no output."""
        outcome = OutcomeState(state)
        detail = redacted(detail)
        if not self._has_once:
            self._deliveries.finish(
                key, outcome, detail, for_retry, is_silent=is_silent, is_lost=is_lost
            )
        elif delivery := self._delivery(key):
            self._book.outcomes.note(delivery.pending, outcome, detail)

    def _delivery(self, key: int) -> Delivery | None:
        if not self._has_once:
            return self._deliveries.open.get(key)
        delivery = self._deliveries.under_way
        return delivery if delivery is not None and delivery.key == key else None

    # Posts, and runs without a record.

    def gave_up(
        self,
        event: MemberEvent | ServiceEvent | UserEvent | str,
        error: str,
        attempts: int,
        *,
        is_lost: bool,
        is_silent: bool = False,
        kind: str = "post",
    ) -> None:
        """List a run or a post that has failed although no hook has.

        If it was for no event from the mailbox, `event` describes it, and the list calls it `kind`.
        With `is_lost`, it is also counted, and a durable plugin's event is set aside.
        `is_silent` marks the run of a script that may merely have declined the event; it is listed
        apart from the failures.
        """
        book = self._book
        error = redacted(error)
        self.count_runs(added=0, dropped=int(is_lost))
        now = self._plugin.agent.wall_clock()
        what = UnqueuedEvent(kind, cut(event), now) if isinstance(event, str) else event
        if is_silent:
            book.silent_exits.append(SilentExit(what, now, error))
        elif isinstance(event, str):
            book.give_up(what, attempts, error)
        elif not self._deliveries.makes_up_for(event):
            # Nothing will repeat the event, as `resync_members` would.
            if is_lost and self._plugin.durable:
                line = f"it has given up {call_for(event)}; the event is set aside"
                self._deliveries.set_aside(event, error, line)
            other = book.failure_of(event)
            if other and error != other.error:  # another script has failed for the same event
                error = f"{other.error}; {error}"
            why = "it has failed in the background, so serfd does not know what followed"
            book.give_up(event, attempts, error, outdated=why)

    def note_outcome(self, event: UserEvent, state: str, detail: str) -> None:
        """Note an event's state for `serfctl event -wait`; `state` is an `OutcomeState`'s value."""
        # From now on, a hook's return no longer counts as the outcome. Bundled plugins begin with
        # this flag set, but a user's copy of one does not.
        self._deliveries.reports_outcomes = True
        book = self._book
        # An event that was given up stays failed, even if a script that outlasts its hook succeeds.
        is_listed = state == "handled" and not book.is_fire_and_forget and book.failure_of(event)
        if not is_listed or self.is_queued(event):
            book.outcomes.note(event, OutcomeState(state), redacted(detail))

    def note_stderr(self, text: str) -> None:
        """Add a script's error output to the failure of the hook that waits for it.

        Only administrators see that, whereas the hook's own error reaches alerts.
        """
        if attempt := self._deliveries.attempt:
            attempt.output = text
            delivery = attempt.delivery
            self._deliveries.list_early(delivery, attempt.error)
            if attempt.hook_error:  # the hook has ended before its script
                self._book.amend_error(delivery.pending, delivery.key, attempt.error)

    def claim_only(self, filters: Sequence[str]) -> None:
        """Tell the host the filters of the events for which the plugin has scripts."""
        self._deliveries.reports_outcomes = True
        self._deliveries.note_filters(filters)

    def arrived_at(self) -> float:
        """Return when the event under way reached this member, in seconds since 1970."""
        under_way = self._deliveries.under_way
        if under_way is None:
            return self._plugin.agent.wall_clock()
        return self._deliveries.arrived_at(under_way.key)

    def is_queued(self, event: UserEvent) -> bool:
        """Return whether an event still waits in the mailbox, or is under way."""
        return event in self._deliveries.queued.values()

    def was_coalescing(self, event: UserEvent) -> bool:
        """Return whether the last daemon was still coalescing this stored event at its end."""
        return self._deliveries.mailbox.was_coalescing(event)
