"""The types of the settings that are commands, and which source's command counts.

A command's list is one value, so a later file replaces it. If `["ls", new]` were appended to
`["rm", "-rf", old]`, as the entries of other lists are, the result would delete `new`.
"""

from typing import Annotated, Any, TypeAlias

from msgspec import Meta, inspect

from serfd.config.declared_types import Types, declarations_of_key, types_of, types_of_key
from serfd.config.joined_list import JoinedList, has_joined_list

_IS_COMMAND = Meta(extra={"is_command": True})

Command: TypeAlias = Annotated[str | tuple[str, ...], _IS_COMMAND]
"""A program with its arguments, or a command line for the shell."""
Argv: TypeAlias = Annotated[tuple[str, ...], _IS_COMMAND]
"""A program with its arguments."""


def with_last_commands(table: dict[str, Any], declared: object) -> dict[str, Any]:
    """Return a merged table of the type `declared`, with each command as its last source has it."""
    return _resolved(table, types_of(declared)) if has_joined_list(table) else table


def _resolved(table: dict[str, Any], kinds: Types) -> dict[str, Any]:
    resolved = dict(table)
    for key, value in table.items():
        if isinstance(value, dict):
            resolved[key] = _resolved(value, types_of_key(kinds, key))
        elif isinstance(value, JoinedList) and _has_command(declarations_of_key(kinds, key)):
            resolved[key] = value.last
    return resolved


def _has_command(declarations: Types) -> bool:
    return any(
        isinstance(kind, inspect.Metadata) and kind.extra == _IS_COMMAND.extra
        for kind in declarations
    )
