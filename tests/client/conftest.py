"""Tests with real agents start them with the fixture of the system tests."""

from tests.end_to_end.processes import agents

__all__ = ["agents"]
