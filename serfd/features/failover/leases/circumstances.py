"""`Circumstances`: what the reports about a lease need to know beyond the protocol's state."""

import math

from msgspec import Struct

from serfd.base.problems import NodeProblem
from serfd.features.failover.operations.reports import WORKS


class Circumstances(Struct):
    """Facts about one lease that shape what operators are told. They never decide who holds it.

    The lease and its driver keep them up to date for `LeaseProblems` and `LeaseReport`.
    """

    leader: str = ""
    """The leader of the resource's group, if it follows another one."""
    has_table: bool = True
    """Whether the resource comes from settings, and not from a plugin's code."""
    is_job: bool = False
    """Whether the resource is a job, which is handed over only between runs."""
    excluded: str = ""
    """Why membership does not make this node a candidate; empty if it does."""
    condition: str = WORKS
    """What this node sees of the resource: `works`, `fails` or `untested`."""
    fault: NodeProblem | None = None
    """Why the resource fails."""
    asked_at: float = -math.inf
    """When the other voters were last sent a ballot, on the reactor's clock."""
