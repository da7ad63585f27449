"""`Circumstances`: what the reports about a lease need to know beyond the protocol's state."""

import math

from msgspec import Struct

from serfd.agent.resources.reports import WORKS
from serfd.problems import NodeProblem


class Circumstances(Struct):
    """`LeaseStatus` writes this record; `LeaseProblems` and `LeaseReport` only read it."""

    leader: str = ""
    """The leader of the resource's group, if it follows another one."""
    has_table: bool = True
    """Whether the resource comes from a table of settings, and not from a plugin's code."""
    is_job: bool = False
    """Whether the resource is a job, whose holder finishes a run before it hands over."""
    is_drained: bool = False
    """Whether this node is drained."""
    excluded: str = ""
    """Why membership does not make this node a candidate; empty if it does."""
    condition: str = WORKS
    """What this node has found by watching the resource: `works`, `fails` or `untested`."""
    fault: NodeProblem | None = None
    """Why the resource fails."""
    asked_at: float = -math.inf
    """When the other voters were last sent a ballot."""
