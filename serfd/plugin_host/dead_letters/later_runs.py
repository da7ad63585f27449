"""Finds out whether an event is still the last of its name that a plugin has run.

The order is that of the plugin's results. Lamport times begin anew after a cold start, a forced
retry runs an old event after a newer one, and a clock can be set back.
"""

from collections.abc import Iterator, Sequence

from serfd.agent.event_outcomes import OutcomeState
from serfd.events import UserEvent
from serfd.plugin_host.dead_letters.delivery_view import DeliveryView, ending_of
from serfd.plugin_host.delivery.row import Row, has_digest, id_of, name_of, past_of


def has_run_since(view: DeliveryView, digest: bytes) -> bool | None:
    """Return whether a plugin has begun a namesake since an event; None unless that succeeded."""
    ltime = int.from_bytes(digest[:8])
    table = view.table
    results = list(table.ended)
    places = [place for place, row in enumerate(results) if has_digest(row.event, digest, ltime)]
    if not (places and view.plugin.traits.has_handlers):
        return None
    success = results[places[-1]]
    if table.find(digest) is not success or success.key or not _is_handled(view, success):
        return None
    name = name_of(success.event)
    earlier = [row for row in results[: places[-1]] if name_of(row.event) == name]
    later = [row for row in results[places[-1] + 1 :] if name_of(row.event) == name]
    # With `once`, another member's success is no attempt of this one.
    if any(_is_handled(view, row) or _has_new_attempt(row, earlier) for row in later):
        return True
    begun = (entry.row for entry in view.entries if entry.is_running or entry.row.attempts)
    if any(name_of(row.event) == name for row in begun):
        return True
    # Only its date can place a failure that has no result, as if that has expired.
    return any(row.ended_at >= success.ended_at for row in _failures(view, name, besides=earlier))


def _has_new_attempt(result: Row, earlier: Sequence[Row]) -> bool:
    """Return whether a result stands for a call that the `earlier` results do not have.

    v1 fails, v2 succeeds, and then v1 is skipped or replaced. That last result is no run.
    """
    if result.state not in (OutcomeState.SKIPPED, OutcomeState.REPLACED):
        return result.attempts > 0
    failures = (row for row in earlier if row.state is OutcomeState.FAILED)
    own_id = id_of(result.event)
    counted = (row.attempts for row in failures if id_of(row.event) == own_id)
    return result.attempts > max(counted, default=0)


def _is_handled(view: DeliveryView, row: Row) -> bool:
    # Without `once`, no receipt tells another member's success from its attempt.
    if row.state is OutcomeState.ELSEWHERE and not view.plugin.options.once:
        return False
    state, _ = view.option.outcome(row.event) or (ending_of(row), "")
    return state == "handled"


def _failures(view: DeliveryView, name: str | None, *, besides: Sequence[Row]) -> Iterator[Row]:
    """Yield the failed runs of a name whose events are not those of `besides`."""
    rows = (row for row in view.failed if row.attempts and type(row.event) is UserEvent)
    failed = [row for row in rows if name_of(row.event) == name]
    known = {past_of(row).digest for row in besides} if failed else set()
    return (row for row in failed if past_of(row).digest not in known)
