"""`Circumstances`: what the reports about a lease need to know beyond the protocol's state."""

import math

from msgspec import Struct

from serfd.base.problems import NodeProblem
from serfd.features.failover.operations.reports import WORKS


class Circumstances(Struct):
    """Facts about one lease that shape what operators are told. They never decide who holds it.

    Only the lease's `LeaseStatus` changes this record, in the method that each field names.
    `LeaseProblems` and `LeaseReport` have the same object, and read it for `serfctl status` and
    `serfctl owner`.
    """

    leader: str = ""
    """The leader of the resource's group, if it follows another one (`set_leader`)."""
    has_table: bool = True
    """Whether the resource comes from settings, and not from a plugin's code (`set_tableless`)."""
    is_job: bool = False
    """Whether the resource is a job, which is handed over only between runs (`note_job`)."""
    is_drained: bool = False
    """Whether this node is drained (`update`)."""
    excluded: str = ""
    """Why membership does not make this node a candidate; empty if it does (`set_excluded`)."""
    condition: str = WORKS
    """What this node sees of the resource: `works`, `fails` or `untested` (`set_condition`)."""
    fault: NodeProblem | None = None
    """Why the resource fails (`set_condition`)."""
    asked_at: float = -math.inf
    """When the other voters were last sent a ballot, on the reactor's clock (`note_asked`)."""
