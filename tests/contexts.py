"""A context for tests of a single component of the protocol."""

import logging
from random import Random

from serfd.base.metrics import Metrics
from serfd.protocol.context import Context


def new_context(now=0.0, *, seed=1, log="serfd.memberlist"):
    """Return a context whose time the test sets, and whose timers and effects it reads."""
    return Context(
        now=now,
        epoch=0.0,
        rng=Random(seed),
        nonce=lambda: bytes(12),
        metrics=Metrics(),
        log=logging.getLogger(log),
    )
