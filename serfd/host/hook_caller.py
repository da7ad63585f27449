"""`HookCaller`: calls the hooks of one plugin, within time limits, and counts how they end.

Whatever a hook raises ends here: as a `HookResult`, in the log and in the plugin's counters.
"""

import logging
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, NamedTuple

from msgspec import Struct
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from serfd.agent.mailbox import Lost, Pending
from serfd.config.durations import Seconds
from serfd.events import Member, MemberEvent, Query, UserEvent
from serfd.host.loader import LoadedPlugin
from serfd.host.stall import StallWatch
from serfd.limits import LimitedLog
from serfd.metrics import Metrics

BLOCKING_MAX = Seconds(0.1)
"""A hook that holds the reactor longer than this is logged."""
ERROR_MAX = 300
"""The most characters of an error that `serfctl plugins` shows."""

_MEMBERS_NAMED = 3
"""The most members that a log line about a call names."""
# The messages of exceptions that Python raises when asyncio is used without its event loop.
_ASYNCIO_ERRORS = ("no running event loop", "await wasn't used with future")

log = logging.getLogger("serfd.hooks.hook_caller")


class HookCall(NamedTuple):
    """A hook to call, and its arguments."""

    hook: str
    arguments: Mapping[str, object] = {}
    """By name; each implementation takes the ones it wants."""
    about: str = ""
    """The arguments as the log shows them."""

    def __str__(self) -> str:
        """`member_join('n1', 'n2')`, for logs."""
        return self.hook + self.about


START, LEAVING, STOP = HookCall("start"), HookCall("leaving"), HookCall("stop")


def hook_of(event: MemberEvent | UserEvent) -> str:
    """Return the name of the hook for an event."""
    return event.name.replace("-", "_") if isinstance(event, MemberEvent) else "user_event"


def call_for(event: Pending | Query) -> HookCall:
    """Return the call that hands an event to a plugin."""
    match event:
        case MemberEvent():
            arguments = {"members": event.members, "before": event.before}
            return HookCall(hook_of(event), arguments, _names(event.members))
        case UserEvent():
            return HookCall(hook_of(event), {"event": event}, f"({event.name!r})")
        case Lost(count):
            return HookCall("events_lost", {"count": count}, f"({count})")
        case Query():
            return HookCall("query", {"query": event}, f"({event.name!r} of {event.source!r})")


class Outcome(Enum):
    """How a call ended."""

    DONE = auto()
    FAILED = auto()
    """It raised, or returned what the hook must not return."""
    TIMED_OUT = auto()


class HookResult(NamedTuple):
    """How a call ended, and what it returned."""

    outcome: Outcome
    answer: Any = None
    """The answer of `query`, bytes, or of `http_request`; None from every other hook."""


class HookCaller:
    """Calls the hooks of one plugin, and its functions that run like hooks."""

    def __init__(
        self, plugin: LoadedPlugin, clock: IReactorTime, metrics: Metrics, watch: StallWatch
    ) -> None:
        """`watch` measures how long the steps of a call hold the reactor."""
        self._name = plugin.name
        self._hooks = plugin.hooks
        self._agent = plugin.agent
        self.settings: Struct | None = plugin.settings
        """What every hook gets as its argument `settings`."""
        self._clock = clock
        self._metrics = metrics
        self._calls_metric = f"plugin.calls.{plugin.name}"
        self._errors_metric = f"plugin.errors.{plugin.name}"
        self._watch = watch
        self._under_way: dict[Deferred[HookResult], Callable[[], None]] = {}
        """The results that are still to come, each with a function that ends its call."""
        self._port_log = LimitedLog(log)
        self.calls = self.errors = self.timeouts = 0
        self.seconds = 0.0
        """The time that calls have held the reactor."""
        self.last_error = "; ".join(plugin.warnings)

    @property
    def is_busy(self) -> bool:
        """Whether a call is under way."""
        return bool(self._under_way)

    def call(self, call: HookCall, limit: float) -> Deferred[HookResult]:
        """Call a hook. The Deferred never fails, and fires within `limit` seconds."""
        result = self.begin(call, limit)
        return result if isinstance(result, Deferred) else succeed(result)

    def begin(self, call: HookCall, limit: float) -> HookResult | Deferred[HookResult]:
        """Do the same as `call`, but return the result itself if the hook has ended already."""
        implementation = self._hooks.get(call.hook)
        if implementation is None:
            return HookResult(Outcome.DONE)
        known = {"agent": self._agent, "settings": self.settings, **call.arguments}
        arguments = {name: known[name] for name in implementation.arguments}
        return self._begin(call, limit, partial(implementation.function, **arguments))

    def call_function(
        self, name: str, function: Callable[[], object], limit: float
    ) -> Deferred[HookResult]:
        """Call a function of the plugin as `call` calls a hook."""
        result = self._begin(HookCall(name, about="()"), limit, function)
        return result if isinstance(result, Deferred) else succeed(result)

    def step(self, call: HookCall, function: Callable[..., object], *arguments: object) -> bool:
        """Call a callback of one of the plugin's ports; return whether it succeeded.

        A stranger can cause such calls, so their errors are logged at a limited rate.
        """
        self.calls += 1
        self._metrics.count(self._calls_metric)
        began = self._watch.begin((self._name, call))
        try:
            function(*arguments)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - logged below, at a limited rate
            now = self._clock.seconds()
            self._port_log(
                logging.ERROR,
                call.hook,
                now,
                "plugin %s: %s failed",
                self._name,
                call,
                exc_info=True,
            )
            self._raised(call, error)
            return False
        else:
            return True
        finally:
            self._measure(began, call)

    def cancel_all(self) -> None:
        """End the calls under way as if their time was up."""
        while self._under_way:  # the end of one call may be that of another
            next(iter(self._under_way.values()))()

    def count_error(self, why: str) -> None:
        """Count an error that no hook has raised, and keep it as the last one."""
        self.errors += 1
        self._keep_error(why)

    def _begin(
        self, call: HookCall, limit: float, function: Callable[[], object]
    ) -> HookResult | Deferred[HookResult]:
        self.calls += 1
        self._metrics.count(self._calls_metric)
        began = self._watch.begin((self._name, call))
        try:
            result = function()
            if not isinstance(result, Awaitable):
                return _done(call, result)
        # SystemExit: sys.exit() in a plugin must not end the daemon.
        except (Exception, SystemExit) as error:
            _add_advice(error)
            log.exception("plugin %s: %s failed", self._name, call)
            return self._raised(call, error)
        finally:
            self._measure(began, call)
        return self._wait_for(result, call, limit)

    def _wait_for(
        self, awaitable: Awaitable[object], call: HookCall, limit: float
    ) -> Deferred[HookResult]:
        """Run the awaitable to its end, or until `limit` seconds are over.

        Then the result is `TIMED_OUT` immediately and the awaitable is cancelled; whatever it does
        after that has no effect on the result.
        """

        def abandon(_: object) -> None:
            """End the call, because its result was cancelled."""
            finish(HookResult(Outcome.FAILED))
            running.cancel()

        result: Deferred[HookResult] = Deferred(abandon)

        def finish(ended: HookResult) -> None:
            if result.called:
                return
            del self._under_way[result]
            if timer.active():
                timer.cancel()
            result.callback(ended)

        def time_out() -> None:
            self.timeouts += 1
            self._keep_error(f"{call} did not finish in time")
            log.error("plugin %s: %s did not finish in time; cancelling it", self._name, call)
            # The result comes first, so that a hook which resists cancelling delays nothing.
            finish(HookResult(Outcome.TIMED_OUT))
            running.cancel()

        def not_cancelled(failure: Failure) -> None:
            log.error(
                "plugin %s: cancelling %s failed", self._name, call, extra={"details": failure}
            )

        self._under_way[result] = time_out
        timer = self._clock.callLater(limit, time_out)
        running = Deferred.fromCoroutine(self._measured(self._ended(awaitable, call, result), call))
        _ = running.addCallbacks(finish, not_cancelled)
        return result

    async def _ended(
        self, awaitable: Awaitable[object], call: HookCall, result: Deferred[HookResult]
    ) -> HookResult:
        """Await the end. An exception after `result` has fired is not an error any more."""
        try:
            return _done(call, await awaitable)
        except (Exception, SystemExit) as error:
            if result.called:
                log.debug("plugin %s: %s has ended", self._name, call, exc_info=True)
                return HookResult(Outcome.FAILED)
            _add_advice(error)
            log.exception("plugin %s: %s failed", self._name, call)
            return self._raised(call, error)

    def _raised(self, call: HookCall, error: BaseException) -> HookResult:
        notes = "".join(f"; {note}" for note in getattr(error, "__notes__", ()))
        self.count_error(f"{call}: {type(error).__name__}: {error}{notes}")
        return HookResult(Outcome.FAILED)

    def _measured(
        self, steps: Coroutine[Any, Any, HookResult], call: HookCall
    ) -> Generator[Any, Any, HookResult]:
        """Run a coroutine step by step, as `await` does, and measure each step."""
        value: Any = None
        error: BaseException | None = None
        while True:
            began = self._watch.begin((self._name, call))
            try:
                awaited = steps.send(value) if error is None else steps.throw(error)
            except StopIteration as ended:
                result: HookResult = ended.value
                return result
            finally:
                self._measure(began, call)
            try:
                value, error = (yield awaited), None
            except GeneratorExit:  # the call timed out and nothing refers to it any more
                steps.close()
                raise
            except BaseException as raised:  # noqa: BLE001
                error = raised

    def _measure(self, began: float, call: HookCall) -> None:
        """Count the time of a step that has ended, and log it if it blocked the reactor."""
        took, place = self._watch.end(began)
        self.seconds += took
        if took > BLOCKING_MAX:
            log.warning(
                "plugin %s: %s blocked the daemon for %d ms; blocking work belongs in "
                "agent.in_thread()%s",
                self._name, call, took * 1000, place and ". It was here:",
                extra={"details": place},
            )  # fmt: skip

    def _keep_error(self, why: str) -> None:
        self.last_error = _shortened(" ".join(why.split()))
        self._metrics.count(self._errors_metric)


def log_stuck(step: tuple[str, HookCall], seconds: float, place: str) -> None:
    """Log a step that has not returned for `seconds`; `place` is its stack."""
    log.error(
        "plugin %s: %s holds up the daemon, for %.0f s so far; it is here:",
        *step, seconds, extra={"details": place},
    )  # fmt: skip


def _add_advice(error: BaseException) -> None:
    """Add to an exception of asyncio what to use in serfd instead."""
    if isinstance(error, RuntimeError) and any(text in str(error) for text in _ASYNCIO_ERRORS):
        error.add_note(
            "asyncio does not run in serfd; await agent.sleep(seconds) instead of asyncio.sleep, "
            "agent.run(...) for programs, agent.in_thread(...) for what blocks"
        )


def _shortened(text: str) -> str:
    """Cut a string to ERROR_MAX characters, between two words if there are any."""
    if len(text) <= ERROR_MAX:
        return text
    cut = text[: ERROR_MAX - 1]
    return f"{cut.rpartition(' ')[0] or cut} …"


def _done(call: HookCall, returned: object) -> HookResult:
    match call.hook:
        case "query":
            return HookResult(Outcome.DONE, _answer(returned))
        case "http_request":
            return HookResult(Outcome.DONE, _http_answer(returned))
        case _:
            return HookResult(Outcome.DONE)


def _answer(returned: object) -> bytes | None:
    """Return what the hook `query` returned, as it is sent.

    Raises TypeError for other types, and ValueError for a string that is not valid Unicode.
    """
    match returned:
        case None | bytes():
            return returned
        case str():
            # Strings from the network may hold bytes that were not UTF-8.
            return returned.encode("utf-8", "surrogateescape")
        case _:
            kind = type(returned).__name__
            raise TypeError(f"query returned a {kind}, expected bytes, str or None")


def _http_answer(returned: object) -> object:
    """Check what the hook `http_request` returned. Raises TypeError for other types."""
    from serfd.http.messages import HttpAnswer  # few plugins need it

    if returned is None or isinstance(returned, HttpAnswer):
        return returned
    raise TypeError(
        f"http_request returned a {type(returned).__name__}, expected HttpAnswer or None"
    )


def _names(members: Sequence[Member]) -> str:
    """`('n1', 'n2', 'n3' and 7 more)`."""
    names = ", ".join(repr(member.name) for member in members[:_MEMBERS_NAMED])
    more = len(members) - _MEMBERS_NAMED
    return f"({names} and {more} more)" if more > 0 else f"({names})"
