"""`InstanceFields`: the one declaration of what users can say about an instance of a service.

The configuration (`ServiceSettings`) and the catalog (`Service`) inherit these fields. The *first*
fields are those that the formats of files and messages name in their code. Any *later* field is
carried generically, by its name, with the help of this module. So a new field needs no further
code to reach other members and clients.
"""

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct


class InstanceFields(Struct, frozen=True, kw_only=True, gc=False):
    """The settings of an instance that every member learns.

    A new field needs a default, and a type that JSON has: text, a number, a boolean, or a tuple or
    mapping of these. Members that do not know it get the instance without that field.
    """

    port: Annotated[int, Meta(ge=0, le=65_535)] = 0
    """The port at which it listens; 0 if it has none."""

    address: str = ""
    """An IP address or a host name; empty: the member's address."""

    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = {}

    weight: Annotated[int, Meta(ge=1, le=65_535)] = 1
    """Its share of the traffic."""

    warning_weight: Annotated[int, Meta(ge=0, le=65_535)] | None = None
    """Its share while it or its member has a warning; by default `weight`."""


_FIRST = frozenset(
    {"id", "name", "port", "address", "tags", "meta", "weight", "warning_weight", "check",
     "checks", "health", "is_last_resort"}
)  # fmt: skip
"""The first fields of `ServiceSettings` and `Service`. Never add to them."""


def declared_fields(instance: InstanceFields) -> dict[str, Any]:
    """Return the values of all `InstanceFields` of an instance, by name."""
    return {name: getattr(instance, name) for name in InstanceFields.__struct_fields__}


@cache
def later_fields(kind: type[InstanceFields]) -> type[Struct]:
    """Return a struct with the later fields of `ServiceSettings` or `Service`.

    serfd stores and sends these fields apart, so that a member that lacks one can read the rest.
    """
    fields = []
    for field in msgspec.structs.fields(kind):
        if field.name not in _FIRST:
            default = msgspec.field(default=field.default, default_factory=field.default_factory)  # type: ignore[call-overload]
            fields.append((field.name, field.type, default))
    return msgspec.defstruct("LaterFields", fields, frozen=True, kw_only=True, omit_defaults=True)


@cache
def later_defaults(kind: type[InstanceFields]) -> Mapping[str, Any]:
    """Return the default of each later field of `ServiceSettings` or `Service`, by name."""
    return dict(sorted(msgspec.structs.asdict(later_fields(kind)()).items()))


def later_values(instance: InstanceFields) -> dict[str, Any]:
    """Return those of an instance's `later_fields` that differ from their defaults."""
    values = {}
    for name, default in later_defaults(type(instance)).items():
        value = getattr(instance, name)
        if value != default:
            values[name] = value
    return values


def texts_in(value: object) -> Iterator[str]:
    """Yield every string in the value of a field, also the keys of a mapping."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        yield from texts_in((*value, *value.values()))
    elif isinstance(value, tuple | list):
        for element in value:
            yield from texts_in(element)
