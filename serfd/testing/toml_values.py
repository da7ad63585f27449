"""Turns the settings that a test gives as Python's objects into what a TOML file would give."""

from collections.abc import Mapping
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from os import PathLike, fspath
from typing import Any
from uuid import UUID

from msgspec import Struct, to_builtins

from serfd.config.durations import Seconds

_CONVERTED = (PathLike, Struct, Enum, timedelta, Decimal, UUID)


def as_toml(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a table that can be sent to a plugin's own process, which rebuilds those objects."""
    return {key: _value(value) for key, value in settings.items()}


def _value(value: Any) -> Any:
    if type(value) is dict:
        return as_toml(value)
    if type(value) in (list, tuple):
        return type(value)(map(_value, value))
    if isinstance(value, _CONVERTED) or is_dataclass(value):
        return to_builtins(value, builtin_types=(bytes, date, datetime, time), enc_hook=_text)
    return value


def _text(value: object) -> str:
    if isinstance(value, PathLike):
        return str(fspath(value))
    if isinstance(value, Seconds):
        return f"{value:.9f}s"
    raise TypeError(f"a {type(value).__name__} cannot be written in a configuration")
