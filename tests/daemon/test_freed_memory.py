"""Freed memory goes back to the operating system."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
from pathlib import Path
from twisted.internet.task import Clock
from serfd.daemon import freed_memory

def resident():
    return int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0]) * 1024

freed_memory.keep_returning(clock := Clock())
for _ in range(2):
    blocks = [b"x" * size for size in [50_000, 600] * 400]
    kept = blocks[1::2]  # these lie between the large ones, so the heap cannot simply shrink
    del blocks
    before = resident()
    clock.advance(freed_memory.TRIM_INTERVAL)
    print(before - resident())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has malloc_trim")
def test_the_pages_of_freed_objects_are_returned_again_and_again():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True)
    first, second = map(int, done.stdout.split())
    assert min(first, second) > 400 * 50_000 / 2
