"""The daemon's stdout and stderr when they are full, stuck or without a reader."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from serfd.system.storage.queued_output import QUEUE_MAX, LossListeners, OutputQueue
from serfd.system.storage.wait_budget import SHARE_MAX, WAIT_MAX, WaitBudget
from tests.end_to_end.processes import until
from tests.redirections import READY, python

INSTALL = "from serfd.system.storage import queued_output\nqueued_output.install()\n"


@pytest.mark.parametrize("bad", [">/dev/full 2>/dev/full", ">&- 2>&-"])
def test_output_that_cannot_be_written_is_dropped_without_an_error(bad):
    code = """
for _ in range(1000):
    print("x" * 1000, flush=True)
    print("x" * 1000, file=sys.stderr)
"""
    assert python(INSTALL + code, bad).returncode == 0


@pytest.mark.slow
def test_a_reader_that_closes_its_pipe_causes_no_error():
    code = """
for number in range(100_000):
    print(number, flush=True)
    print(number, file=sys.stderr)
"""
    script = '("$0" -c "$1"; echo $? >&3) 2>&1 | head -n 1'
    done = subprocess.run(
        ["bash", "-c", f"exec 3>&1; {script}", sys.executable, READY + INSTALL + code],
        capture_output=True, timeout=60, text=True,
    )  # fmt: skip
    assert sorted(done.stdout.splitlines()) == ["0", "0"]
    assert done.stderr == ""


def test_output_is_written_as_utf8():
    code = """
print("ö\\udcff", end="")
"""
    done = python(INSTALL + code, "", env={"LC_ALL": "C", "PYTHONIOENCODING": "ascii"})
    assert done.stdout == "ö\\udcff".encode()


@pytest.mark.slow
def test_both_streams_to_one_file_keep_their_order_up_to_the_exit():
    code = """
for number in range(20_000):
    print(number, file=(sys.stdout, sys.stderr)[number % 2])
"""
    assert python(INSTALL + code, "2>&1").stdout.split() == [b"%d" % n for n in range(20_000)]


def test_a_batch_is_written_at_its_end_even_after_an_error_and_holds_up_no_other_thread():
    code = """
import contextlib, threading
with contextlib.suppress(KeyError), queued_output.BATCH:
    print("first")
    other = threading.Thread(target=print, args=["other"])
    other.start()
    other.join()
    print("second", file=sys.stderr)
    raise KeyError
print("after")
"""
    assert python(INSTALL + code, "2>&1").stdout.split() == b"other first second after".split()


def test_a_forked_child_writes_without_the_thread():
    code = """
import warnings
warnings.simplefilter("ignore", DeprecationWarning)  # Python warns of a fork beside threads
print("parent")
if os.fork():
    os.wait()
else:
    print("child", file=sys.stderr)
    os._exit(0)
"""
    assert sorted(python(INSTALL + code, "2>&1").stdout.split()) == [b"child", b"parent"]


@pytest.fixture
def stuck():
    """The two ends of a pipe that is full."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    os.set_blocking(reading, False)
    with open(reading, "rb", buffering=0) as reader, open(writing, "wb") as writer:
        yield reader, writer


def test_a_stuck_reader_costs_one_gap_of_whole_lines_which_are_counted(stuck):
    reader, writer = stuck
    queue, dropped, resumed, read = OutputQueue(writer.fileno()), [], [], bytearray()
    queue.losses = LossListeners(dropped=dropped.append, resumed=resumed.append)
    lines = [b"%999d\n" % number for number in range(QUEUE_MAX // 1000 + 50)]
    for line in [*lines, b"short\n"]:
        queue.write(line)
    assert (sum(dropped), resumed) == (51, [])

    def read_until(condition):
        until("it is read", lambda: read.extend(reader.readall() or b"") or condition())

    read_until(lambda: resumed)
    queue.write(b"later\n")
    read_until(lambda: read.endswith(b"later\n"))
    assert (read.lstrip(b"\n"), resumed) == (b"".join(lines[:-50]) + b"later\n", [51])


def test_what_a_socket_takes_only_in_part_is_completed_before_later_lines():
    reader, writer = socket.socketpair()
    with reader, writer:
        reader.settimeout(10)
        writer.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        queue, lines = OutputQueue(writer.fileno()), [b"first\n", b"x" * 100_000 + b"\n"]
        for line in lines:
            queue.write(line)
        read = reader.recv(50_000)  # Now the socket has room again.
        queue.write(b"last\n")
        while read.count(b"\n") < 3:
            read += reader.recv(50_000)
        assert read == b"".join(lines) + b"last\n"


def test_a_terminal_gets_its_lines():
    with ExitStack() as stack:
        screen, terminal = (stack.enter_context(open(each, "rb", 0)) for each in os.openpty())
        queue = OutputQueue(terminal.fileno())
        queue.write(b"one")
        queue.finish()
        assert screen.read(3) == b"one"


@pytest.mark.slow
def test_a_process_ends_although_nobody_reads(stuck):
    code = READY + INSTALL + "print('last words')\nsys.exit(3)"
    assert subprocess.run([sys.executable, "-c", code], stdout=stuck[1], timeout=60).returncode == 3


def test_lines_for_a_full_disk_are_counted():
    with open("/dev/full", "wb") as full:
        queue, dropped = OutputQueue(full.fileno()), []
        queue.losses = LossListeners(dropped=dropped.append)
        queue.write(b"one\ntwo\n")
        assert until("they are counted", lambda: dropped) == [2]


def test_writes_that_are_always_slow_get_a_short_wait_and_a_small_share_of_the_time():
    now, waits = 0.0, []

    def in_vain(limit):
        nonlocal now
        now += limit
        waits.append(limit)

    budget = WaitBudget(lambda: now)
    for pause in [100.0] + [0.01] * 1000:
        now += pause
        budget.wait(in_vain)
    assert waits[0] == WAIT_MAX
    assert sum(waits[1:]) == pytest.approx(10 * SHARE_MAX)
