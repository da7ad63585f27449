"""Calls `start`, `leaving` or `stop` of several plugins in the order that their marks ask for.

The hooks with `tryfirst`, those without a mark and those with `trylast` each form a *group*. The
calls of a group run at the same time, so without marks no plugin waits for another.
"""

import logging
from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Any

from twisted.internet import defer
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IReactorTime

from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.loading.building import in_call_order
from serfd.system.waiters import shielded

log = logging.getLogger("serfd.hooks.host")


async def call_in_order(
    runners: Sequence[PluginRunner],
    hook: str,
    call: Callable[[PluginRunner, float], Deferred[Any]],
    limit: float,
    clock: IReactorTime,
) -> None:
    """Call `call(runner, seconds)` for each runner, with what is left of `limit`; await them all.

    Each group waits for the one before, but for at most half of the time that is left, so that a
    hook which hangs does not take the others' time.
    """
    deadline = clock.seconds() + limit
    without_hook = [runner for runner in runners if hook not in runner.plugin.hooks]
    first, *later = _groups(runners, hook) or [[]]
    calls = [call(runner, limit) for runner in first]
    all_calls = calls + [call(runner, limit) for runner in without_hook]
    for group in later:
        try:
            await shielded(gatherResults(calls)).addTimeout(limit / 2, clock)
        except defer.TimeoutError:
            names = ", ".join(runner.plugin.name for runner in group)
            line = "A plugin's %s has not ended after %.3g s, and holds up %s no longer"
            log.warning(line, hook, limit / 2, names)
        limit = max(0.0, deadline - clock.seconds())
        calls = [call(runner, limit) for runner in group]
        all_calls += calls
    await gatherResults(all_calls)


def _groups(runners: Sequence[PluginRunner], hook: str) -> list[list[PluginRunner]]:
    """Return the runners of the plugins that have `hook`, in the order of their calls."""
    by_name = {runner.plugin.name: runner for runner in runners}
    plugins = in_call_order([runner.plugin for runner in runners], hook)
    groups = groupby(plugins, key=lambda plugin: plugin.hooks[hook].order_mark)
    return [[by_name[plugin.name] for plugin in group] for _, group in groups]
