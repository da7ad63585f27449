"""Tells the host how this plugin works. The host runs this file apart from the others."""

from serfd.hooks._bundled import Traits


def traits_of(table: object) -> Traits:
    """Return the traits, which no setting changes."""
    return Traits(unknown_outcomes={"run": "for a job, use serfctl run"})
