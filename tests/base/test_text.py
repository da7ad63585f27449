"""Escapes for characters that are not printable, and suggestions for misspelt names."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from serfd.base.text import escape_line, escape_lines, is_printable, nearest, readable


@pytest.mark.parametrize(
    "text",
    [
        "10\xa0GB",
        "本番\u3000環境",
        "می\u200cخ",
        "👩\u200d💻",
        "שלום\u200f",
        "\U0001fa77 of Unicode 15, \U0001fae9 of 16, \U000efffd of none",
    ],
)
def test_spaces_joiners_and_new_characters_are_printable(text: str) -> None:
    assert is_printable(text)
    assert escape_line(text) == text


@pytest.mark.parametrize("char", "\0\t\n\x7f\x85\u2029\u202e\u2066\ufdd0\ufeff\uffff\U0010fffe")
def test_controls_and_noncharacters_are_not_printable(char: str) -> None:
    assert not is_printable(f"a{char}b")


@pytest.mark.slow
def test_all_that_python_calls_printable_is_printable_by_the_rule_too() -> None:
    accepted = "".join(filter(str.isprintable, map(chr, range(0x110000))))
    assert is_printable(accepted + "\xa0")  # Python refuses the last one, so the rule decides


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain ü日本 text", "plain ü日本 text"),
        ("a\nb\tc\rd", r"a\nb\tc\rd"),
        ("\x1b[31mred\x07", r"\x1b[31mred\x07"),
        ("\x9b2J\x7f", r"\x9b2J\x7f"),
        ("\u202eevil\u2028", r"\u202eevil\u2028"),
        ("n\udcff", r"n\xff"),
        ("n\ud800", r"n\ud800"),
    ],
)
def test_unprintable_characters_are_escaped(text: str, shown: str) -> None:
    assert escape_line(text) == shown


def test_bytes_that_are_not_utf8_become_replacement_characters() -> None:
    assert readable("n\udcff ü日本\n") == "n\ufffd ü日本\n"


def test_escape_lines_keeps_newlines_and_tabs() -> None:
    assert escape_lines("a\n\tb\x1b[2J\r\n") == "a\n\tb\\x1b[2J\\r\n"


@given(st.text(st.characters(exclude_categories=())))
def test_any_string_becomes_printable(text: str) -> None:
    assert is_printable(escape_line(text))
    assert is_printable("".join(escape_lines(text).split()))
    escape_line(text).encode()


@pytest.mark.parametrize(
    ("name", "expected"), [("membres", "members"), ("joni", "join"), ("zzz", ""), ("", "")]
)
def test_nearest_returns_a_similar_name_or_nothing(name: str, expected: str) -> None:
    assert nearest(name, ["join", "leave", "members"]) == expected
