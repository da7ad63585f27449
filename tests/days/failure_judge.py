"""Holds the warnings about failed events against each other, and against `failures.py`."""

from tests.days.failures import Expected, expected_failures
from tests.days.rules import Rule, Verdict


def judge_failures(record, looks):
    """Yield the verdicts on the `Views` that were read while the record stood as it does."""
    expected = expected_failures(record)
    for views in looks:
        yield from _judge_agreement(views)
        name, shown = next(iter(views.whole.items()))
        by_key = {warning.key: warning for warning in shown}
        for key in sorted(by_key.keys() | expected.keys()):
            yield _judge_warning(record, name, key, by_key.get(key), expected.get(key, Expected()))


def judge_order(record, order, expected):
    """Yield the verdicts on a step with `-all`, given the failures that were expected before it."""
    for (host, table, subject), failures in expected.items():
        if table == order.table and order.wanted in ("all", subject):
            for event in failures.certain:
                steps = record.steps_for(order.action, host, table, event.number)
                is_done = any(step.began == order.began for step in steps)
                complaint = f"{order} has passed over event {event.number} on {host}"
                yield Verdict(Rule.ALL_REACHES_ALL, is_done, complaint, record.has_once(table))


def _judge_agreement(views):
    first = next(iter(views.whole))
    for name, difference in views.differences().items():
        complaint = f"{name} and {first} differ in {sorted(difference)}"
        yield Verdict(Rule.VIEWS_AGREE, not difference, complaint)


def _judge_warning(record, view_name, key, warning, expected):
    count = warning.count if warning else 0
    names = set(warning.names) if warning else set()
    has_more_names = bool(warning and warning.has_more_names)
    holds = (
        len(expected.certain) <= count <= len(expected.possible)
        and (count > 0 or not warning)
        and names <= {event.name for event in expected.possible}
        and (has_more_names or names >= {event.name for event in expected.certain})
    )
    certain = [event.number for event in expected.certain]
    doubtful = [event.number for event in expected.possible if event not in expected.certain]
    complaint = (
        f"{view_name} has {count} failed event(s) {sorted(names)} for {key}, "
        f"but the record has the events {certain}, and perhaps {doubtful}"
    )
    # A rule of its own shows in the table of rates how much the doubts weaken this one.
    rule = Rule.WARNINGS_PLAUSIBLE if doubtful else Rule.WARNINGS_EXACT
    return Verdict(rule, holds, complaint, record.has_once(key[1]))
