"""The console, for people and for the journal."""

import io
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import pytest

from serfd.system.logs.console import Console
from serfd.system.logs.formats import LEVELS, line_of
from tests.system.logs.records import record, with_details


@pytest.fixture
def file(tmp_path: Path) -> Iterator[TextIO]:
    with (tmp_path / "stderr").open("w+") as opened:
        yield opened


@pytest.fixture
def journal(file: TextIO, monkeypatch: pytest.MonkeyPatch) -> TextIO:
    """A file that systemd has connected to the journal."""
    status = os.fstat(file.fileno())
    monkeypatch.setenv("JOURNAL_STREAM", f"{status.st_dev}:{status.st_ino}")
    return file


def written(file: TextIO) -> list[str]:
    file.seek(0)
    return file.read().splitlines()


def test_the_journal_receives_priorities_and_no_time(journal: TextIO) -> None:
    console = Console(journal)
    for level in LEVELS.values():
        console.handle(record("x", level=level))
    console.handle(with_details("first", "second"))
    assert written(journal) == [
        "<7>[TRACE] agent: x",
        "<7>[DEBUG] agent: x",
        "<6>[INFO] agent: x",
        "<4>[WARN] agent: x",
        "<3>[ERR] agent: x",
        "<6>[INFO] agent: first",
        "<6>    second",
    ]


def test_the_journal_receives_objects_after_their_priority(journal: TextIO) -> None:
    Console(journal, as_json=True).handle(record("first\nsecond", level=LEVELS["ERR"]))
    [line] = written(journal)
    assert line.startswith("<3>{")
    assert json.loads(line.removeprefix("<3>"))["message"] == "first\nsecond"


@pytest.mark.parametrize("stream", ["1:1", "", "nonsense"])
def test_if_the_journal_has_another_stream_the_lines_are_for_people(
    stream: str, file: TextIO, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("JOURNAL_STREAM", stream)
    made = record("x")
    Console(file).handle(made)
    assert written(file) == [line_of(made)]


def test_lines_to_a_stream_that_is_not_a_file_are_for_people(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("JOURNAL_STREAM", "1:1")
    stream, made = io.StringIO(), record("x")
    Console(stream).handle(made)
    assert stream.getvalue() == f"{line_of(made)}\n"


def test_held_lines_are_written_later_in_their_order_or_never() -> None:
    stream = io.StringIO()
    console = Console(stream, held=True)
    console.handle(record("one"))
    console.handle(record("two"))
    assert stream.getvalue() == ""
    console.show_held()
    console.handle(record("three"))
    console.show_held()
    lines = stream.getvalue().splitlines()
    assert [line.rpartition(" ")[2] for line in lines] == ["one", "two", "three"]


@pytest.mark.parametrize(("buffering", "write_through"), [(-1, False), (-1, True), (0, True)])
def test_a_line_reaches_the_file_at_once(tmp_path, buffering, write_through):
    path = tmp_path / "log"
    with io.TextIOWrapper(path.open("wb", buffering), write_through=write_through) as stream:
        Console(stream).handle(record("now"))
        assert path.read_text().endswith("now\n")
