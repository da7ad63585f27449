"""`Traits`: how a plugin works, as far as the host must allow for it.

A bundled plugin's folder may have a file `traits.py`, whose function `traits_of` gets the plugin's
table. The daemon runs that file alone, because it needs the result before it imports the plugin,
and even if another process does. So the table is not checked yet, and an invalid value in it only
needs to do no harm.
"""

from collections.abc import Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

from msgspec import Struct

from serfd.plugin_host.loading.terms import Terms


class Traits(Struct, frozen=True, kw_only=True):
    """The defaults suit a bundled plugin that only follows the cluster, or passes events on."""

    has_handlers: bool = False
    """Whether it does something for events that must not be done twice, and so takes `once`."""
    takes_resync: bool = False
    """Whether serfd may make up for the changes of members that it has missed."""
    needs_once: bool = False
    """Whether its settings turn the option `once` on."""
    unknown_outcomes: Mapping[str, str] = {}
    """By the name of a user event whose outcome it does not record, where to find that."""
    terms: Terms = Terms()
    """Those that hold until it starts."""


ORDINARY = Traits(has_handlers=True, takes_resync=True)
"""The traits of every plugin that is not bundled, even of a bundled one's copy."""


def declared_traits(path: Path, table: Mapping[str, Any]) -> Traits:
    """Return the traits of the bundled plugin at `path` with this table."""
    file = path / "traits.py"
    if not file.is_file():
        return Traits()
    module = ModuleType("traits")
    SourceFileLoader(module.__name__, str(file)).exec_module(module)
    traits: Traits = module.traits_of(table)
    return traits
