"""`Holder`: starts a resource when this node becomes its owner, and stops it afterwards.

`Owners` decides which member owns a resource. A `Holder` carries that out on this node in steps:
each step takes or releases the resource, and is repeated until it succeeds. `HolderState` decides
which step is next.
"""

import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from typing import Any, Generic, Protocol, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred

from serfd.agent.view.selection import Selection
from serfd.arguments import checked, checks_arguments
from serfd.config.durations import Seconds
from serfd.config.redaction import redacted
from serfd.errors import ConfigError
from serfd.host.api.plugin_agent import PluginAgent
from serfd.net.timer import Timer
from serfd.ownership.lease import Lease
from serfd.ownership.lease_problems import GRACE, subject_of
from serfd.ownership.owners import Owners
from serfd.ownership.protocol.holder_state import HolderState
from serfd.ownership.protocol.values import ALLOWANCE, TERM
from serfd.ownership.rules import check_lease, check_voters
from serfd.problems import NodeProblem, ProblemSlot
from serfd.subprocesses.command import Command, argv_of
from serfd.subprocesses.process import KILL_AFTER, last_lines
from serfd.toolkit.common_settings import common_settings

RETRY_MAX = 60.0
"""The longest pause between two attempts to take or release a resource, in seconds."""
TIMEOUT = 30.0
"""The default for the seconds that a resource's `gained` or `lost` program may run."""
OUTPUT_MAX = 2048
"""How many bytes from the end of a failed command's stdout, and of its stderr, are logged."""
SHOWN_MAX = 100
"""The most characters of a failed command that the log shows."""
LOOK_INTERVAL = 0.1
"""Seconds between two checks whether a program that an earlier daemon left running has ended."""


class OwnedSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a resource that belongs to one member, common to all plugins."""

    gained: Command = ()
    """A program to run when this node becomes the holder, and again until it succeeds."""

    lost: Command = ()
    """A program to run when this node is no longer the holder, and again until it succeeds."""

    timeout: Seconds = Seconds(TIMEOUT)
    """How long `gained` or `lost` may run. While `lost` fails, the next holder waits this long."""

    tags: dict[str, str] = {}
    """Only members with these tags may hold the resource; each value is a regular expression that
    must match whole."""

    settle: Seconds = Seconds(10.0)
    """How long a member must have been in the cluster before it may replace the holder."""

    quorum: int | str = 0
    """The votes that a member needs to hold the resource: a number, or `"majority of 5"`."""

    prefer: tuple[str, ...] = ()
    """The names of members that hold the resource whenever they are present, best one first."""

    sticky: bool = False
    """Whether the resource stays with its holder when a better-placed member returns."""

    lease: Seconds = Seconds(TERM)
    """With `quorum`: how long the holder keeps the resource when no quorum answers it."""

    allowance: Seconds = Seconds(ALLOWANCE)
    """With `quorum`: how long the next holder waits after the old holder's `lease` has expired, so
    that the old one can stop the resource."""

    witnesses: tuple[str, ...] = ()
    """The names of members that vote for `quorum` but never hold the resource. They need no
    settings."""

    alone_after: Seconds = Seconds(0.0)
    """Without `quorum`: a node that meets no member for this long after its start takes the
    resource alone."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        if self.timeout <= 0:
            raise ValueError("timeout must be longer than 0")
        if self.settle < 0:
            raise ValueError("settle must not be negative")
        common = _common(self)
        check_voters(self.quorum, common.witnesses, common.alone_after, self.prefer)
        check_lease(common.lease, common.allowance)
        Selection(tags=self.tags)

    def owners(self, agent: PluginAgent) -> Owners:
        """Return a new `Owners`, which elects the resource's owner by these settings."""
        common = _common(self)
        agent.registry.note_resource()
        return Owners(
            agent, tags=self.tags, settle=self.settle, quorum=self.quorum, prefer=self.prefer,
            sticky=self.sticky, lease=common.lease, allowance=common.allowance,
            witnesses=common.witnesses, alone_after=common.alone_after,
        )  # fmt: skip


def _common(settings: OwnedSettings) -> OwnedSettings:
    """Return the settings, with the default for each field that a subclass has redefined."""
    if type(settings) is OwnedSettings:
        return settings
    return common_settings(settings, OwnedSettings(), shared=())


class HolderError(Exception):
    """A resource cannot be taken or released now; the message, which is logged, says why."""


class Holder:
    """Takes and releases one resource. Never does both at the same time."""

    @checked
    def __init__(
        self,
        agent: PluginAgent,
        name: str,
        *,
        take: Callable[[], Awaitable[object]],
        release: Callable[[], Awaitable[object]],
        changed: Callable[[], object] = lambda: None,
        retry_max: float = RETRY_MAX,
        lease: Lease | None = None,
        timeout: float = TIMEOUT,
        stepped: Callable[[], object] = lambda: None,
    ) -> None:
        """Create the holder in the plugin's `__init__` or later.

        Args:
            agent: the plugin's agent.
            name: what the log calls the resource.
            take: takes the resource. It may raise HolderError, and must do no harm if this node has
                the resource already.
            release: releases it in the same way. It is called at the start too, because this node
                may have ended while it had the resource.
            changed: is called when `is_held` has changed.
            retry_max: the longest pause after a failure, in seconds.
            lease: is kept until `release` has ended, so that the next holder starts only then.
            timeout: seconds for which the lease is kept while `release` fails, and that a program
                of `run` may take.
            stepped: is called when a step has begun or ended.
        """
        self._agent, self._name, self._lease = agent, name, lease
        self._state = HolderState(timeout=timeout, retry_max=retry_max)
        self._timeout = timeout
        self._pid_file = _pid_file(agent, name)
        self._has_begun = False
        self._steps = {True: take, False: release}
        self._changed, self._stepped = changed, stepped
        self._repeated: Callable[[], Awaitable[object]] | None = None
        """A function passed to `repeat`, such as `gained`, that is due while the resource is
        held."""
        self._problem = ProblemSlot(agent.report_problem)
        self._waiting: list[Deferred[None]] = []
        self._retry_max = retry_max
        self._logged_at = -math.inf
        """When a failure to take or release the resource was last logged."""
        self._retry_timer = Timer.in_plugin(agent, self._retry)
        self._failing_since = math.inf
        """When the first failed attempt to take the resource began, since it was last taken;
        infinite if none has failed."""
        self._outage_timer = Timer.in_plugin(agent, self._report_outage)
        if lease is not None:
            lease.set_acted(self, has_acted=False)
            lease.when_abandoned(self._abandon)

    @property
    def is_held(self) -> bool | None:
        """Whether this node has the resource; None at first, and while taking or releasing it."""
        return self._state.is_held

    @property
    def error(self) -> str:
        """Why the last `take` or `release` failed; empty after a success."""
        return self._state.error

    @property
    def has_failed_start(self) -> bool:
        """Whether the last finished call was `take`, and has failed."""
        return self._state.has_failed_start

    @property
    def has_acted(self) -> bool:
        """Whether `take` or `release` has ever succeeded."""
        return self._state.has_acted

    @property
    def state(self) -> str:
        """The resource's state on this node: `held`, `released`, `taking` or `releasing`."""
        if self.is_held is None:
            return "taking" if self._state.is_wanted else "releasing"
        return "held" if self.is_held else "released"

    @property
    def is_running(self) -> bool:
        """Whether this node has the resource, or is taking or releasing it."""
        return self._state.is_busy or bool(self.is_held)

    @property
    def keeps_lease(self) -> bool:
        """Whether the resource needs its lease: `is_running`, except while a release is retried."""
        return self._state.is_running

    @property
    def stuck_for(self) -> float:
        """Seconds for which the resource counts as running after a failed or abandoned release."""
        return self._state.stuck_for(self._agent.reactor.seconds())

    def want(self, *, is_wanted: bool) -> None:
        """Take the resource if `is_wanted`, else release it, once any running call has ended."""
        if self._state.want(is_wanted=is_wanted):
            if self._state.is_busy:
                self._use_lease()
            self._start()

    def gone(self) -> None:
        """Report that the resource has vanished from this node; it is taken again if wanted."""
        if self.is_held:
            self._state.is_held = False
            self._changed()
            self._start()

    def repeat(self, step: Callable[[], Awaitable[object]]) -> None:
        """While the resource is held, call `step` once more, and retry until it succeeds."""
        self._repeated = step
        self._start()

    async def run(self, command: Command) -> None:
        """Run a command, unless it is empty, for `take` or `release`, as `run_command` does.

        If the command outlasts serfd or the plugin, the next `Holder` of this name waits for it
        before doing anything. That needs `state_dir`.
        """
        if not command:
            return
        # What still runs here could not be killed. It must not keep the resource from stopping.
        pid_file = self._pid_file if self._program_age() is None else ""
        await command_output(self._agent, self._name, command, self._timeout, pid_file=pid_file)

    async def settled(self) -> None:
        """Wait until no `take` or `release` is running. A failed one is still retried later."""
        if self._state.is_busy:
            done: Deferred[None] = Deferred()
            self._waiting.append(done)
            try:
                await done
            except CancelledError:
                self._abandon()
                raise

    def _abandon(self) -> None:
        if self._state.is_busy:
            self._state.is_abandoned = True
            self._use_lease()

    def _has_work(self) -> bool:
        return self._state.needs_step or (self._state.is_wanted and bool(self._repeated))

    def _start(self) -> None:
        self._retry_timer.cancel()
        if not self._state.is_busy and self._has_work():
            self._state.is_busy = True
            # Not in a hook: a step may take longer than a hook may, and must not be cut off.
            _ = self._agent.as_task(self._work()).addBoth(self._done)

    def _retry(self) -> None:
        # A reload replaces the resource while `lost` fails, and the new `Holder` takes it again. If
        # this one went on, its `lost` would stop what the new one has started.
        if self._lease is not None and self._lease.is_replaced:
            self._set_problem("")
        else:
            self._start()

    async def _work(self) -> None:
        state = self._state
        if not self._has_begun:
            self._has_begun = True
            await self._await_earlier_program()
        while self._has_work():
            goal, was_held = state.is_wanted, state.is_held
            # A step that begins now makes up for a repetition that was asked for before.
            repeated, self._repeated = self._repeated if goal and was_held else None, None
            began = self._agent.reactor.seconds()
            state.begin_step(began, is_repetition=repeated is not None)
            if state.is_held is not was_held:
                self._changed()
            self._use_lease()
            try:
                await (repeated or self._steps[goal])()
            except Exception as error:  # noqa: BLE001 - logged; the step is repeated
                if repeated is not None:
                    self._repeated = repeated
                elif goal:
                    self._failing_since = min(self._failing_since, began)
                pause = self._failed(error)
                if state.is_step_wanted:
                    self._retry_timer.set(pause)
                    return
            else:
                self._succeeded()

    async def _await_earlier_program(self) -> None:
        """Wait until a `gained` or `lost` that an earlier daemon left running ends or times out.

        Suppose that serfd on n1 is killed during a slow `gained`. If the next serfd ran `lost` at
        once, `gained` would finish afterwards, and the resource would run on n1 and n2 for good.
        """
        if self._program_age() is None:
            return
        log = self._agent.logger
        log.warning("%s: waiting for a program from before the start", self._name)
        self._use_lease()
        while (age := self._program_age()) is not None:
            if age > self._timeout + KILL_AFTER + 1:
                log.error("%s: that program has not ended after %.0f s", self._name, age)
                return
            await self._agent.sleep(LOOK_INTERVAL)

    def _program_age(self) -> float | None:
        return self._agent.running_for(self._pid_file) if self._pid_file else None

    def _succeeded(self) -> None:
        state, was_held, was_taken = self._state, self._state.is_held, self._state.was_taken
        state.step_succeeded()
        if state.is_held:
            self._failing_since = math.inf
        self._set_problem("")
        if was_taken:
            text = f"{self._name}: {'taken' if state.is_taking else 'released'}"
            self._agent.logger.info("%s", text)
            self._agent.record("owner", text)
        if state.is_held is not was_held:
            self._changed()

    def _failed(self, error: Exception) -> float:
        """Report a failed `take` or `release`; return the seconds until the next attempt."""
        state, before = self._state, self.error
        pause = state.step_failed(redacted(str(error)) or type(error).__name__)
        what = f"{self._name}: cannot be {'taken' if state.is_taking else 'released'}: {self.error}"
        details = {} if isinstance(error, HolderError) else {"details": error}
        next_one = f"; next attempt in {pause:g} s" if state.is_step_wanted else ""
        self._agent.failed(what)
        self._set_problem(what)
        # With a short `retry_max`, the same failure is logged once a minute only.
        now = self._agent.reactor.seconds()
        if self.error != before or pause < self._retry_max or now > self._logged_at + RETRY_MAX - 1:
            self._logged_at = now
            self._agent.logger.error("%s%s", what, next_one, extra=details)
        return pause

    def _set_problem(self, what: str) -> None:
        """List the failure `what` as this resource's problem, or end the problem if it is empty.

        A start that has been failing for longer than a failover may take is an outage.
        """
        agent, lease = self._agent, self._lease
        outage_at = math.inf
        if what and self._state.has_failed_start and not self.is_held:
            memory = TERM + ALLOWANCE if lease is None else lease.terms.memory
            outage_at = self._failing_since + memory + GRACE
        is_outage = agent.reactor.seconds() >= outage_at
        self._outage_timer.set_at(math.inf if is_outage else outage_at)
        problem = NodeProblem(
            "owner", f"{agent.plugin} {what}",
            "remove the cause, which the log shows; serfd keeps trying",
            subject=subject_of(agent, self._name) if lease is None else lease.subject,
            is_outage=is_outage,
        )  # fmt: skip
        self._problem.set(problem if what else None)
        if lease is not None:
            lease.set_error(self, self.error if what else "", outage_at=outage_at)

    def _report_outage(self) -> None:
        if (problem := self._problem.current) is not None:
            self._problem.set(replace(problem, is_outage=True))

    def _use_lease(self) -> None:
        if self._lease is not None:
            is_starting = self._state.is_starting
            self._lease.use(
                self, is_running=self.keeps_lease, is_starting=is_starting, stuck_for=self.stuck_for
            )
            self._lease.set_acted(self, has_acted=self.has_acted)
        self._stepped()

    def _done(self, result: Any) -> None:
        self._state.rest()
        self._use_lease()
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            if not done.called:  # the hook that waited was cancelled
                done.callback(None)


def _pid_file(agent: PluginAgent, name: str) -> str:
    """Return the path of the pid file for a holder's program; empty without a `state_dir`."""
    digest = sha256(ascii(name).encode()).hexdigest()[:16]
    try:
        return str(agent.state_dir / f"holder-{digest}.pid")
    except ConfigError:
        return ""


class OwnedThing(Protocol):
    """What `OwnedThings` needs of each resource."""

    owners: Owners

    @property
    def settings(self) -> OwnedSettings:
        """The resource's settings, which a reload compares with the new ones."""

    async def settled(self) -> None:
        """Wait until the resource is neither being taken nor being released."""


T = TypeVar("T", bound=OwnedThing)
S = TypeVar("S", bound=OwnedSettings)


@checks_arguments
class OwnedThings(dict[str, T], Generic[S, T]):
    """All resources of a plugin, by name."""

    @checked
    def __init__(self, make: Callable[[str, S], T], settings: Mapping[str, S]) -> None:
        """Create each resource with `make(name, settings)`; it then starts and stops itself."""
        super().__init__({name: make(name, each) for name, each in settings.items()})
        self._make = make

    def first_tags(self) -> Mapping[str, str]:
        """Return tags that name the resources this node cannot serve yet; for hook `first_tags`."""
        tags: dict[str, str] = {}
        for thing in self.values():
            tags |= thing.owners.first_tags(besides=tags)
        return tags

    async def release(self) -> None:
        """Release all of the plugin's resources; for the hooks `leaving` and `stop`."""
        await _release(list(self.values()))

    async def reload(self, settings: Mapping[str, S]) -> None:
        """Release the resources whose settings have changed, and take them with the new ones."""
        old = {name: each for name, each in self.items() if settings.get(name) != each.settings}
        reserved = {name: each.owners.reserve() for name, each in old.items() if name in settings}
        try:
            await _release(list(old.values()))
        finally:  # even if a program takes longer than the hook may
            for name, each in old.items():
                each.owners.close()
                del self[name]
            for name in settings.keys() - self.keys():
                self[name] = self._make(name, settings[name])
            for name, end in reserved.items():
                end(self[name].owners)


async def _release(things: Sequence[OwnedThing]) -> None:
    for thing in things:
        await thing.owners.release()
    try:
        for thing in things:
            await thing.settled()
    except CancelledError:
        for thing in things:
            thing.owners.abandon()
        raise


async def run_command(agent: PluginAgent, name: str, command: Command, timeout: float) -> None:
    """Run a command for a resource, if there is one.

    If it fails, log the end of its output and raise HolderError.
    """
    if command:
        await command_output(agent, name, command, timeout)


async def command_output(
    agent: PluginAgent, name: str, command: Command, timeout: float, *, pid_file: str = ""
) -> bytes:
    """Run a resource's command like `run_command`, and return the end of its stdout."""
    argv = argv_of(command)
    shown = _without_arguments(command)
    shown = shown if len(shown) <= SHOWN_MAX else f"{shown[:SHOWN_MAX]}..."
    try:
        result = await agent.run(argv, timeout=timeout, output_max=OUTPUT_MAX, pid_file=pid_file)
    except OSError as error:
        raise HolderError(f"{shown}: {error.strerror}") from None
    if result.status == 0 and not result.timed_out:
        return result.stdout
    for line in last_lines(result.stdout + result.stderr):
        agent.logger.error("%s: %s", name, line)
    how = f"not finished after {timeout:g} s" if result.timed_out else result.status_text
    raise HolderError(f"{shown}: {how}")


def _without_arguments(command: Command) -> str:
    """Return a command as errors name it: without its arguments, which may hold a secret."""
    words = command.split() if isinstance(command, str) else command
    if isinstance(command, str) and not re.match(r"\s*[\w./-]+(\s|$)", command):
        return "its shell command"
    return f"{words[0]} ..." if len(words) > 1 else words[0]
