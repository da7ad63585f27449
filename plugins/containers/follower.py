"""`Follower`: knows the containers of an engine, both those that run and those that have ended.

An event only causes a comparison with the engine's whole list, and the details of its container are
read again. So it does not matter in which order events come, what they claim, or which were missed
while a connection was down. The exceptions are the events of a stop, which the engines show nowhere
else. Each new connection therefore asks for the past ones.

Times are on the reactor's clock unless stated otherwise.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from serfd.hooks import Agent, Backoff, Bucket, Timer
from serfd.hooks._bundled import Tasks

from .ended import Ended
from .engine import Container, Engine, EngineError, EngineEvent, Listed
from .exits import Exits
from .stops import Polls, Signals, StopSigns

RETRY = Backoff(first=0.1, longest=2.0)
"""The pauses, in seconds, before the plugin reconnects to the engine, or asks again for a list of
containers that still lacks one that has started."""
PING_INTERVAL = 5.0
"""Seconds after which a quiet engine is asked whether it still answers."""
COMPARISONS_MAX = 5.0
"""How often per second, on average, the plugin may compare its containers with the engine's list.
This limits the load while a container crashes in a loop."""
LAG = 1.0
"""Seconds that the plugin waits before it looks again, because Podman announces things early: it
opens the event stream before it has subscribed to events, and reports a health check before it has
stored the result."""
AFTER_EXIT = (0.005, 0.015, 0.03, 0.06)
"""Seconds after the exit of a container's process at which its details are read again."""
UNREADABLE_PAUSE = 30.0
"""Seconds between requests for the details of a container after such a request has failed. If the
container is stuck, each request holds up all other containers for the setting `timeout`."""

_BURST = 20.0
_WITHOUT_EFFECT = (
    "archive-path", "attach", "cleanup", "commit", "copy", "create", "detach", "exec", "export",
    "extract-to-dir", "init", "mount", "resize", "sync", "top", "unmount",
)  # fmt: skip
"""The prefixes of the actions in events that change nothing in a container's details."""


@dataclass(eq=False, repr=False)
class Follower:
    """Tracks an engine's containers, and calls `changed` whenever it may have news.

    News is a change of a container, or that the engine has stopped or resumed answering.
    """

    agent: Agent
    changed: Callable[[], None]

    def __post_init__(self) -> None:
        self.containers: Mapping[str, Container] = {}
        """The latest details of the running containers, by id."""
        self.has_compared = False
        """Whether the engine has answered a whole comparison, so that `containers` is known."""
        self.ended = Ended()
        self.signs = StopSigns()
        self._past_events_since = inf
        """From when on to ask Podman for past events, in seconds since 1970."""
        self._survey_at = inf
        self.outage = ""
        """Why the engine does not answer; empty while it does."""
        self._watched_pids: Mapping[str, int] = {}
        """Only of the containers that offer an instance, by container id."""
        self._exits = Exits(self.agent.reactor, self._exited)
        self._listed: Mapping[str, Listed] = {}
        """The engine's latest list of running containers, by id; `containers` has their details."""
        self._stale_ids: set[str] = set()
        self._started_but_unlisted: dict[str, int] = {}
        """By id, how many of the engine's lists have lacked the container since its start event."""
        self._signals = Signals()
        self._polls = Polls()
        self._look_times: dict[str, list[float]] = {}
        """By id, the times at which to look whether the details of a container have changed."""
        self._unreadable: dict[str, str] = {}
        self._retry_unreadable_at = inf
        self._compare_at = inf
        self._comparisons = Bucket(COMPARISONS_MAX, _BURST)
        self._connection = Tasks(self.agent.logger)
        self._idle_wait: Deferred[bool] = succeed(result=False)

    def resume(self, containers: Iterable[str], since: float) -> None:
        """Plan to find out what has happened to these containers while the plugin was not running.

        `containers` are ids, and `since` is the time of the last news of them, in seconds since
        1970.
        """
        self.ended.to_read_next.update(containers)
        self._past_events_since = since

    def follow(self, engine: Engine, interval: float) -> None:
        """Follow this engine's events, and read its container list at least every `interval` s."""
        self._connection.cancel()
        _ = self._connection.start(self._stay_connected(engine, interval), "following the engine")

    def stop(self) -> None:
        """Close the connections to the engine, and stop watching the containers' processes."""
        self._connection.cancel()
        self._exits.watch({})

    def attend_to(self, containers: Iterable[Container]) -> None:
        """Watch only these containers for health checks and for the exit of their process."""
        self._watched_pids = {container.id: container.pid for container in containers}
        self._exits.watch(self._watched_pids)

    def stopping(self) -> Mapping[str, float]:
        """Return the ids of the running containers that have been sent their stop signal.

        Each id maps to the reactor time until which the container counts as stopping.
        """
        return self._signals.stopping(self.containers, self._now)

    def unreadable(self) -> dict[str, str]:
        """Return why the engine gives no details of some containers in its list, by their names."""
        return {
            self._listed[container].name: f"the engine does not describe it: {why}"
            for container, why in self._unreadable.items()
            if container in self._listed
        }

    @property
    def _now(self) -> float:
        return float(self.agent.reactor.seconds())

    async def _stay_connected(self, engine: Engine, interval: float) -> None:
        failures = 0
        while True:
            began = self._now
            try:
                await self._follow_events(engine, interval)
            except CancelledError:
                raise
            except EngineError as error:
                self.signs.connection_lost()
                if str(error) != self.outage:
                    self.outage = str(error)
                    self.changed()
            except Exception as error:  # noqa: BLE001 - the instances must not go stale unnoticed
                self.agent.logger.error("a comparison failed", extra={"details": Failure()})
                self.agent.failed(repr(error))
            failures = 1 if self._now - began > RETRY.longest else failures + 1
            await self.agent.sleep(RETRY.pause(failures))

    async def _follow_events(self, engine: Engine, interval: float) -> None:
        """Keep the containers up to date with the engine, until it ends its stream of events."""
        # This gets one entry when the stream ends: its Failure, or None.
        ended: list[Failure | None] = []

        def end(outcome: Failure | None) -> None:
            ended.append(outcome)
            # Note the loss now, and not only when the loop's request fails. With systemd's socket
            # activation, that request may wait and be answered by the restarted engine.
            if not (outcome and outcome.check(CancelledError)):
                self.signs.connection_lost()
                self.changed()
            self._wake()

        async def follow_containers() -> None:
            try:
                await engine.events("container", self._happened)
            except Exception:  # noqa: BLE001 - raised again after the loop below
                end(Failure())
            else:
                end(None)

        # The streams are not awaited, because some versions of Podman begin them only with an
        # event.
        tasks = Tasks(self.agent.logger)
        _ = tasks.start(follow_containers(), "following the events of containers")
        _ = tasks.start(self._follow_networks(engine), "following the events of networks")
        try:
            await engine.identify()
            self.signs.is_podman = engine.is_podman
            _ = tasks.start(self._recall_stops(engine), "asking for past events")
            # Events may have been missed, so all details are read again.
            self.ended.to_read_next.update(self.ended.containers)
            self._stale_ids = {*self._listed}
            self._look_times.clear()
            self._compare_at = self._survey_at = self._now
            pause_after_comparison = LAG
            # Each pass does the most urgent thing that is due: a comparison, a look, a poll, a
            # survey, one ended container, or else a wait.
            while not ended:
                if self._compare_at <= self._now and self._comparisons.take(self._now):
                    self._compare_at = self._now + pause_after_comparison
                    pause_after_comparison = interval
                    awaited, self._started_but_unlisted = self._started_but_unlisted, {}
                    # These containers have got a stop signal, which may be part of Docker's own
                    # shutdown. If the engine still answers this comparison, it was not.
                    signalled = {*self.signs.unconfirmed_stops}
                    await self._compare(engine)
                    # Compare again when a container no longer counts as stopping.
                    self._compare_at = min(
                        self._compare_at, self._retry_unreadable_at, *self.stopping().values()
                    )
                    if not ended:
                        self.outage = ""
                        self.signs.is_docker_lost = False
                        self.signs.unconfirmed_stops -= signalled
                    self.changed()
                    await self._await_list(engine, awaited)
                elif due := [
                    identity for identity, at in self._look_times.items() if at[0] <= self._now
                ]:
                    await self._look_at(engine, due[0])
                elif self._poll_at(engine) <= self._now:
                    if await self._list(engine) != self._listed:
                        self._compare_at = self._now
                elif self.has_compared and self._survey_at <= self._now:
                    self._survey_at = self._now + interval
                    await self._survey(engine)
                elif self.ended.to_read_when_idle:
                    await self._read_ended(engine, min(self.ended.to_read_when_idle))
                    self.changed()
                elif await self._stays_quiet(self._poll_at(engine)):
                    await engine.ping()
            failure = ended[0]
            if failure is not None:
                failure.raiseException()
        finally:
            self._idle_wait = succeed(result=False)  # the end of the stream must wake nobody now
            tasks.close()

    async def _follow_networks(self, engine: Engine) -> None:
        # If the engine refuses this stream, the next comparison finds those changes.
        with suppress(EngineError):
            await engine.events("network", self._happened)

    async def _recall_stops(self, engine: Engine) -> None:
        """Ask the engine for the stops of containers that began while serfd was not connected."""
        now = self._now
        wall_time = self.agent.wall_clock()
        events: list[EngineEvent] = []
        self.signs.awaits_past_events = True
        with suppress(EngineError):
            events = await engine.past_events(min(self._past_events_since, wall_time), wall_time)
            self._past_events_since = wall_time
        self.signs.awaits_past_events = False
        for event in events:
            self.signs.add_event(event)
            action, container, signal, time = event
            at = now - (wall_time - time)
            if action == "start":
                self._signals.started(container, at)
            elif signal:
                self._signals.sent(container, None, signal, at)
        if self.stopping() or self.ended.containers:
            self._compare_at = self._now
            self._wake()

    def _happened(self, event: EngineEvent) -> None:
        """Note an engine's event, and plan the comparison or look that it calls for."""
        action, container, signal, _ = event
        self.signs.add_event(event)
        # With Podman, a second `cleanup` shows that the container was stopped and did not crash.
        if action == "cleanup" and container in self.ended.containers:
            self.changed()
        if action == "kill" and signal:
            self._signals.sent(container, self.containers.get(container), signal, self._now)
            if container in self.stopping():
                self.signs.unconfirmed_stops.add(container)
                self.changed()
        elif action == "start":
            self._signals.started(container, self._now)
        if action in ("start", "unpause"):
            self._started_but_unlisted[container] = 0
        if action == "health_status":
            # Podman: after every run of a check. Docker adds the status, and reports only changes.
            if container in self._watched_pids:
                self._look_times.setdefault(container, [self._now + LAG])
                self._wake()
        elif not action.startswith(_WITHOUT_EFFECT):
            self._compare_again(container)
            self._wake()

    def _exited(self, container: str) -> None:
        self._look_times[container] = [self._now + delay for delay in AFTER_EXIT]
        self._wake()

    def _compare_again(self, container: str) -> None:
        if container in self._listed:
            self._stale_ids.add(container)
        self.ended.to_read_next.add(container)
        self._compare_at = self._now

    def _poll_at(self, engine: Engine) -> float:
        return self._polls.due_at if engine.is_podman and self._watched_pids else inf

    async def _stays_quiet(self, poll_at: float) -> bool:
        """Wait for the next event or planned request; return True if the engine is due for a ping.

        That is the case after `PING_INTERVAL` seconds in which nothing has happened.
        """
        compare_at = self._compare_at
        if compare_at <= self._now:
            compare_at = self._now + 1 / COMPARISONS_MAX
        wait = min([compare_at, poll_at, *(at[0] for at in self._look_times.values())]) - self._now
        self._idle_wait = Deferred()
        timer = Timer(self.agent.reactor, partial(self._idle_wait.callback, wait >= PING_INTERVAL))
        timer.set(min(wait, PING_INTERVAL))
        try:
            return await self._idle_wait
        finally:
            timer.cancel()

    def _wake(self) -> None:
        if not self._idle_wait.called:
            self._idle_wait.callback(result=False)

    async def _look_at(self, engine: Engine, container: str) -> None:
        """Read one container's details, and plan a comparison if they have changed."""
        if later := self._look_times.pop(container)[1:]:
            self._look_times[container] = later
        known = self.containers
        if container not in known:
            return
        # After an error, the comparison finds out whether the container or the engine is at fault.
        with suppress(EngineError):
            details = await self._inspect(engine, container)
            if details == known[container]:
                return
            if details is None:  # at once: Podman answers no list while it cleans up
                self.containers = {
                    identity: known[identity] for identity in known if identity != container
                }
                self.changed()
        self._compare_again(container)

    async def _inspect(self, engine: Engine, container: str) -> Container | None:
        """Return a container's details, or None if it does not run.

        Either way `self.ended` gets the details.
        """
        details = await engine.inspect(container)
        is_running = details is not None and details.is_running
        known = self.containers.get(container)
        if known and not is_running:
            self.ended.left_the_list(known)
        self.ended.described(container, details)
        return details if is_running else None

    async def _survey(self, engine: Engine) -> None:
        try:
            self.ended.surveyed(await engine.not_running())
        except EngineError as error:
            await engine.ping()  # raises if the whole engine is at fault
            self.agent.logger.warning("cannot list the containers that have ended: %s", error)

    async def _read_ended(self, engine: Engine, container: str) -> None:
        try:
            await self._inspect(engine, container)
        except EngineError:
            await engine.ping()  # raises if the whole engine is at fault
            self.ended.not_described(container)

    async def _list(self, engine: Engine) -> dict[str, Listed]:
        asked_at = self._now
        listed = await engine.running()
        self._polls.answered(asked_at, self._now)
        return listed

    async def _await_list(self, engine: Engine, awaited: Mapping[str, int]) -> None:
        """Plan to read the engine's list again if it lacks a container that is known to run.

        Docker sends its event first, then stores the container, and only then lists it. A request
        for the details waits for all that.
        """
        for container in sorted(awaited.keys() - self.containers.keys()):
            with suppress(EngineError):
                if container not in self._unreadable and await self._inspect(engine, container):
                    lists = self._started_but_unlisted.setdefault(container, awaited[container] + 1)
                    self._compare_at = min(self._compare_at, self._now + RETRY.pause(lists))

    async def _compare(self, engine: Engine) -> None:
        """Read the engine's list, and the details of the containers that have changed."""
        listed = await self._list(engine)
        self.agent.metrics.count("comparisons")
        changed = {
            identity for identity in listed if listed[identity] != self._listed.get(identity)
        }
        self._listed = listed
        found = {
            identity: known for identity, known in self.containers.items() if identity in listed
        }
        if len(found) < len(self.containers):  # at once: reading details may take long
            for known in self.containers.values():
                if known.id not in found:
                    self.ended.left_the_list(known)
            self.containers = dict(found)
            self.changed()
        self._unreadable = {
            identity: why for identity, why in self._unreadable.items() if identity in listed
        }
        # Read the details of the containers that are changed or new, and, when their pause is over,
        # of the unreadable ones.
        self._stale_ids |= changed | (listed.keys() - found.keys() - self._unreadable.keys())
        if self._retry_unreadable_at <= self._now:
            self._stale_ids.update(self._unreadable)
        self._stale_ids.intersection_update(listed)
        for container in sorted(self._stale_ids):
            self._stale_ids.discard(container)
            try:
                details = await self._inspect(engine, container)
                self._unreadable.pop(container, None)
            except EngineError as error:
                await engine.ping()  # raises if the whole engine is at fault
                self._unreadable[container] = str(error)
                self._retry_unreadable_at = self._now + UNREADABLE_PAUSE
                details = None if container in changed else found.get(container)
            if details is None:
                found.pop(container, None)
            else:
                found[container] = details
        self.ended.to_read_next.difference_update(listed)
        self.ended.keep_only_ended(found)
        # Publish the running containers before the ended ones are read, which may take long.
        if self.has_compared and self.ended.to_read_next:
            self.containers = found
            self.changed()
        for container in sorted(self.ended.to_read_next):
            await self._read_ended(engine, container)
        self.containers = found
        self.has_compared = True
        engine.keep_networks(found.values())
        if not self._unreadable:
            self._retry_unreadable_at = inf
