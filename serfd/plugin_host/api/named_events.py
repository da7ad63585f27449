"""`on_event`: marks a function as a plugin's handler for the user events of one name.

To pluggy, each such function is an implementation of `user_event`. `Hook` chooses among them.
"""

import inspect
from collections.abc import Callable
from typing import Any, NamedTuple

from serfd.plugin_host.api.specs import HOOKS, PROJECT, hookimpl

USER_EVENT = "user_event"
_NAMES = "serfd_event_names"
"""The attribute in which a marked function has its events' names."""


class NamedEvents(NamedTuple):
    """The user events for which a plugin has functions of their own."""

    names: frozenset[str] = frozenset()
    has_general_hook: bool = True
    """Whether an ordinary `user_event` gets all others."""


def on_event[F: Callable[..., object]](name: str, /) -> Callable[[F], F]:
    """Mark a function as the handler for the user events of exactly this name.

    It takes the arguments of `user_event`, which gets all other events.
    """
    _check_name(name)

    def mark(marked: F) -> F:
        function: Any = marked
        if isinstance(function, staticmethod | classmethod):
            function = function.__func__
        if not inspect.isfunction(function):
            raise TypeError(f"@on_event({name!r}) is on {function!r}, expected a function")
        options = getattr(function, f"{PROJECT}_impl", None)
        hook = options and (options["specname"] or function.__name__)
        if hook in HOOKS and hook != USER_EVENT:
            raise TypeError(two_roles(function.__name__))
        setattr(function, _NAMES, event_names(function) | {name})
        if hook != USER_EVENT:
            hookimpl(specname=USER_EVENT)(function)
        return marked

    return mark


def event_names(function: object) -> frozenset[str]:
    """Return the names with which `on_event` has marked a function."""
    return getattr(function, _NAMES, frozenset())


def two_roles(function: str) -> str:
    """Return the error for a function that is marked for an event and also as another hook."""
    return f"{function} has both @on_event and @hookimpl; keep one, or write a function for each"


def _check_name(name: object) -> None:
    if not isinstance(name, str) or not name:
        found = "no name" if callable(name) else repr(name)
        raise TypeError(f'@on_event got {found}, expected a name, as in @on_event("deploy")')
