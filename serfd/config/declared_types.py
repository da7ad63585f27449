"""Finds the types that a setting may have, by going down the declaration of its table.

Each function returns a list, which has the members of a union one by one, without annotations.
"""

from collections.abc import Iterable, Sequence
from typing import TypeAlias

from msgspec import inspect

Types: TypeAlias = Sequence[inspect.Type]


def types_of(declared: object) -> Types:
    """Return the types that a class or an annotation allows."""
    return _alternatives([inspect.type_info(declared)])


def types_of_key(tables: Types, key: str) -> Types:
    """Return the types of the value under a key; none if no table can have that key."""
    return _alternatives(declarations_of_key(tables, key))


def declarations_of_key(tables: Types, key: str) -> Types:
    """Do as `types_of_key` does, but leave unions whole, and keep their annotations."""
    found = [table.value_type for table in tables if isinstance(table, inspect.DictType)]
    for table in tables:
        found += [field.type for field in getattr(table, "fields", ()) if field.encode_name == key]
    return found


def types_of_entries(lists: Types) -> Types:
    """Return the types of a list's entries; none if no type is a list."""
    found = [kind.item_type for kind in lists if isinstance(kind, inspect.CollectionType)]
    for kind in lists:
        found += getattr(kind, "item_types", ())  # a tuple of a fixed length
    return _alternatives(found)


def choices_of(kinds: Types) -> list[object]:
    """Return the values of the literals and enumerations among the types."""
    values: list[object] = []
    for kind in kinds:
        if isinstance(kind, inspect.LiteralType):
            values += kind.values
        elif isinstance(kind, inspect.EnumType):
            values += [member.value for member in kind.cls]
    return values


def _alternatives(declared: Iterable[inspect.Type]) -> Types:
    found: list[inspect.Type] = []
    for kind in declared:
        if isinstance(kind, inspect.Metadata):
            found += _alternatives([kind.type])
        elif isinstance(kind, inspect.UnionType):
            found += _alternatives(kind.types)
        else:
            found.append(kind)
    return found
