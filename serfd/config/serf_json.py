"""Serf's own configuration files, as tables with serfd's keys.

The keys are the same. Serf's files are JSON, and have their own rules for what is read and which
values count as not given (spec/agent 1).
"""

from __future__ import annotations

import json
import math
import re
lazy from collections.abc import Mapping
lazy from typing import Any

from serfd.base.user_files import check_value_count, syntax_hint
from serfd.config.unknown_keys import all_of, hint

KEYS: Mapping[str, type] = {
    **dict.fromkeys(
        ("node_name", "role", "tags_file", "bind", "advertise", "interface", "encrypt_key",
         "keyring_file", "rpc_addr", "rpc_auth", "profile", "log_level", "retry_interval",
         "snapshot_path", "discover", "syslog_facility", "broadcast_timeout", "reconnect_interval",
         "reconnect_timeout", "tombstone_timeout", "statsite_addr", "statsd_addr"),
        str,
    ),
    **dict.fromkeys(
        ("protocol", "retry_max_attempts", "query_response_size_limit", "query_size_limit",
         "user_event_size_limit"),
        int,
    ),
    **dict.fromkeys(
        ("replay_on_join", "rejoin_after_leave", "enable_syslog", "enable_compression",
         "disable_coordinates", "disable_name_resolution", "leave_on_terminate",
         "skip_leave_on_interrupt", "validate_node_names", "MsgpackUseNewTimeFormat"),
        bool,
    ),
    **dict.fromkeys(("event_handlers", "start_join", "retry_join"), list),
    **dict.fromkeys(("tags", "mdns"), dict),
}  # fmt: skip
"""Every key of Serf, and the type of its value in JSON."""

_MDNS: Mapping[str, type] = {"interface": str, "disable_ipv4": bool, "disable_ipv6": bool}
_WITHOUT_EFFECT = ("enable_compression", "validate_node_names", "MsgpackUseNewTimeFormat")
"""Keys that Serf reads and ignores."""
_NEVER_NEGATIVE = ("protocol", "retry_max_attempts")
"""Keys for which negative values count as not given too."""
_DURATIONS = (
    "retry_interval", "broadcast_timeout", "reconnect_interval", "reconnect_timeout",
    "tombstone_timeout",
)  # fmt: skip
_NO_TIME = re.compile(r"(?:0*\.?0*(?:ns|us|µs|ms|s|m|h))+|0")
"""Matches a duration of zero."""
_WORDS: Mapping[type, str] = {
    str: "a string", int: "a number", bool: "true or false", list: "a list of strings",
    dict: "an object",
}  # fmt: skip
_FOUND: Mapping[type, str] = {**_WORDS, float: "a number", list: "a list", type(None): "null"}
_NOT_SERFS = "; Serf has no such key, and settings that only serfd has belong in a .toml file"
_SHOWN_MAX = 60
"""Characters that an error shows of a key."""
_SURROGATE = re.compile("[\ud800-\udfff]")
_INT_DIGITS_MAX = 19


def is_one(name: str, text: str) -> bool:
    """Whether a file of this name and content is one of Serf's; TOML never starts with `{`."""
    return name.endswith(".json") or text.lstrip().startswith("{")


def read(text: str) -> dict[str, Any]:
    """Parse a file into a table with serfd's keys, without values that count as not given.

    Raises ValueError, which names the key, what was found and what was expected, but no value.
    """
    table = _checked(_parse(text), KEYS, "")
    for key in _WITHOUT_EFFECT:
        table.pop(key, None)
    return significant(table)


def significant(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return the table without values that, in Serf, do not replace an earlier value.

    These are the empty string, 0, a duration of 0 and false: what one file switches on, a later
    file or an option cannot switch off.
    """
    return {
        key: significant(value) if key == "mdns" else value
        for key, value in table.items()
        # This key comes from the option -disable-compression only, which sets it to false.
        if key == "enable_compression" or not _is_unset(key, value)
    }


def _is_unset(key: str, value: Any) -> bool:
    if key in _DURATIONS and isinstance(value, str):
        return value == "" or _NO_TIME.fullmatch(value) is not None
    if key in _NEVER_NEGATIVE:
        return isinstance(value, int) and value <= 0
    return value in ("", 0, False)


# JSON as Go reads it.


def _parse(text: str) -> dict[str, Any]:
    if not text.strip():
        raise ValueError("not valid JSON: the file is empty, expected at least {}")
    outline = re.sub('"[^"]*"?', "", text.replace("\\\\", "").replace('\\"', ""))
    check_value_count(sum(map(outline.count, ",[{")))
    decoder = json.JSONDecoder(
        object_pairs_hook=_object, parse_constant=_constant, parse_int=_integer, parse_float=_number
    )
    try:
        # As in Serf, anything after the object is ignored.
        found, _ = decoder.raw_decode(text, len(text) - len(text.lstrip(" \t\r\n")))
    except json.JSONDecodeError as error:
        place = f"line {error.lineno} column {error.colno}{syntax_hint(text, error.pos)}"
        raise ValueError(f"not valid JSON: {error.msg}: {place}") from None
    except RecursionError:
        raise ValueError("not a configuration: its lists and objects are too deep") from None
    if not isinstance(found, dict):
        raise ValueError(f"found {_FOUND[type(found)]}, expected an object of Serf's settings")
    return found


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found: dict[str, Any] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"duplicate key {_shown(key)}")
        found[key] = value
    return found


def _constant(name: str) -> float:
    raise ValueError(f"not valid JSON: {name} is not a number in JSON")


def _integer(digits: str) -> int | float:
    return int(digits) if len(digits) <= _INT_DIGITS_MAX else _number(digits)


def _number(digits: str) -> float:
    number = float(digits)
    if math.isinf(number):
        raise ValueError(f"not valid JSON: {_cut(digits)} is too large for a number")
    return number


# Names and types.


def _checked(found: Mapping[str, Any], known: Mapping[str, type], inside: str) -> dict[str, Any]:
    """Return the values by their canonical names, without null. `inside` is a prefix in errors."""
    names = {key.lower(): key for key in known}
    if unknown := [name for name in found if name.lower() not in names]:

        def explain(name: str) -> str:
            return f"unknown key {_shown(inside + name)}{hint(name, known) or _NOT_SERFS}"

        raise ValueError(all_of(unknown, explain))
    table: dict[str, Any] = {}
    for name, value in found.items():
        key = names[name.lower()]
        if key in table:
            raise ValueError(f"duplicate key {key!r}, in two spellings")
        table[key] = None if value is None else _value(inside + key, value, known[key])
    return {key: value for key, value in table.items() if value is not None}


def _value(key: str, value: Any, kind: type) -> Any:
    """Return the value of `key` if it has the type `kind`, as Go converts it. Raises ValueError."""
    found = type(value)
    if kind is int and found is float:
        return int(value)
    if found is not kind:
        example = ', as in ["...", "..."]' if (found, kind) == (str, list) else ""
        raise ValueError(f"{key}: found {_FOUND[found]}, expected {_WORDS[kind]}{example}")
    if key == "mdns":
        return _checked(value, _MDNS, "mdns.")
    if kind is dict:
        return {_text("tags", k): _text(f"tags.{_shown(k)[1:-1]}", v) for k, v in value.items()}
    if kind is list:
        return [_text(f"{key}[{number}]", item) for number, item in enumerate(value)]
    return _text(key, value) if kind is str else value


def _text(key: str, value: Any) -> str:
    if value is None:
        return ""
    if not isinstance(value, str):
        raise ValueError(f"{key}: found {_FOUND[type(value)]}, expected a string")
    return _SURROGATE.sub("\ufffd", value)


def _shown(name: str) -> str:
    return repr(_cut(name))


def _cut(name: str) -> str:
    return name if len(name) <= _SHOWN_MAX else f"{name[:_SHOWN_MAX]}…"
