"""Records which modules belong to which plugin, so that a stack frame can be traced to its plugin.

The modules that use this table differ on purpose in which frames count for them:

- `ordinary_logging` asks only about the direct caller. Otherwise a plugin's log level would also
  switch on its libraries, and some of those log URLs with tokens.
- `origins` takes the nearest plugin, but stops at serfd's own code: a thread that serfd starts
  for a plugin stays serfd's.
- `attribution` takes every plugin on the stack, because any of them may be the one that blocks.
"""

from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from types import FrameType
from typing import Any
from weakref import WeakKeyDictionary


@dataclass(frozen=True, eq=False)
class Origin:
    """One import of a plugin's file, or one instance of a plugin.

    They differ because a module outlives its instance if only the plugin's settings change.
    """

    plugin: str


@dataclass
class PluginCode:
    """A top-level module or package that has the code of one or more plugins."""

    users_modules: frozenset[str] = frozenset()
    """The modules in it that define users' plugins; empty for a bundled plugin."""
    imported: Origin | None = None
    """The import of a user's file. An installed package, which stays loaded, has none."""
    authors: WeakKeyDictionary[Any, tuple[object, str]] = field(default_factory=WeakKeyDictionary)
    """For each plugin with code here (an `Author`), its daemon's `Authors` and its module's name.
    The newest comes last."""


_NO_PLUGIN = PluginCode()
_table: dict[str, PluginCode] = {}
"""Other threads read the entries, so a field is replaced and never changed in place."""


def of_module(module: str) -> PluginCode:
    """Return the entry of the package that contains a module. It is empty for all other code."""
    return _table.get(module.partition(".")[0], _NO_PLUGIN)


def enter(module: str) -> PluginCode:
    """Return the entry for the caller to fill in. The table never keeps one for serfd itself."""
    # First drop the entries that have become empty, because their plugins are gone.
    for unused in [name for name, code in _table.items() if code == _NO_PLUGIN]:
        del _table[unused]
    package = module.partition(".")[0]
    return PluginCode() if package in ("", "serfd") else _table.setdefault(package, PluginCode())


def users_module_of(module: str) -> str:
    """Return the nearest module of a user's plugin that is or contains a module; "" if none."""
    known = of_module(module).users_modules
    return max((name for name in known if f"{module}.".startswith(f"{name}.")), key=len, default="")


def forget_imports_but(live: Container[Origin | None]) -> dict[str, str]:
    """Forget the imports that are no longer in use; return the plugin of each by its module."""
    unused = {}
    for module, code in _table.items():
        if code.imported is not None and code.imported not in live:
            unused[module], code.imported = code.imported.plugin, None
    return unused


def callers(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame, its caller, and so on."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame runs."""
    return str(frame.f_globals.get("__name__"))
