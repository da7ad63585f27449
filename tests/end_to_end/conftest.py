"""Tests of the real program start their agents with this fixture."""

from tests.end_to_end.processes import agents

__all__ = ["agents"]
