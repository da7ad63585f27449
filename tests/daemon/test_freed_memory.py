"""Freed memory goes back to the operating system."""

import platform
import subprocess
import sys

import pytest

START = """
from pathlib import Path
from twisted.internet.task import Clock
from serfd.daemon import freed_memory

def resident():
    return int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0]) * 1024

memory = freed_memory.FreedMemory(clock := Clock())
memory.start()
"""

BETWEEN_OTHERS = """
filling = [b"x" * size for size in [600] * 20_000]  # for gaps left by compiling uncached modules
for _ in range(2):
    blocks = [b"x" * size for size in [50_000, 600] * 400]
    kept = blocks[1::2]  # these lie between the large ones, so the heap cannot simply shrink
    del blocks
    before = resident()
    {wait}
    print(before - resident())
"""

IN_A_THREAD = """
from threading import Thread

def fill():
    blocks = [b"x" * 50_000 for _ in range(200)]

bytes(20_000_000)  # after freeing so large a block, glibc lets each heap keep twice as much
before = resident()
(thread := Thread(target=fill)).start()
thread.join()
clock.advance(freed_memory.TRIM_INTERVAL)
print(resident() - before)
"""

pytestmark = pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim"
)


def figures_of(program):
    done = subprocess.run([sys.executable, "-c", START + program], capture_output=True, check=True)
    return list(map(int, done.stdout.split()))


@pytest.mark.parametrize(
    "wait",
    [
        "clock.advance(freed_memory.TRIM_INTERVAL)",
        "memory.return_soon(); clock.advance(freed_memory.TRIM_DELAY)",
        "memory.free_replaced_plugins(); clock.advance(freed_memory.TRIM_DELAY)",
    ],
)
def test_the_pages_of_freed_objects_are_returned_again_and_again(wait):
    assert min(figures_of(BETWEEN_OTHERS.format(wait=wait))) > 400 * 50_000 / 2


@pytest.mark.slow
def test_the_pages_that_a_thread_has_used_are_returned_too():
    (kept,) = figures_of(IN_A_THREAD)
    assert kept < 200 * 50_000 / 10
