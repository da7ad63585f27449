"""Fixtures: metrics, virtual time, and a reactor that can look names up."""

import pytest
from twisted.internet.task import Clock

from serfd.base.metrics import Metrics
from tests.reactors import port, reactor, run_until

__all__ = ["port", "reactor", "run_until"]


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def metrics() -> Metrics:
    return Metrics()
