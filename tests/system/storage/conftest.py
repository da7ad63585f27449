"""These tests turn a reactor of their own."""

from tests.reactors import hand_turned, port, reactor, run_until

__all__ = ["hand_turned", "port", "reactor", "run_until"]
