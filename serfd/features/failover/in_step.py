"""`keep_in_step`: one function of a plugin makes something outside equal to the cluster.

Say three members run a plugin that writes the healthy instances to a load balancer. With `quorum`,
only n1, which holds the lease, calls the function. If n1 fails, n2 takes over and calls it with the
whole current list, which makes up for what n1 has missed. Without `quorum`, all three call it, and
one that is behind can overwrite a newer list.

"The outside" is whatever the function writes to. A drain waits until the outside has dropped the
member or instance.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from inspect import isasyncgenfunction, isgeneratorfunction
from math import inf
from typing import Any, Literal, TypedDict, Unpack, overload

from twisted.internet import defer

from serfd.agent.view.may_act import is_usual_distrust, may_be_cut_off
from serfd.agent.view.selection import NOT_WELL, Selection
from serfd.base.problems import NodeProblem, ProblemSet
from serfd.base.program_output import last_line_behind
from serfd.base.text import error_message, is_printable
from serfd.config.redaction import redacted
from serfd.events import Instance, Member, Status
from serfd.features.failover.one_caller import OneCaller
from serfd.features.failover.resources.fitness import GIVE_UP_AFTER
from serfd.features.services.drain.drain_state import MEMBER_LIST
from serfd.features.toolkit.remembered import Remembered
from serfd.features.toolkit.run_progress import Phrases
from serfd.features.toolkit.runs import Runs, watch_served
from serfd.features.toolkit.serial_calls import Ended, SerialCalls
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.plugin_host.api.retries import pause_after
from serfd.plugin_host.delivery.log_readers import is_read
from serfd.plugin_host.hook_calls import RetryLater, names_text
from serfd.plugin_host.loading.signatures import signature_of
from serfd.system.timer import Timer

NAME_MAX = 128
"""Bytes of the name of what is kept in step, which travels in questions to the holder."""
OVERDUE = 0.9
"""The share of its `timeout` after which a call without `service` no longer holds up the drain of
an instance. It is below 1, because a drain with the same timeout has begun before the call."""

log = logging.getLogger("serfd.hooks.in_step")
_calls_log = logging.getLogger("serfd.hooks_called")


class _Options(TypedDict, total=False):
    """The arguments of `keep_in_step` that do not decide what its list consists of."""

    tags: Mapping[str, str]
    allow_empty: bool
    while_isolated: bool
    interval: float
    timeout: float
    quorum: int | str | None
    give_up_after: float
    holder_tags: Mapping[str, str]
    name: str


@overload
def keep_in_step(
    agent: PluginAgent,
    function: Callable[[list[Member]], object],
    *,
    service: Literal[""] = "",
    all_members: bool = False,
    **options: Unpack[_Options],
) -> InStep: ...
@overload
def keep_in_step(
    agent: PluginAgent,
    function: Callable[[list[Instance]], object],
    *,
    service: str,
    **options: Unpack[_Options],
) -> InStep: ...
def keep_in_step(
    agent: PluginAgent,
    function: Callable[[list[Any]], object],
    *,
    service: str = "",
    tags: Mapping[str, str] = {},
    all_members: bool = False,
    allow_empty: bool = False,
    while_isolated: bool = False,
    interval: float = 60.0,
    timeout: float = 60.0,
    quorum: int | str | None = None,
    give_up_after: float | None = None,
    holder_tags: Mapping[str, str] = {},
    name: str = "",
) -> InStep:
    """Let a function keep something outside of serfd equal to the healthy instances or members.

    Call this in the plugin's `__init__`; the plugin needs no hook. serfd calls `function` with the
    whole current list: at the start, half a second after changes, and every `interval`. It never
    makes two calls at once, and by default none while this node distrusts its view of the cluster.

    If a call raises an exception, it is repeated after 1 s, then after pauses that double up to
    30 s, or after the seconds of a `RetryLater`. `serfctl status` lists the failure until a call
    succeeds. The log has it once, and at the level DEBUG each attempt with its traceback.

    A drain or a deploy waits until a call has succeeded with its change; with `all_members`, none
    does. Without `service`, a drain of an instance waits only while the function works: if it
    fails, cannot start, has no holder, keeps its old list or has used nine tenths of `timeout`, the
    drain names it as unconfirmed.

    Args:
        agent: the plugin's agent.
        function: gets the list, sorted by member, and makes the outside equal to it. A plain
            function runs in a thread, so it may block, and may use only `logger` of the agent.
            It cannot be cancelled, so give its requests timeouts. An `async def` runs as hooks do.
        service: the list has the healthy `Instance`s of this service. Without a service, it has
            the living `Member`s that are neither critical nor in maintenance.
        tags: only members with these tags count; each value is a regular expression.
        all_members: instead of `service`: the list has all `Member`s with the `tags`, whatever
            their health or status, as a firewall or an inventory needs. A member that has failed or
            left stays in it until serfd forgets it; its `status` tells. A restart of serfd forgets
            those that have left, but not those that have failed.
        allow_empty: call the function with an empty list too. Otherwise the outside keeps the last
            list, which `serfctl status` reports.
        while_isolated: also call the function while this node has lost all other members, as the
            survivor of a pair has. A node that is cut off then sees all others as failed, so use
            this only for something local. A node that is still joining makes no call.
        interval: seconds after which the function is called though nothing has changed, so that it
            repairs what others have changed outside.
        timeout: seconds after which a call counts as failed, and is cancelled.
        quorum: if given, only the member that holds a lease calls the function, and another one
            takes over when it fails, leaves or is drained. Write `"majority of 3"` if three members
            can hold the lease; with 0, each side of a partition has a holder. Losing the lease
            cancels the call. `serfctl owner` shows and moves the holder.
        give_up_after: with `quorum`, seconds for which the holder's calls must have failed before
            it hands the lease to another member; None: 60; 0: never. `RetryLater` is no such
            failure. While the calls fail everywhere, the members take turns, and each lists the
            failure until a call succeeds on one of them. Members that have not given up go first,
            then the one that gave up longest ago.
        holder_tags: with `quorum`, only members with these tags can hold the lease; by default all
            can. Each of these members needs the plugin.
        name: what `serfctl owner` and problems call it; by default the service, or `members`. A
            plugin that keeps several things in step needs another name for each.

    Raises TypeError or ValueError for an invalid argument.
    """
    if not isinstance(agent, PluginAgent):
        raise TypeError(f"agent is {agent!r}, expected the plugin's agent")
    _check_function(function)
    if give_up_after is None:
        give_up_after = 0.0 if quorum is None else GIVE_UP_AFTER
    for key, value, kinds, expected in (
        ("service", service, (str,), "the name of a service"),
        ("name", name, (str,), "a string"),
        ("all_members", all_members, (bool,), "True or False"),
        ("allow_empty", allow_empty, (bool,), "True or False"),
        ("while_isolated", while_isolated, (bool,), "True or False"),
        ("interval", interval, (int, float), "a number of seconds"),
        ("timeout", timeout, (int, float), "a number of seconds"),
        ("give_up_after", give_up_after, (int, float), "a number of seconds"),
        ("quorum", quorum, (int, str, type(None)), "a number, or a string like 'majority of 3'"),
    ):
        # True is an int too, but is accepted only where a bool is expected.
        if not isinstance(value, kinds) or isinstance(value, bool) is not (bool in kinds):
            raise TypeError(f"{key} is {value!r}, expected {expected}")
    for key, patterns in (("tags", tags), ("holder_tags", holder_tags)):
        is_mapping = isinstance(patterns, Mapping)
        if not (
            is_mapping and all(isinstance(text, str) for text in (*patterns, *patterns.values()))
        ):
            raise TypeError(f"{key} is {patterns!r}, expected strings like {{'role': 'web'}}")
    for key, seconds in (("interval", interval), ("timeout", timeout)):
        if not 0 < seconds < inf:
            raise ValueError(f"{key} is {seconds:g} s, expected more than 0 and a finite time")
    if not 0 <= give_up_after < inf:
        raise ValueError(f"give_up_after is {give_up_after:g} s, expected a finite time, or 0")
    if quorum is None and (holder_tags or give_up_after):
        key = "holder_tags" if holder_tags else "give_up_after"
        raise ValueError(f"{key} needs a quorum, such as 'majority of 3'")
    if all_members and service:
        raise ValueError("all_members excludes service: select the members with tags")
    name = name or service.lower() or "members"
    if not is_printable(name) or len(name.encode()) > NAME_MAX:
        raise ValueError(f"name is {name!r}, expected printable text of at most {NAME_MAX} bytes")
    if name in agent._in_step:
        raise ValueError(
            f"the plugin keeps {name!r} in step already: call keep_in_step once, in __init__, or "
            "pass another name"
        )
    return InStep(
        agent,
        function,
        service=service,
        tags=tags,
        allow_empty=allow_empty,
        interval=interval,
        timeout=timeout,
        quorum=quorum,
        holder_tags=holder_tags,
        name=name,
        all_members=all_members,
        give_up_after=give_up_after,
        while_isolated=while_isolated,
    )


def _check_function(function: Any) -> None:
    if not callable(function):
        raise TypeError(f"function is {function!r}, expected a function; pass it without calling")
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError("function contains yield, so a call would do nothing")
    try:
        signature_of(function).bind([])
    except TypeError:
        raise TypeError(
            f"function takes {signature_of(function)}, expected one argument for the list"
        ) from None
    except ValueError:  # some built-in functions have no signature
        pass


def _remedy(label: str, *, has_quorum: bool, gives_up: bool) -> str:
    """Return what to do about calls of the function `label` that fail."""
    remedy = f"check that what {label} calls works and can be reached; serfd keeps trying"
    if gives_up:
        return f"{remedy}, and lets other members try after `give_up_after`"
    if has_quorum:
        return f"{remedy} on this member alone: `give_up_after` is 0, so use serfctl owner -move"
    return remedy


class InStep:
    """What `keep_in_step` returns. Most plugins can ignore it: it ends when the plugin stops."""

    def __init__(
        self,
        agent: PluginAgent,
        function: Callable[[list[Any]], object],
        *,
        service: str,
        tags: Mapping[str, str],
        allow_empty: bool,
        interval: float,
        timeout: float,
        quorum: int | str | None,
        holder_tags: Mapping[str, str],
        name: str,
        all_members: bool = False,
        give_up_after: float = 0.0,
        while_isolated: bool = False,
    ) -> None:
        """Use `keep_in_step`, which checks and describes these arguments."""
        selection = Selection(statuses=[Status.ALIVE], tags=tags, exclude=NOT_WELL)
        if all_members:
            selection = Selection(tags=tags)
        self._agent = agent
        self._name = name
        self._service = service
        self._allow_empty = allow_empty
        self._interval = interval
        self._timeout = timeout
        self._while_isolated = while_isolated
        self._label = f"{getattr(function, '__name__', 'its function')}()"
        self._calls = SerialCalls(agent, name, function)
        self._problems = ProblemSet(agent.report_problem)
        self._failures_in_a_row = 0
        self._logged_errors: dict[type[BaseException], str] = {}
        """The types of the errors that the log has, each with its program's last line, if any."""
        """Since the last success."""
        self._remedy = _remedy(
            self._label, has_quorum=quorum is not None, gives_up=give_up_after > 0
        )
        self._listed: set[str] | None = None
        """The names of the members that the outside may have; None if that is unknown."""
        self._has_listed = False
        """Whether the function has ever got a list that was not empty; the testing kit reads it."""
        self._is_closed = False
        self._runs = runs = Runs(agent, self._run, self._inputs)
        """Decides when `_run` is called. Its `progress` tells drains how far the calls have got."""
        runs.subject = name
        why = f"{self._label} has not ended within {OVERDUE * timeout:g} s"
        # Tells drains that the call has failed, although it may go on until `timeout`.
        self._overdue = Timer(agent.reactor, lambda: runs.progress.run_failed(why))
        self._lease: OneCaller | None = None
        if quorum is not None:
            self._lease = OneCaller(
                agent,
                runs.progress,
                self._calls,
                self._lease_changed,
                name=name,
                quorum=quorum,
                tags=holder_tags,
                timeout=timeout,
                give_up_after=give_up_after,
            )
        self._watch = watch_served(
            agent, selection, runs.follow, service=service, trusted=not while_isolated
        )
        self._watches = [self._watch]
        # Only a watch with `trusted` reports that the node has finished joining. The second one
        # selects no member, and exists only for that report.
        if while_isolated:
            self._watches.append(agent.watch(lambda _: False, runs.follow, trusted=True))
        self._selection = selection
        # After a restart, the member list lacks those that had failed before. This adds them.
        self._remembered = Remembered(agent, runs.follow) if all_members else None
        # Make drains wait for the calls. A list of all members is the same after a drain, so none
        # waits for that. With a lease, the calls that count may be another member's.
        if not all_members:
            phrases = Phrases(name, "is about to be updated", "is being updated")
            wait = None if self._lease is None else self._lease.wait_for_holder
            runs.progress.take(phrases, service or MEMBER_LIST, tags, wait)
        # By default this node's own drain always matters; here it does only if the node has `tags`.
        runs.progress.can_change = runs.progress.has_tags
        runs.progress.is_unlisted = self._is_unlisted
        agent._in_step[name] = self
        self._end = agent.at_stop(self._suspend)
        if self._lease is None:  # otherwise `_lease_changed` starts the runs
            runs.start()

    @property
    def holder(self) -> str:
        """The name of the member that calls the function; empty if this node knows of none."""
        return self._agent.name if self._lease is None else self._lease.holder

    def refresh(self) -> None:
        """Call the function soon although the list is the same, if this node is the one to call."""
        if self._is_caller:
            self._runs.changed()

    def close(self) -> None:
        """Cancel the call that is under way, make no further one, and give up the lease."""
        if self._is_closed:
            return
        self._is_closed = True
        self._suspend()
        self._end()
        self._runs.close()
        for watch in self._watches:
            watch.close()
        if self._remembered is not None:
            self._remembered.close()
        if self._lease is not None:
            self._lease.close()
        del self._agent._in_step[self._name]

    @property
    def _is_caller(self) -> bool:
        return not self._is_closed and (self._lease is None or self._lease.is_held)

    def _inputs(self) -> object:
        """Return a value that changes whenever the function's list may have changed."""
        remembered = None if self._remembered is None else self._remembered.by_name
        return self._watch.version, self._agent.trust, self._agent.catalog, remembered

    def _is_unlisted(self, member: str) -> bool:
        """Whether the outside surely lacks a member, so that its drain need not wait for a call."""
        # A member that is selected now is not surely absent: the next call would add it.
        listed = self._listed
        return listed is not None and member not in listed and member not in self._watch.by_name

    def _lease_changed(self) -> None:
        # A node that has given up keeps its failure listed until a call succeeds on some member.
        # Otherwise the problem would end and begin again each time the lease moves on.
        self._suspend(keeps_failure=self._lease is not None and self._lease.awaits_recovery)
        if self._is_caller:
            self._runs.start()

    def _suspend(self, *, keeps_failure: bool = False) -> None:
        """Leave the outside to another member, or to the plugin that replaces this one."""
        self._runs.suspend()
        self._runs.progress.run_failed("")  # an empty reason clears the failure
        self._problems.set("refusal", None)
        self._listed = None  # another caller may change the outside from now on
        if not keeps_failure:
            self._end_failure()

    def _end_failure(self) -> None:
        self._problems.set("failure", None)
        self._failures_in_a_row = 0
        self._logged_errors = {}

    async def _run(self) -> float | None:
        """Make one attempt and report its outcome; return the seconds until the next, if any."""
        if not self._is_caller:
            return None
        # The drain of an instance gives up on a failing function only if that has no `service`.
        if not self._service:
            self._overdue.set(OVERDUE * self._timeout)
        attempt = defer.Deferred.fromCoroutine(self._attempt())
        try:
            ended = await attempt.addTimeout(self._timeout, self._agent.reactor)
        except defer.TimeoutError:
            ended = Ended(TimeoutError(f"it has not ended within {self._timeout:g} s"))
        finally:
            self._overdue.cancel()
        if self._is_closed:  # by the function itself
            return None
        # For `give_up_after`, a run without a call or with `RetryLater` is no success or failure.
        if self._lease is not None:
            error = None if ended is None else ended.error
            self._lease.record_run_outcome(
                has_succeeded=ended is not None and error is None,
                has_failed=error is not None and not isinstance(error, RetryLater),
            )
        if ended is None:
            return self._interval
        if ended.error is not None:
            return self._failed(ended.error)
        if self._failures_in_a_row:
            self._agent.logger.info("%s is in step again", self._name)
        self._end_failure()
        self._runs.progress.run_succeeded()
        return self._interval

    async def _attempt(self) -> Ended | None:
        """Call the function with the current list; return None if it must not be called."""
        # A cancelled call may still be running in its thread, and the lease may be lost meanwhile.
        await self._calls.idle()
        if not self._is_caller:
            return None
        self._runs.begin()
        members: Sequence[Member] = self._watch.members
        trust = self._agent.trust
        if self._remembered is not None:
            members = self._remembered.added_to(members, self._selection)
        refusal = self._distrust()
        if not (refusal or members or self._allow_empty):
            refusal = "no instance is healthy" if self._service else "no member is selected"
        # Every node distrusts its list while it joins or leaves. That is no problem to report.
        self._report_refusal("" if is_usual_distrust(trust) else refusal)
        if refusal:
            # The outside keeps its old list on purpose. A drain of a member in that list is stuck.
            self._runs.progress.run_succeeded(refusal, self._listed)
            return None
        listed: list[Member] | list[Instance] = list(members)
        if self._service:
            instances = self._agent.catalog.instances(members, self._service)
            listed = [instance for instance in instances if instance.is_healthy]
        names = {member.name for member in members}
        if self._listed is not None:  # a call that fails may have had its effect
            self._listed = self._listed | names
        self._agent.metrics.count("updates")
        self._has_listed |= bool(listed)
        if is_read(_calls_log, logging.DEBUG):
            call = self._label.removesuffix("()") + names_text([member.name for member in members])
            _calls_log.debug("plugin %s: calling %s for keep_in_step", self._agent.plugin, call)
        ended = await self._calls.call(listed)
        if ended.error is None:
            self._listed = names
        return ended

    def _distrust(self) -> str:
        """Return why the function must not get this node's view of the cluster; empty if it may."""
        trust = self._agent.trust
        return "" if self._while_isolated and may_be_cut_off(trust) else trust.reason

    def _failed(self, error: BaseException) -> float:
        """Report a failed call, and return the seconds until the next one."""
        self._failures_in_a_row += 1
        pause = pause_after(error, self._failures_in_a_row)
        # Otherwise each change of the members would cut the pause short.
        self._runs.hold_off(pause)
        remedy = self._remedy
        if isinstance(error, RetryLater):
            why = f"{self._label} has asked to be called again later"
        else:
            text = " ".join(redacted(error_message(error)).split())
            why = f"{self._label} failed: {type(error).__name__}: {text}".removesuffix(": ")
            if (caller := self._agent._subscriptions.caller) is not None:
                advice, place = caller.explain(error)
                if advice:
                    why = f"{why}; {advice}"
                    remedy = f"fix {place or self._label}, then reload"
            self._agent.failed(why)
            self._agent.metrics.count("failures")
            plugin = self._agent.plugin
            printed = last_line_behind(error)
            if printed:
                remedy = f"see the program's output in the log; {remedy}"
            if self._logged_errors.get(type(error)) != printed:
                self._logged_errors[type(error)] = printed
                log.error(
                    "plugin %s: %s; serfd keeps trying, and logs the traceback at DEBUG",
                    plugin,
                    why,
                    extra={"cause": error},
                )
            log.debug("plugin %s: %s; next attempt in %g s", plugin, why, pause, exc_info=error)
        self._runs.progress.run_failed(why)
        self._report("failure", why, remedy)
        return pause

    def _report_refusal(self, refusal: str) -> None:
        """Report a problem that says why the function is not called; an empty reason ends it."""
        if not refusal:
            self._problems.set("refusal", None)
            return
        remedy = "bring the other members back; for a local list, pass while_isolated=True"
        if not self._distrust():
            remedy = "bring one back, or check `service` and `tags`; allow_empty would apply it"
        if "refusal" not in self._problems.current:
            self._agent.logger.warning("%s: %s, leaving it unchanged", self._name, refusal)
        self._report("refusal", f"it keeps its old list: {refusal}", remedy)

    def _report(self, key: str, why: str, remedy: str) -> None:
        subject = f"{self._agent.plugin} {self._name}"
        cause = f"{subject} is out of step: {why}"
        self._problems.set(key, NodeProblem("in-step", cause, remedy, subject=subject))
