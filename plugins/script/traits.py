"""Tells the host how this plugin works. The host runs this file apart from the others."""

from serfd.hooks._bundled import Terms, Traits

TERMS = Terms(takes_rows=True, stores_changes=True)


def traits_of(table: object) -> Traits:
    """Return the traits, which no setting changes."""
    return Traits(has_handlers=True, takes_resync=True, terms=TERMS)
