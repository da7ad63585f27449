"""Read the snapshot that a node's effects would write."""

from serfd.protocol.effects import WriteSnapshot
from tests.one_node import OneNode


def written(one: OneNode) -> list[str]:
    """The lines of the snapshot file after the effects since the last call."""
    lines: list[str] = []
    for effect in one.take_effects(WriteSnapshot):
        lines = list(effect.lines) if effect.replace else [*lines, *effect.lines]
    return lines
