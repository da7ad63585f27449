"""The parts of msgspec's validation errors."""

from typing import Any, Literal

import msgspec
import pytest

from serfd.config.msgspec_errors import Invalid, parse


class Inner(msgspec.Struct, forbid_unknown_fields=True):
    number: int = 0
    rights: tuple[Literal["read", "write"], ...] | None = None


class Outer(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    inner: Inner | None = None
    named: dict[str, Inner] = {}
    words: list[str] = []
    counts: dict[str, int] = {}
    lists: dict[str, list[int]] = {}
    tables: dict[str, dict[str, Any]] = {}


def invalid(table: dict[str, Any]) -> Invalid:
    with pytest.raises(msgspec.ValidationError) as raised:
        msgspec.convert(table, Outer)
    return parse(raised.value, table, Outer)


def test_an_unknown_key_has_its_place() -> None:
    assert invalid({"name": "a", "nam": 1}).unknown_key == "nam"
    assert invalid({"name": "a", "inner": {"x": 1}})[1:5] == ("inner", {"x": 1}, "x", "")


def test_a_missing_key_is_named() -> None:
    assert invalid({}).missing_key == "name"


@pytest.mark.parametrize(
    ("table", "place", "value"),
    [
        ({"name": 5}, "name", 5),
        ({"name": "a", "inner": {"number": "x"}}, "inner.number", "x"),
        ({"name": "a", "inner": 5}, "inner", 5),
        ({"name": "a", "words": ["b", 5]}, "words[1]", 5),
        ({"name": "a", "counts": {"b": 1, "c": "x"}}, "counts.c", "x"),
        ({"name": "a", "tables": {"b": {}, "c": 5}}, "tables.c", 5),
        ({"name": "a", "lists": {"b": [], "c": ["x"]}}, "lists.c[0]", "x"),
    ],
)
def test_a_wrong_value_is_found(table: dict[str, Any], place: str, value: object) -> None:
    error = invalid(table)
    assert error.is_wrong_value
    assert (error.place, error.found) == (place, value)


@pytest.mark.parametrize("wrong", ["a", "b.c", "d"])
def test_the_table_of_an_unknown_value_is_named_with_the_allowed_ones(wrong):
    named = {"a": {}, "b.c": {}, "d": {}} | {wrong: {"rights": ["read", "Write"]}}
    error = invalid({"named": named, "name": "a"})
    assert error.place == f"named.{wrong}.rights[1]"
    assert error.what == "'Write' is unknown, expected one of read, write"
