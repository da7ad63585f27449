"""Fixtures: the state of logging is restored after each test."""

import gc
import io
import logging
from collections.abc import Iterator

import pytest

from serfd.system.logs.others import Others, route_twisted


@pytest.fixture(autouse=True, scope="module")
def failures_of_other_tests() -> None:
    """Failures that other tests left unhandled are logged now, not during one of these tests."""
    gc.collect()


@pytest.fixture(autouse=True)
def restored_logging() -> Iterator[None]:
    route_twisted()
    root = logging.getLogger("serfd")
    before = root.level, root.propagate, list(root.handlers)
    names = ("logThreads", "logProcesses", "logMultiprocessing", "_srcfile")
    switches = {name: getattr(logging, name) for name in names}
    yield
    others = logging.getLogger()
    others.handlers[:] = [h for h in others.handlers if not isinstance(h, Others)]
    root.setLevel(before[0])
    root.propagate, root.handlers[:] = before[1:]
    for name, value in switches.items():
        setattr(logging, name, value)


@pytest.fixture
def console() -> io.StringIO:
    return io.StringIO()


@pytest.fixture
def log() -> logging.Logger:
    return logging.getLogger("serfd.serf.n1")
