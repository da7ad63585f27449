"""Plays the situations of all subjects, and reduces a table that fails."""

from serfd.sim.seeded_run import fewest_faults
from tests.sweep.steady.deploys import Deploy
from tests.sweep.steady.jobs import Job
from tests.sweep.steady.resources import Resource

SUBJECTS = Resource, Job, Deploy
SITUATIONS = {
    name: (subject, happen) for subject in SUBJECTS for name, happen in subject.situations().items()
}


def tables_for(name, seed):
    subject, happen = SITUATIONS[name]
    return subject.draw(happen, seed)


def play(name, drawn, seed):
    subject, happen = SITUATIONS[name]
    return subject(drawn).play(happen, seed)


def reduced(name, drawn, seed):
    """Return the table with only those settings without which the run has no complaint."""
    subject, happen = SITUATIONS[name]
    keys = list(drawn)

    def table_of(kept):
        return {key: drawn[key] for at, key in enumerate(keys) if at in kept or key == happen.needs}

    def fails(kept):
        table = table_of(kept)
        return subject(table).is_accepted() and bool(play(name, table, seed).complaints)

    return table_of(fewest_faults(len(keys), fails))
