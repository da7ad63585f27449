"""`QueryRouter`: offers each query to the plugins, and sends the first answer or failure.

Unlike events, queries wait in no queue, because the asking node does not wait for long.
"""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from msgspec import structs
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from serfd.agent.agent import Agent
from serfd.agent.built_in_queries import BUILT_IN_QUERIES
from serfd.base.errors import AnswerTooLong, CommandError
from serfd.base.limits import LimitedLog, Shares
from serfd.events import Query
from serfd.plugin_host.delivery.plugin_state import RUNNING, PluginState
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.hook_calls import HookResult, Outcome, call_for
from serfd.plugin_host.loading.building import in_call_order
from serfd.system.tasks import Tasks

QUERIES_MAX = 64
"""The most queries that plugins work on at the same time; further ones are left unanswered. The
`query_heard` of each plugin has the same limit, and misses further ones."""
QUERIES_SHARE = 48
"""The most queries from one node that plugins work on at the same time, out of `QUERIES_MAX`."""

_ENDINGS = {
    Outcome.FAILED: "has raised an error",
    Outcome.TIMED_OUT: "was cancelled",
    Outcome.CRASHED: "has lost its process",
}
"""What the asker is told of a failed call. An error's own text could hold a secret."""

log = logging.getLogger("serfd.hooks.host")


@dataclass(eq=False, repr=False)
class QueryRouter:
    """Calls the hooks `query` and `query_heard` of one daemon's plugins."""

    _agent: Agent
    _clock: IReactorTime
    _overflow_logged: bool = False

    def __post_init__(self) -> None:
        self._answerers: Sequence[PluginRunner] = ()
        """The plugins that answer queries, in the order in which they are asked."""
        self._hearers: Sequence[PluginRunner] = ()
        """The plugins that get all queries, even those that others answer."""
        self._hearing_by_plugin: Counter[str] = Counter()
        self._tasks = Tasks(log)
        self._limited_log = LimitedLog(log)
        self._in_progress = Shares(QUERIES_MAX, QUERIES_SHARE)

    @property
    def is_busy(self) -> bool:
        """Whether a plugin is working on a query."""
        return bool(self._in_progress.taken or self._hearing_by_plugin.total())

    def route_to(self, runners: Mapping[str, PluginRunner]) -> None:
        """Pass all queries to these plugins, by their names, from now on."""
        answering = in_call_order([runner.plugin for runner in runners.values()], "query")
        self._answerers = [runners[plugin.name] for plugin in answering]
        self._hearers = [
            runner for runner in runners.values() if "query_heard" in runner.plugin.hooks
        ]

    def received(self, query: Query) -> None:
        """Let the plugins hear and answer a query, in a later iteration of the reactor."""
        for runner in self._hearers:
            _ = self._tasks.start(self._let_hear(runner, query), "Passing a query to a plugin")
        self._seek_answer(query)

    async def _let_hear(self, runner: PluginRunner, query: Query) -> None:
        """Pass a query to a plugin's `query_heard` hook soon, whether or not another answers it."""
        name = runner.plugin.name
        if self._hearing_by_plugin[name] >= QUERIES_MAX:
            self._limited_log(
                logging.WARNING,
                name,
                self._clock.seconds(),
                "plugin %s: query_heard is busy with %d queries, and misses further ones",
                name,
                QUERIES_MAX,
            )
            return
        self._hearing_by_plugin[name] += 1
        await deferLater(self._clock, 0)  # a hook is never called inside the listener
        await runner.await_start(query.deadline - self._clock.seconds())
        call = structs.replace(call_for(query), hook="query_heard")
        await runner.ask(call, runner.hook_timeout)
        self._hearing_by_plugin[name] -= 1

    def _seek_answer(self, query: Query) -> None:
        """Begin to ask the plugins for an answer, unless too many queries are in progress."""
        if not self._answerers and query.name not in BUILT_IN_QUERIES:
            return
        # A stranger can make up any name, so all names that are not members' share one budget.
        asker = query.source if self._agent.member(query.source) is not None else None
        refusal = self._in_progress.refusal(asker)
        if refusal is not None:
            if not self._overflow_logged:
                self._overflow_logged = True
                log.warning("queries in progress: %s; leaving further ones unanswered", refusal)
            self._agent.report_query_failure(query, "its plugins are busy with too many queries")
            return
        self._in_progress.take(asker)
        _ = self._tasks.start(self._ask(query, asker), "Asking plugins")

    async def _ask(self, query: Query, asker: str | None) -> None:
        """Offer a query to one plugin after another, until one answers or its time is up.

        A plugin that has yet to start, with the daemon or in place of another, is asked after the
        others, so that they do not wait for it. serfd's own answer comes last, and does not wait
        for such a plugin either.
        """
        try:
            await deferLater(self._clock, 0)  # a hook is never called inside the listener
            call = call_for(query)
            asked: set[str] = set()
            results: dict[PluginRunner, HookResult | None] = {}
            # The plugins are looked up after each wait, because a reload may have replaced them.
            while others := [
                answerer for answerer in self._answerers if answerer.plugin.name not in asked
            ]:
                runner = min(others, key=lambda answerer: answerer.is_awaited)
                if runner.is_awaited and query.name in BUILT_IN_QUERIES:
                    break
                left = query.deadline - self._clock.seconds()
                if left <= 0:
                    return
                if runner.is_awaited:
                    await runner.await_start(left)
                    continue
                asked.add(runner.plugin.name)
                result = results[runner] = await runner.ask(call, left)
                if result is not None and result.answer is not None:
                    await self._respond(runner, query, result.answer)
                    return
            self._agent.built_in_queries.answer(query)
            if reason := _reason_of_failure(results):
                self._agent.report_query_failure(query, reason)
        finally:
            self._in_progress.give_back(asker)
            if not self._in_progress.taken:
                self._overflow_logged = False

    async def _respond(self, runner: PluginRunner, query: Query, answer: bytes) -> None:
        try:
            await self._agent.respond(query, answer)
        except CommandError as error:
            log.warning(
                "plugin %s: Failed to respond to query %r: %s",
                runner.plugin.name,
                f"query: {query.name}",
                error,
            )
            if isinstance(error, AnswerTooLong):
                runner.failed(
                    f"{call_for(query)}: the answer has {len(answer)} bytes, "
                    "more than query_response_size_limit allows"
                )


def _reason_of_failure(results: Mapping[PluginRunner, HookResult | None]) -> str:
    """Return what has kept these plugins from answering; empty if they just have no answer."""
    for runner, result in results.items():
        if result is not None and not result.is_done:
            # A call is postponed only if the plugin's process has ended before reading it.
            outcome = result.outcome if result.retry_in is None else Outcome.CRASHED
            return f"plugin {runner.plugin.name} {_ENDINGS[outcome]}; see the log there"
    # It comes last, because nobody knows whether such a plugin would have answered.
    for runner, result in results.items():
        is_failing = runner.state in RUNNING or runner.state is PluginState.START_FAILED
        if result is None and is_failing:
            return f"plugin {runner.plugin.name} is failing, and was not asked; see the log there"
    return ""
