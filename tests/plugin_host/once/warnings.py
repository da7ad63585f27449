"""Reads `serfctl status` on the members of an `Operator`."""

from tests.plugin_host.dead_letters.operating import MEMBERS


def warned(op, members=MEMBERS):
    """Return the members that warn of a failed event."""
    return [
        member
        for member in members
        if any("failed event" in problem.cause for problem in op.cluster.problems(on=member))
    ]
