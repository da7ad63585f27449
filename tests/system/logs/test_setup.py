"""Where lines go, and which of them."""

import io
import json
import logging
import re
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from serfd.system.logs import setup as logs
from serfd.system.logs.formats import LEVELS
from serfd.system.logs.ring import LogRing
from serfd.system.logs.setup import set_level, set_up
from serfd.system.logs.syslog import Syslog
from tests.system.logs.records import kept, without_time

LINE = re.compile(r"\d{4}/\d\d/\d\d \d\d:\d\d:\d\d \[(TRACE|DEBUG|INFO|WARN|ERR)\] [a-z.0-9]+: .*")


def test_the_console_shows_its_level_and_the_ring_keeps_all(
    console: io.StringIO, log: logging.Logger
) -> None:
    ring = set_up("info", console)
    for level in LEVELS.values():
        log.log(level, "at %d", level)
    shown = console.getvalue().splitlines()
    assert all(LINE.fullmatch(line) for line in shown)
    assert list(map(without_time, shown)) == [
        "[INFO] serf.n1: at 20",
        "[WARN] serf.n1: at 30",
        "[ERR] serf.n1: at 40",
    ]
    assert kept(ring)[-5:] == [f"[{name}] serf.n1: at {number}" for name, number in LEVELS.items()]


def test_held_lines_of_the_consoles_level_are_shown_later(
    console: io.StringIO, log: logging.Logger
) -> None:
    ring = set_up("INFO", console, held=True)
    log.info("one")
    log.debug("not for the console")
    log.warning("two")
    assert console.getvalue() == ""
    assert len(kept(ring)) == 3
    logs.show_held()
    log.info("three")
    assert list(map(without_time, console.getvalue().splitlines())) == [
        "[INFO] serf.n1: one", "[WARN] serf.n1: two", "[INFO] serf.n1: three",
    ]  # fmt: skip


def test_the_level_can_be_changed(console: io.StringIO, log: logging.Logger) -> None:
    set_up("ERR", console)
    log.warning("hidden")
    set_level("Debug")
    log.debug("shown")
    assert list(map(without_time, console.getvalue().splitlines())) == ["[DEBUG] serf.n1: shown"]


@pytest.mark.parametrize("change", [lambda level: set_up(level, io.StringIO()), set_level])
def test_an_unknown_level_is_refused_with_a_list_of_the_known_ones(
    change: Callable[[str], object],
) -> None:
    error = r"^log level 'LOUD' is unknown, expected one of TRACE, DEBUG, INFO, WARN, ERR$"
    with pytest.raises(ValueError, match=error):
        change("LOUD")


def test_a_second_set_up_replaces_the_first(console: io.StringIO, log: logging.Logger) -> None:
    set_up("INFO", io.StringIO())
    set_up("INFO", console)
    log.info("once")
    assert console.getvalue().count("once") == 1
    assert len(logging.getLogger("serfd").handlers) == 2


def test_the_root_loggers_handlers_do_not_show_serfds_lines_again(
    console: io.StringIO, log: logging.Logger
) -> None:
    elsewhere = LogRing()
    logging.getLogger().addHandler(elsewhere)
    set_up("INFO", console)
    log.error("x")
    logging.getLogger().removeHandler(elsewhere)
    assert kept(elsewhere) == []


def test_the_console_shows_objects_and_the_ring_keeps_lines(
    console: io.StringIO, log: logging.Logger
) -> None:
    ring = set_up("INFO", console, as_json=True)
    log.debug("hidden")
    log.info("joined\nand more")
    [shown] = console.getvalue().splitlines()
    assert json.loads(shown)["message"] == "joined\nand more"
    assert kept(ring)[-1] == r"[INFO] serf.n1: joined\nand more"


def test_syslog_has_the_consoles_level_and_receives_lines_even_if_the_console_shows_objects(
    tmp_path: Path, console: io.StringIO, log: logging.Logger
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(str(tmp_path / "log"))
        server.settimeout(10)
        syslog = Syslog("LOCAL0", [str(tmp_path / "log")])
        set_up("WARN", console, as_json=True, syslog=syslog)
        log.info("hidden")
        log.warning("shown")
        logging.getLogger("urllib3.pool").warning("is full")
        set_level("debug")
        log.debug("shown too")
        syslog.close()
        received = [server.recv(8192).decode().partition("]: ")[2] for _ in range(3)]
    assert received == ["serf.n1: shown\n", "urllib3.pool: is full\n", "serf.n1: shown too\n"]
