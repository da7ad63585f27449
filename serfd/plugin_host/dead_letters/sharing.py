"""The part of a plugin's list of events that other members get for `serfctl deliveries -all`."""

import re
from collections.abc import Iterable, Iterator

from serfd.agent.event_outcomes import OutcomeState
from serfd.base.text import cut, escape_line
from serfd.plugin_host.dead_letters.listing import DeliveryRow
from serfd.plugin_host.delivery.logbook import Logbook, id_of
from serfd.plugin_host.delivery.outcome_lookup import DETAIL_MAX

PAYLOAD_MAX = 256
"""The most characters of a payload that another member gets."""
_CALL = r"\w+\([^()]*\)"
_SCRIPT = r"script '[^']*': (exit status \d+|signal: [a-z ]+|ended after [\d.]+s)"
_ENDINGS = re.compile(
    rf"({_CALL} did not finish in time|({_CALL}: (CommandError: )?)?{_SCRIPT}(; {_SCRIPT})*)"
    r"( \(hook_timeout\))?"
)
"""Matches the start of an error, as far as serfd has written it; the output follows a colon."""


def unfinished_rows(
    rows: Iterable[DeliveryRow], book: Logbook, *, hides_output: bool
) -> Iterator[DeliveryRow]:
    """Yield the failed, running and waiting events.

    With `hides_output`, each error is replaced, because it may end with a script's output.
    """
    failures = (note for note in book.outcomes if note.state is OutcomeState.FAILED)
    public_errors = {id_of(note.event): note.detail for note in failures}
    for row in rows:
        if row.state not in ("failed", "running", "waiting"):
            continue
        if row.error and hides_output:
            # Only a user event has a note, and only until a restart.
            endings = _ENDINGS.match(row.error)
            otherwise = endings[0] if endings else "see serfctl deliveries there"
            error = public_errors.get(row.id, otherwise)
            row.error = cut(escape_line(error), DETAIL_MAX)
        row.payload = cut(row.payload, PAYLOAD_MAX)
        yield row
