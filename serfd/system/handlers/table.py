"""`Table`: reads single keys of a merged configuration that no `Struct` has checked."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from serfd.base.errors import ConfigError
from serfd.config.durations import Seconds, decode_duration
from serfd.config.joined_list import JoinedList
from serfd.config.outside import OutsideText, outside_texts
lazy from serfd.config.outside_types import typed


class Unfetched(NamedTuple):
    """Stands for a value of [from_env] or [from_file] until its key is read."""

    fetch: Callable[[], OutsideText | list[str]]
    """Returns the value; as an entry of a list, it may return several. Raises ConfigError."""


class Table(NamedTuple):
    """The methods raise ConfigError for a value of another type, without quoting it."""

    values: Mapping[str, Any]
    place: str = ""
    """The keys that lead to it, each followed by a dot."""

    def table(self, key: str) -> Table:
        """Return the table below this one; an empty one if there is none."""
        found = self.values.get(key, {})
        if not isinstance(found, dict):
            raise self._invalid(key, "a table")
        return Table(found, f"{self.place}{key}.")

    def text(self, key: str, default: str = "") -> str:
        """Return a string."""
        found = self._value(key, str, default)
        if not isinstance(found, str):
            raise self._invalid(key, "a string")
        return found

    def texts(self, key: str) -> list[str]:
        """Return the strings that all sources have listed."""
        return self._strings(key, self._value(key, list[str], []))

    def texts_by_name(self, key: str) -> dict[str, str]:
        """Return a table of strings."""
        table = self.table(key)
        return {name: table.text(name) for name in table.values}

    def command(self, key: str, *, may_be_line: bool) -> str | Sequence[str]:
        """Return the last source's command; see `serfd.config.commands`."""
        kind = str | list[str] if may_be_line else list[str]
        found = self.values.get(key, [])
        found = _converted(key, found.last if isinstance(found, JoinedList) else found, kind)
        return found if may_be_line and isinstance(found, str) else self._strings(key, found)

    def flag(self, key: str, *, default: bool) -> bool:
        """Return a boolean."""
        found = self._value(key, bool, default)
        if not isinstance(found, bool):
            raise self._invalid(key, "true or false")
        return found

    def number(self, key: str, default: int) -> int:
        """Return a number that is at least 1."""
        found = self._value(key, int, default)
        if type(found) is not int or found < 1:
            raise self._invalid(key, "a whole number, 1 or more")
        return found

    def seconds(self, key: str, default: Seconds) -> Seconds:
        """Return a duration."""
        try:
            return decode_duration(Seconds, self._value(key, str, default))
        except ValueError:
            raise self._invalid(key, 'a duration, such as "5s"') from None

    def _value(self, key: str, kind: Any, default: object) -> object:
        return _converted(key, self.values.get(key, default), kind)

    def _strings(self, key: str, found: object) -> list[str]:
        if not isinstance(found, list) or not all(isinstance(each, str) for each in found):
            raise self._invalid(key, "a list of strings")
        return found

    def _invalid(self, key: str, expected: str) -> ConfigError:
        return ConfigError(f"{self.place}{key} is invalid, expected {expected}")


def _converted(key: str, value: object, kind: Any) -> object:
    """Return a value with its texts from outside fetched, and converted as the daemon does."""
    value = _fetched(value)
    if not any(outside_texts(value)):
        return value
    return typed({key: value}, dict[str, kind])[key]


def _fetched(value: object) -> object:
    if isinstance(value, Unfetched):
        return value.fetch()
    if not isinstance(value, list):
        return value
    entries: list[object] = []
    for entry in value:
        found = _fetched(entry)
        entries += found if isinstance(entry, Unfetched) and isinstance(found, list) else [found]
    return entries
