"""The ring keeps lines and passes them to listeners."""

import logging
import threading
from collections.abc import Callable, Iterator

import pytest

from serfd.system.logs.formats import LEVELS, LINE_SIZE_MAX
from serfd.system.logs.ring import LINES_KEPT, LogRing
from tests.system.logs.records import kept, record, without_time


@pytest.fixture
def ring() -> LogRing:
    return LogRing()


@pytest.fixture
def log(ring: LogRing) -> Iterator[logging.Logger]:
    """A logger whose lines go to the ring."""
    log = logging.getLogger("serfd.serf.n1")
    log.addHandler(ring)
    yield log
    log.removeHandler(ring)


def test_the_ring_keeps_the_last_lines(ring: LogRing) -> None:
    for n in range(LINES_KEPT + 3):
        ring.handle(record("line %d", n))
    assert kept(ring) == [f"[INFO] agent: line {n}" for n in range(3, LINES_KEPT + 3)]


def test_the_ring_is_bounded_in_bytes(ring: LogRing) -> None:
    for _ in range(LINES_KEPT):
        ring.handle(record("%s", "n" * 60_000))
    assert sum(len(line.encode()) for line in kept(ring)) <= LINES_KEPT * LINE_SIZE_MAX


def test_a_listener_receives_the_kept_lines_of_its_level_and_then_the_new_ones(
    ring: LogRing,
) -> None:
    received: list[str] = []
    for level in LEVELS.values():
        ring.handle(record("old", level=level))
    detach = ring.attach(logging.WARNING, lambda line: received.append(without_time(line)))
    for level in LEVELS.values():
        ring.handle(record("new", level=level))
    detach()
    ring.handle(record("late", level=logging.ERROR))
    assert received == [
        f"[{name}] agent: {when}" for when in ("old", "new") for name in ("WARN", "ERR")
    ]
    detach()  # a second time is not an error


def test_what_a_listener_logs_is_kept_but_passed_to_no_listener(
    ring: LogRing, log: logging.Logger
) -> None:
    received: list[str] = []

    def listen(line: str) -> None:
        received.append(without_time(line))
        log.warning("received a line")

    detach = ring.attach(0, listen)
    log.error("one")
    detach()
    assert received == ["[ERR] serf.n1: one"]
    assert kept(ring) == ["[ERR] serf.n1: one", "[WARN] serf.n1: received a line"]


def test_a_listener_may_log_while_it_receives_the_kept_lines(
    ring: LogRing, log: logging.Logger
) -> None:
    received: list[str] = []

    def listen(line: str) -> None:
        received.append(without_time(line))
        log.error("mine")

    log.error("old")
    ring.attach(0, listen)()
    assert received == ["[ERR] serf.n1: old"]
    assert kept(ring) == ["[ERR] serf.n1: old", "[ERR] serf.n1: mine"]


def test_a_listener_may_detach_itself_and_others_go_on(ring: LogRing) -> None:
    received: list[str] = []
    detach: Callable[[], None] = ring.attach(0, lambda line: detach())
    ring.attach(0, received.append)
    ring.handle(record("one"))
    ring.handle(record("two"))
    assert len(received) == 2


def test_after_a_listener_has_failed_others_receive_the_next_lines(ring: LogRing) -> None:
    def failing(line: str) -> None:
        raise ZeroDivisionError

    received: list[str] = []
    detach = ring.attach(0, failing)
    with pytest.raises(ZeroDivisionError):
        ring.handle(record("one"))
    detach()
    ring.attach(0, lambda line: received.append(without_time(line)))
    ring.handle(record("two"))
    assert received == ["[INFO] agent: one", "[INFO] agent: two"]


def test_a_line_of_another_thread_waits_until_a_listener_has_the_kept_lines(
    ring: LogRing,
) -> None:
    received: list[str] = []
    ring.handle(record("old"))
    other = threading.Thread(target=ring.handle, args=[record("new")])

    def listen(line: str) -> None:
        if not received:
            other.start()
            other.join(timeout=0.05)
        received.append(without_time(line))

    ring.attach(0, listen)
    other.join()
    assert received == ["[INFO] agent: old", "[INFO] agent: new"]


def test_one_thread_can_log_unheard_while_others_are_heard(
    ring: LogRing, log: logging.Logger
) -> None:
    received: list[str] = []
    ring.attach(0, lambda line: received.append(without_time(line)))
    with ring.unheard():
        log.error("mine")
        other = threading.Thread(target=log.error, args=["theirs"])
        other.start()
        other.join()
        log.error("mine too")
    log.error("later")
    assert received == ["[ERR] serf.n1: theirs", "[ERR] serf.n1: later"]
    assert len(kept(ring)) == 4
