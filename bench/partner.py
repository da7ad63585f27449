"""Keeps two runs in step that measure different versions on the same core at the same time.

A request costs up to a fifth more or less depending on what else the core does. So both runs must
do the same work at the same time.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Barrier, BrokenBarrierError

_barriers: list[Barrier] = []


@contextmanager
def partnership(barrier: Barrier) -> Iterator[None]:
    """Within the block, `keep_step` waits at this barrier, also in processes that are forked."""
    _barriers.append(barrier)
    try:
        yield
    finally:
        _barriers.pop()


def keep_step() -> None:
    """Wait until the other run has come as far, if there is one. Call this before measuring."""
    for barrier in _barriers:
        with suppress(BrokenBarrierError):
            barrier.wait()


def withdraw() -> None:
    """Let the other run go on alone, because this one has ended or failed."""
    for barrier in _barriers:
        barrier.abort()
