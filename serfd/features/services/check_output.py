"""Tells other members why an instance of this node does not pass. Gossip has only its health."""

from collections.abc import Mapping

from serfd.agent.asking import Topic
from serfd.events import health_in
from serfd.features.services.definitions import NODE
lazy from serfd.features.services.registry import Registry

CHECK_OUTPUT = Topic("/check", str, str)
"""The question is the id of an instance, and the answer what `output_of` returns."""
OUTPUT_MAX = 200
"""Characters of a check's output that another member gets for an event or an alert."""


def output_of(registry: "Registry", instance: str, tags: Mapping[str, str]) -> str:
    """Return the output of the worst check of an instance, or of the node; empty if all pass."""
    checks = [check for check in registry.checks() if check.instance in (instance, NODE)]
    outputs = [check.output for check in checks if check.status == "critical"]
    if health_in(tags) == "critical":  # perhaps by a check of a plugin
        outputs.append(registry.returns.why_not_ready(NODE))
    outputs += [check.output for check in checks if check.status == "warning"]
    return next(iter(outputs), "")[:OUTPUT_MAX]
