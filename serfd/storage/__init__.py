"""Keeps files whole and durable, and writes them without stalling the reactor."""
