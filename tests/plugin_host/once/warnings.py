"""Reads `serfctl status` on the members of an `Operator`."""

from tests.plugin_host.dead_letters.operating import MEMBERS, warned


def warning_members(op, members=MEMBERS):
    """Return the members that have a warning about a plugin."""
    return [member for member in members if warned(op, on=member)]
