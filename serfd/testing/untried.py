"""Names the code of a plugin that `serfctl plugin try` has not reached.

Running that code unasked would have real side effects, such as paging a person.

That code is hooks, timers, and functions given to `keep_in_step`, which calls them with a list of
members whenever that changes. `n1` is the simulated node that runs the plugin.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from twisted.internet.defer import Deferred

from serfd.plugin_host.api.plugin_agent import TimedCall
from serfd.plugin_host.api.subscriptions import End, FunctionCaller, Step, Subscriptions
from serfd.plugin_host.hook_caller import HookCaller
from serfd.system.timer import Timer
from serfd.testing.cluster import SerfCluster
from serfd.testing.nodes import HOST
from serfd.testing.virtual_child import as_built

_WITHOUT_EVENT = {"first_tags", "needed_permissions", "start", "reload", "stop"}
"""The hooks that handle no event or request. Many plugins inherit them."""
_OPTIONS = {"user_event": "-event", "query": "-query", "query_heard": "-query"}
"""The hooks that an option of the command calls."""


@contextmanager
def unused_hooks(cluster: SerfCluster) -> Iterator[list[str]]:
    """Watch the hooks that are called in this block.

    When the block has ended, the list has sentences about n1's other hooks, if there are any.
    """
    sentences: list[str] = []
    with patch.object(HookCaller, "begin", autospec=True, side_effect=HookCaller.begin) as begin:
        yield sentences
    plugins = cluster._hosts[HOST].daemon.plugins
    calls = [call.args[1] for call in begin.call_args_list]
    named = {name for plugin in plugins for name in plugin.named_events.names}
    called = {
        call.hook
        for call in calls
        if call.hook != "user_event" or call.arguments["event"].name not in named
    }
    hooks = {hook for plugin in plugins for hook in plugin.hooks} - called - _WITHOUT_EVENT
    if not any(plugin.named_events.has_general_hook for plugin in plugins):
        hooks.discard("user_event")
    if names := ", ".join(sorted(hooks - _OPTIONS.keys())):
        sentences.append(f"no step has called {names}; write a test with serf_cluster")
    sentences += [
        f"no step has called {hook}; add {option} NAME=PAYLOAD"
        for hook, option in _OPTIONS.items()
        if hook in hooks
    ]


def unsent_events(cluster: SerfCluster) -> Iterator[str]:
    """Yield a sentence for each event that n1's plugin names, and that n1 has not got."""
    sent = {event.name for event in cluster.user_events(HOST)}
    for plugin in cluster._hosts[HOST].daemon.plugins:
        for name in sorted(plugin.named_events.names - sent):
            yield f"no step has sent the event {name!r}; add -event {shlex.quote(name)}"


@contextmanager
def unused_timers() -> Iterator[list[str]]:
    """Watch the timers that plugins set in this block.

    When the block has ended, the list has a sentence for each function that no timer has called.
    """
    sentences: list[str] = []
    delays: dict[str, float] = {}
    called: set[str] = set()
    set_timer = Subscriptions.timer

    def timer(self: Subscriptions, delay: float, step: Step, *, is_repeated: bool) -> End:
        def due(caller: FunctionCaller) -> Deferred[object]:
            called.add(name)
            return step(caller)

        if name := _name_of(step):
            delays.setdefault(name, delay)
        return set_timer(self, delay, due, is_repeated=is_repeated)

    with patch.object(Subscriptions, "timer", timer):
        yield sentences
    sentences += [
        f"the timer of {delay:.10g} s for {name} was never due; "
        f"let time pass with -advance {delay:.10g}s"
        for name, delay in delays.items()
        if name not in called
    ]


def unused_lists(cluster: SerfCluster) -> Iterator[str]:
    """Yield a sentence for each function of `keep_in_step` on n1 that has never got a member."""
    for plugin in cluster._hosts[HOST].daemon.plugins:
        for member_list in as_built(plugin).agent._in_step.values():
            if member_list._service:
                why = "these members have no services, so write a test with serf_cluster"
            elif not member_list._is_caller:
                why = f"{HOST} does not hold its lease, so write a test with serf_cluster"
            else:
                why = "give the members the tags that it selects with -tag KEY=VALUE"
            if not member_list._has_listed:
                yield f"{member_list._label} of keep_in_step got no member; {why}"


def _name_of(step: Step) -> str:
    """Name a timer's function, without its arguments; return "" for one of serfd's own."""
    # Unwrap serfd's layers around the plugin's function: `TimedCall`, `partial` and `Timer`.
    function: object = step.function if isinstance(step, TimedCall) else step
    while isinstance(function, partial):
        function = function.func
        owner = getattr(function, "__self__", None)
        if isinstance(owner, Timer):
            function = owner._function
    if str(getattr(function, "__module__", "")).startswith("serfd."):
        return ""
    name = getattr(function, "__name__", type(function).__name__)
    code = getattr(function, "__code__", None)
    return f"{name}()" + (f" in line {code.co_firstlineno}" if code else "")
