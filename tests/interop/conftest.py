"""Tests with real Serf agents start their agents with the fixture of the system tests."""

from tests.end_to_end.processes import agents

__all__ = ["agents"]
