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


class Traits(Struct, frozen=True, kw_only=True):
    """The defaults suit a bundled plugin that only follows the cluster, or passes events on."""

    tracks_own_work: bool = True
    """Whether the plugin reports outcomes and failures itself, so that a hook's return means
    nothing, and knows what an earlier call has left running."""
    has_handlers: bool = False
    """Whether it does something for events that must not be done twice, and so takes `once`."""
    takes_resync: bool = False
    """Whether serfd may make up for the changes of members that it has missed."""
    runs_scripts: bool = False
    """Whether its events begin with their scripts, which outlast the hook and have output."""
    posted: frozenset[str] | None = None
    """If it posts events, the filters of the user events among them: `user` or `user:NAME`."""
    has_own_once: bool = False
    """Whether its own settings say that one member acts for all."""
    needs_once: bool = False
    """Whether it leaves the choice of that member for user events to the option `once`."""
    unknown_outcomes: Mapping[str, str] = {}
    """By the name of a user event whose outcome it does not record, where to find that."""
    retry_advice: str = ""
    """For an operator: which of its settings allow the retry of a post; {} stands for its name."""


ORDINARY = Traits(tracks_own_work=False, has_handlers=True, takes_resync=True)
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
