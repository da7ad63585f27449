"""The parts of msgspec's validation errors."""

from typing import Annotated, Any, Literal

import msgspec
import pytest
from msgspec import Meta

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


@pytest.mark.parametrize(
    ("kind", "value", "requirement"),
    [
        (int | None, "3", "be an integer, not the string '3'"),
        (str | list[str], {}, "be a string or a list, not a table"),
        (bool, 1, "be true or false, not the integer 1"),
        (str, None, "be a string, not null"),
        (Annotated[float, Meta(gt=0)], 0.0, "be more than 0.0, not 0.0"),
        (Annotated[int, Meta(ge=-1)], -2, "be at least -1, not -2"),
        (Annotated[list[int], Meta(min_length=1)], [], "have a length of at least 1"),
        (Annotated[str, Meta(pattern="^a$")], "b", "be a string matching regex '^a$', not 'b'"),
    ],
)
def test_a_wrong_value_is_described_in_the_words_of_toml(kind, value, requirement):
    settings = msgspec.defstruct("Settings", [("a", kind)])
    with pytest.raises(msgspec.ValidationError) as raised:
        msgspec.convert({"a": value}, settings)
    error = parse(raised.value, {"a": value}, settings)
    assert error.sentence("a", is_secret=False) == f"a must {requirement}"


def test_of_a_secret_only_the_type_is_shown():
    assert invalid({"name": 4711}).sentence("a", is_secret=True) == (
        "a must be a string, not an integer"
    )


def test_a_missing_key_is_named_with_its_table():
    assert invalid({}).sentence("[a]", is_secret=False) == "missing key 'name' in [a]"


def test_an_unknown_key_comes_with_the_keys_of_its_table():
    assert invalid({"name": "a", "named": {"b": {"x": 1}}}).known_keys == ("number", "rights")
