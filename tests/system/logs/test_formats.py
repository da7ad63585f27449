"""The form of lines and of JSON objects, whatever is in them."""

import json
import logging
import time
from typing import Any

import pytest

from serfd.base.errors import ConfigError
from serfd.config.settings import LOG_LEVELS
from serfd.system.logs.formats import (
    DETAILS_SIZE_MAX,
    LEVELS,
    LINE_SIZE_MAX,
    TRACE,
    details_of,
    json_of,
    line_of,
)
from tests.system.logs.records import record, with_details, without_time

# Lines.


def test_a_line_has_time_level_component_and_text() -> None:
    moment = time.mktime((2026, 11, 23, 3, 21, 39, 0, 0, -1))
    line = line_of(record("%s starts", "it", created=moment + 0.9))
    assert line == "2026/11/23 03:21:39 [INFO] agent: it starts"
    assert line_of(record("next", created=moment + 1)).startswith("2026/11/23 03:21:40 ")


@pytest.mark.parametrize(
    ("level", "name"),
    [
        (1, "TRACE"),
        (TRACE, "TRACE"),
        (logging.DEBUG, "DEBUG"),
        (logging.INFO, "INFO"),
        (25, "INFO"),
        (logging.WARNING, "WARN"),
        (logging.ERROR, "ERR"),
        (logging.CRITICAL, "ERR"),
    ],
)
def test_levels_have_serfs_names(level: int, name: str) -> None:
    assert without_time(line_of(record("x", level=level))) == f"[{name}] agent: x"


def test_the_levels_are_those_of_the_configuration() -> None:
    assert tuple(LEVELS) == LOG_LEVELS


@pytest.mark.parametrize(
    ("name", "component"),
    [("serfd.serf.n1", "serf.n1"), ("serfd", "serfd"), ("urllib3.pool", "urllib3.pool")],
)
def test_the_component_is_the_loggers_name(name: str, component: str) -> None:
    assert without_time(line_of(record("x", name=name))) == f"[INFO] {component}: x"


def test_a_traceback_is_part_of_the_entry() -> None:
    try:
        raise KeyError("n1")
    except KeyError as error:
        made = record("failed", exc_info=(KeyError, error, error.__traceback__))
    lines = line_of(made).split("\n")
    assert lines[0].endswith("agent: failed")
    assert lines[1] == "    Traceback (most recent call last):"
    assert lines[-1] == "    KeyError: 'n1'"


FORGED = "n2\r\n2026/11/23 03:21:39 [ERR] serf: EventMemberFailed: n1\x1b[2J\u2028\x9b"
ESCAPED = r"n2\r\n2026/11/23 03:21:39 [ERR] serf: EventMemberFailed: n1\x1b[2J\u2028\x9b"


@pytest.mark.parametrize(
    ("text", "args"),
    [
        ("%s joined", (FORGED,)),
        (f"{FORGED} joined", ()),
        ("%s joined", (ConfigError(FORGED),)),
        ("%(name)s joined", ({"name": FORGED},)),
    ],
    ids=["argument", "text", "error", "mapping"],
)
def test_a_name_can_neither_forge_a_line_nor_control_the_terminal(
    text: str, args: tuple[Any, ...]
) -> None:
    assert without_time(line_of(record(text, *args))) == f"[INFO] agent: {ESCAPED} joined"


def test_the_lines_of_a_traceback_are_escaped_and_indented() -> None:
    try:
        raise KeyError(FORGED) from ConfigError(FORGED)
    except KeyError as error:
        made = record("failed", exc_info=(KeyError, error, error.__traceback__))
    first, *rest = line_of(made).splitlines()
    assert first.endswith("agent: failed")
    assert all(line.startswith("    ") and line.isprintable() for line in rest)
    assert sum("EventMemberFailed" in line for line in rest) > 1


def test_details_follow_the_line_as_a_traceback_does() -> None:
    line = line_of(with_details("x is slow", "first\n\tsecond\x1b\n"))
    assert without_time(line) == "[INFO] agent: x is slow\n    first\n    \tsecond\\x1b"


def test_a_wrong_format_is_shown_and_not_raised() -> None:
    line = without_time(line_of(record("%d", "x")))
    assert line == "[INFO] agent: '%d' does not fit its arguments ('x',)"
    assert "does not fit" in line_of(record("%(name)s", {"other": 1}))


def test_names_that_are_not_utf8_can_be_written() -> None:
    line = line_of(record("%s failed: %s", "n\udcff", "é"))
    assert line.encode().endswith(b"n\\xff failed: \xc3\xa9")


def test_a_line_is_made_once_for_each_record() -> None:
    class Counted:
        formatted = 0

        def __str__(self) -> str:
            self.formatted += 1
            return "x"

    counted = Counted()
    made = record("%s", counted)
    assert line_of(made) is line_of(made)
    assert counted.formatted == 1


@pytest.mark.parametrize("name", ["n" * 50_000, "\0" * 50_000, "é" * 50_000, "\U000e0001" * 3_000])
def test_a_line_has_a_maximum_size_whatever_is_in_it(name: str) -> None:
    line = line_of(record("%s joins", name, level=TRACE))
    assert LINE_SIZE_MAX - 100 < len(line.encode()) <= LINE_SIZE_MAX
    assert line.endswith(f"... (cut, {len(name) + len('agent:  joins')} characters in all)")
    shown = json_of(record("%s", name))
    assert len(json.loads(shown)["message"]) <= LINE_SIZE_MAX


@pytest.mark.parametrize("length", [1_000, 7_900])
def test_a_shorter_line_is_complete(length: int) -> None:
    assert line_of(record("x" * length)).endswith(f" agent: {'x' * length}")


@pytest.mark.parametrize("message", ["x" * 100_000, "\0" * 100_000, "\n" * 100_000])
def test_a_traceback_with_a_long_message_loses_its_middle(message: str) -> None:
    line = line_of(with_details("failed", f"Traceback\n{message}\nthe end"))
    assert len(line) < DETAILS_SIZE_MAX + 200
    assert "\n    Traceback\n" in line
    assert " characters omitted)\n    " in line
    assert line.endswith("the end")


# JSON.


def test_an_object_has_time_level_component_and_message() -> None:
    made = record("%s failed", "n2", level=logging.WARNING, created=1795404099.123456)
    assert json.loads(json_of(made)) == {
        "time": "2026-11-23T03:21:39.123456Z",
        "level": "WARN",
        "component": "agent",
        "message": "n2 failed",
    }


def test_a_fraction_that_rounds_up_is_still_a_valid_time() -> None:
    made = record("x", created=1795404099.9999998)
    assert json.loads(json_of(made))["time"] == "2026-11-23T03:21:40.000000Z"


def test_an_object_is_one_line_of_ascii_with_the_traceback_in_a_field_of_its_own() -> None:
    try:
        raise KeyError("n\udcff é")
    except KeyError as error:
        made = record("first\nsecond \udcff é", exc_info=(KeyError, error, error.__traceback__))
    shown = json_of(made)
    assert shown.isascii()
    assert "\n" not in shown
    fields = json.loads(shown)
    assert fields["message"] == "first\nsecond \\udcff é"
    assert fields["traceback"].startswith("Traceback (most recent call last):\n")
    assert fields["traceback"].endswith("KeyError: 'n\\udcff é'")
    assert json.loads(json_of(with_details("x", "one\ntwo\n")))["traceback"] == "one\ntwo"


def test_an_error_that_python_cannot_format_is_logged_with_its_message():
    error = ModuleNotFoundError("no driver", name=5)
    failed = logging.makeLogRecord({"msg": "failed", "exc_info": (type(error), error, None)})
    assert "no driver" in details_of(failed)
