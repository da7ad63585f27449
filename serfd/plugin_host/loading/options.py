"""`PluginOptions`: the keys of a plugin's table that serfd reads itself, such as `own_process`.

An option is declared once, as a field with the function that reads its value. That function raises
ValueError for an invalid value. The table's other keys are the plugin's own settings.
"""

import re
from collections.abc import Collection, Mapping
from typing import Annotated, Any, NamedTuple, get_type_hints

from serfd.base.errors import InvalidTable
from serfd.config.durations import Seconds, decode_duration
from serfd.config.outside_types import typed

_BYTES = {"MB": 10**6, "GB": 10**9, "MiB": 1 << 20, "GiB": 1 << 30}


def _invalid(value: object, expected: str) -> ValueError:
    return ValueError(f"found {value!r}, expected {expected}")


def _name(value: object) -> str:
    if not isinstance(value, str):
        raise _invalid(value, "a plugin's name")
    return value


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise _invalid(value, "true or false")
    return value


def _flag_or_auto(value: object) -> bool | None:
    if value == "auto":
        return None
    if not isinstance(value, bool):
        raise _invalid(value, 'true, false or "auto"')
    return value


def _count(value: object) -> int:
    if type(value) is not int or value < 0:
        raise _invalid(value, "a whole number, 0 or more")
    return value


def _size(value: object) -> int:
    size = re.fullmatch(r"(\d{1,9}(?:\.\d+)?) ?([MG]i?B)", str(value))
    if size is None or not float(size[1]):
        raise _invalid(value, "a size in quotes like '200MB', '512MiB' or '1.5GB'")
    return int(float(size[1]) * _BYTES[size[2]])


def _time_limit(value: object) -> Seconds:
    seconds = decode_duration(Seconds, value)
    if seconds <= 0:
        raise ValueError("must be longer than 0")
    return seconds


class PluginOptions(NamedTuple):
    """How serfd runs one plugin. A reload replaces a plugin whose options have changed."""

    plugin: Annotated[str, _name]
    """The plugin's file or entry point."""
    durable: Annotated[bool | None, _flag_or_auto] = None
    """Whether each event is delivered at least once, or none is stored; None: see `Keeping`."""
    hook_timeout: Annotated[Seconds | None, _time_limit] = None
    """The plugin's own limit for a hook; None: the limit that all plugins have."""
    own_process: Annotated[bool, _flag] = False
    """Whether the plugin runs in a child of the daemon."""
    memory_limit: Annotated[int, _size] = 0
    """The most resident bytes of the plugin's own process; 0: no limit."""
    event_retries: Annotated[int, _count] = 0
    """How often an event is delivered again after its hook has failed."""
    resync_members: Annotated[bool | None, _flag_or_auto] = None
    """Whether serfd makes up for missed and failed changes of members; None: for missed ones."""
    once: Annotated[bool, _flag] = False
    """Whether one member of the cluster calls the hook for an event, instead of all."""


RESERVED = ("plugin", "durable", "hook_timeout")
"""The options whose names no setting of a plugin may have. Every other option yields to a setting
of the same name, because plugins that are older than the option may use that name."""
_FIELDS = get_type_hints(PluginOptions, include_extras=True)


def split_table(name: str, table: Mapping[str, Any]) -> tuple[dict[str, Any], PluginOptions]:
    """Read the `RESERVED` options; return the rest of the table, and them. Raises ConfigError."""
    rest = {key: value for key, value in table.items() if key not in RESERVED}
    return rest, read_options(name, table, PluginOptions(name), settings=rest)


def read_options(
    name: str, table: Mapping[str, Any], defaults: PluginOptions, *, settings: Collection[str]
) -> PluginOptions:
    """Return `defaults` with the options from the table of the plugin `name`. Raises ConfigError.

    The keys in `settings` are not read as options.
    """
    given = {}
    for key, field in _FIELDS.items():
        if key in table and key not in settings:
            try:
                # The field is `Annotated[type, reader]`. A value from outside is still text.
                given[key] = field.__metadata__[0](typed(table[key], field.__origin__))
            except ValueError as error:
                raise InvalidTable(f"key {key!r} in [plugins.{name}]: {error}", key) from None
    options = defaults._replace(**given)
    if "memory_limit" in given and not options.own_process:
        raise InvalidTable(
            f"key 'memory_limit' in [plugins.{name}] needs own_process = true", "memory_limit"
        )
    if options.once and given.get("resync_members"):
        raise InvalidTable(
            f"key 'once' in [plugins.{name}] excludes resync_members = true; "
            "to keep a list from one member, use keep_in_step with a quorum",
            "once",
        )
    return options._replace(resync_members=False) if options.once else options
