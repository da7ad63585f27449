"""The judges of *Operators are obeyed*: what follows from `serfctl deliveries`."""

from tests.plugin_host.stories.in_order import is_asked

INVARIANT = "Operators are obeyed"


def skipped_calls(record):
    """No call begins after a skip: on that daemon, and with `once` wherever its member is asked."""
    for skip in record.skips:
        for call in skip.event.calls:
            is_bound = call.life is skip.life or (
                record.setup.once and is_asked(record, skip.life, call)
            )
            if is_bound and call.began > skip.answered:
                yield f"{call} follows the skip on {skip.life} at {skip.answered:.2f}"


def undone_events(record):
    """No call for an unforced retry follows the success of a newer event of its name.

    With `once`, that includes the successes on the other members that the caller reaches.
    """
    for retry in record.retries:
        event, life = retry.event, retry.life
        for call in (it for it in life.calls if it.event is event and it.began >= retry.asked):
            for newer in record.calls:
                if (
                    not newer.has_worked
                    or newer.ended > call.began
                    or newer.event.name != event.name
                ):
                    continue
                is_newer = newer.event.number > event.number and newer.event.ltime > event.ltime
                is_known = newer.life.member == life.member or (
                    record.setup.once and is_asked(record, newer.life, call)
                )
                if is_newer and is_known:
                    yield f"{call} is a retry, and undoes {newer}"
