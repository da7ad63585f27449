"""`Hook`: fires one hook of one plugin through pluggy.

Each plugin has its own `PluginManager`, so that a plugin that waits or fails holds up no other.
"""

from collections.abc import Callable, Mapping
from functools import wraps
from itertools import islice
from traceback import walk_tb
from types import SimpleNamespace
from typing import Any, cast

from pluggy import HookCaller, HookImpl, HookspecOpts, PluginManager

from serfd.events import UserEvent
from serfd.plugin_host.api import specs
from serfd.plugin_host.api.named_events import NamedEvents, event_names
from serfd.plugin_host.api.specs import HOOKS, PROJECT, hookimpl
from serfd.plugin_host.loading.signatures import signature_of

_SPEC_OPTIONS = {hook: PluginManager(PROJECT).parse_hookspec_opts(specs, hook) for hook in HOOKS}


class Hook:
    """A hook that a plugin implements: in one function, or with `on_event` in several."""

    def __init__(self, caller: HookCaller) -> None:
        implementations = caller.get_hookimpls()
        self._by_event = {
            name: keyword_caller(caller.name, implementation.function)
            for implementation in implementations
            for name in event_names(implementation.function)
        }
        # pluggy finds a method with `specname` again in each attribute that refers to it.
        general = [each for each in implementations if not event_names(each.function)]
        self.named_events = NamedEvents(frozenset(self._by_event), has_general_hook=bool(general))
        self.options: Mapping[str, Any] = implementations[-1].opts
        """The options of its `@hookimpl`, such as `tryfirst`."""
        self.order_mark = order_mark(self.options)
        self._caller: HookCaller | None = caller
        if not general:
            self._caller = None
        elif len(implementations) > 1 or not _is_plain(general[-1]):
            self._caller = keyword_caller(caller.name, general[-1].function)
        # Without `firstresult`, pluggy returns a list of the results that are not None.
        self._returns_list = not (caller.spec and caller.spec.opts["firstresult"])

    def fire(self, arguments: Mapping[str, object]) -> object:
        """Call the hook with all arguments of its specification; the result may be awaitable."""
        caller = self._caller
        if self._by_event:
            caller = self._by_event.get(cast(UserEvent, arguments["event"]).name, caller)
        if caller is None:
            return NotImplemented
        try:
            result = caller(**arguments)
        except BaseException as error:
            _break_cycle(error)
            raise
        if self._returns_list:
            return result[0] if result else None
        return result


def order_mark(options: Mapping[str, Any]) -> str:
    """Return which of `tryfirst` and `trylast` pluggy follows in these options; "" if neither."""
    if options["trylast"]:
        return "trylast"
    return "tryfirst" if options["tryfirst"] else ""


def hooks_of(plugin: object, name: str) -> dict[str, Hook]:
    """Register a plugin, and return its hooks by name. Raises PluginValidationError."""
    manager = new_manager()
    manager.register(plugin, name)
    manager.check_pending()
    callers = (getattr(manager.hook, hook) for hook in HOOKS)
    return {caller.name: Hook(caller) for caller in callers if caller.get_hookimpls()}


def new_manager() -> PluginManager:
    """Return a manager that knows serfd's hooks, and no plugin."""
    manager = _Manager(PROJECT)
    manager.add_hookspecs(specs)
    return manager


class _Manager(PluginManager):
    """Takes the specifications' options from a table, since pluggy's search for them is slow."""

    def parse_hookspec_opts(self, module_or_class: object, name: str) -> HookspecOpts | None:
        return _SPEC_OPTIONS.get(name)


def keyword_caller(hook: str, function: Callable[..., object]) -> HookCaller:
    """Return a caller of pluggy for one function, which gets its arguments by name.

    pluggy itself passes them by position, which fails with keyword-only arguments and with
    decorators that read keywords. Its version 1.5 also leaves out arguments that have a default.
    """
    names = tuple(signature_of(function).parameters)

    @hookimpl
    @wraps(getattr(specs, hook), updated=())  # pluggy reads the arguments of the specification
    def adapter(*values: object) -> object:
        known = dict(zip(HOOKS[hook], values, strict=True))
        return function(**{name: known[name] for name in names})

    manager = new_manager()
    manager.register(SimpleNamespace(**{hook: adapter}))
    caller: HookCaller = getattr(manager.hook, hook)
    return caller


def _break_cycle(error: BaseException) -> None:
    """Clear pluggy's frames in the traceback of an error that `Hook.fire` has caught.

    One of them keeps the error in a variable. That cycle would keep the failed hook's variables,
    and so its files and locks, until the next garbage collection.
    """
    for frame, _ in islice(walk_tb(error.__traceback__), 1, None):
        if not frame.f_globals.get("__name__", "").startswith("pluggy."):
            return
        frame.clear()


def _is_plain(implementation: HookImpl) -> bool:
    """Whether pluggy's call by position has the same effect on a function as a call by name."""
    # `check_hooks` refuses hook wrappers, but it examines only the plugin's class or module. So one
    # that an instance has added can still get here.
    if implementation.wrapper or implementation.hookwrapper:
        return False
    function = implementation.function
    if hasattr(function, "__wrapped__") or hasattr(function, "__signature__"):
        return False
    return tuple(signature_of(function).parameters) == implementation.argnames
