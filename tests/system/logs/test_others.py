"""What Twisted and other libraries log."""

import errno
import io
import logging
import os
import warnings
from typing import Any

import pytest
from twisted.internet import tcp
from twisted.internet.defer import fail
from twisted.logger import Logger, LogLevel, globalLogBeginner

from serfd.system.logs.others import TwistedLog
from serfd.system.logs.setup import set_up
from tests.system.logs.records import kept


def test_warnings_of_other_libraries_are_shown_with_their_loggers_names(
    console: io.StringIO,
) -> None:
    ring = set_up("TRACE", console)
    other = logging.getLogger("urllib3.pool")
    other.setLevel(logging.DEBUG)
    other.info("hidden")
    other.warning("is full")
    assert kept(ring)[-1] == "[WARN] urllib3.pool: is full"
    assert console.getvalue().count("urllib3") == 1
    assert console.getvalue().endswith("[WARN] urllib3.pool: is full\n")


def test_after_a_second_set_up_warnings_of_others_are_shown_once(console: io.StringIO) -> None:
    set_up("INFO", io.StringIO())
    set_up("INFO", console)
    logging.getLogger("other").error("once")
    assert console.getvalue().count("once") == 1


def test_the_level_applies_to_others_too(console: io.StringIO) -> None:
    ring = set_up("ERR", console)
    logging.getLogger("other").warning("hidden")
    assert console.getvalue() == ""
    assert kept(ring)[-1] == "[WARN] other: hidden"


def test_twisteds_warnings_and_errors_are_logged_too(console: io.StringIO) -> None:
    ring = set_up("INFO", console)
    twisted = Logger("twisted.web")
    for level in LogLevel.iterconstants():
        twisted.emit(level, "at {it}", it=level.name)
    assert kept(ring)[-3:] == [
        "[WARN] twisted: at warn",
        "[ERR] twisted: at error",
        "[ERR] twisted: at critical",
    ]
    assert "at info" not in console.getvalue()


def test_an_unhandled_error_in_a_deferred_is_logged_with_its_traceback(
    console: io.StringIO,
) -> None:
    ring = set_up("INFO", console)
    fail(ZeroDivisionError("by zero"))
    first, failure = kept(ring)[-2:]
    assert first == "[ERR] twisted: Unhandled error in Deferred:"
    assert failure.startswith("[ERR] twisted: by zero\n    Traceback")
    assert failure.endswith("builtins.ZeroDivisionError: by zero")


def test_a_failure_that_twisted_logs_only_at_info_is_logged_as_an_error(
    console: io.StringIO,
) -> None:
    ring = set_up("INFO", console)
    try:
        raise ZeroDivisionError("by zero")
    except ZeroDivisionError:
        Logger("twisted.web").failure("it failed", level=LogLevel.info)
    assert kept(ring)[-1].startswith("[ERR] twisted: it failed\n    Traceback")


class NoDescriptors:
    """A listening socket of a process that has no file descriptors left."""

    def accept(self) -> Any:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


def test_connections_refused_for_lack_of_descriptors_are_logged_now_and_then(
    caplog: pytest.LogCaptureFixture,
) -> None:
    now = 1000.0
    log = Logger("twisted.internet.tcp", observer=TwistedLog(lambda: now))
    nothing_reserved = tcp._NullFileDescriptorReservation()

    def accept(times: int) -> None:
        for _ in range(times):
            assert not list(tcp._accept(log, [0], NoDescriptors(), nothing_reserved))

    for seconds in (1, 1, 1, 60):
        accept(100)
        now += seconds
    [line] = caplog.messages
    assert line.startswith("Refusing connections: Could not accept new connection")
    accept(1)
    assert caplog.messages[1].endswith("(EMFILE) (399 more suppressed)")


def test_python_warnings_reach_the_log(console: io.StringIO) -> None:
    ring = set_up("INFO", console)
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        globalLogBeginner.showwarning("old", DeprecationWarning, "x.py", 1)
    assert "old" in kept(ring)[-1]
