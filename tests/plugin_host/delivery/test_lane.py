"""A lane outlasts an error in serfd's own code."""

from types import SimpleNamespace

from twisted.internet.task import Clock

from serfd.plugin_host.delivery.lane import IDLE, PAUSE_AFTER_BUG, Lane


def test_after_a_bug_the_lane_gives_up_its_row_and_goes_on_after_a_pause(caplog):
    clock, given_up, recorded = Clock(), [], []
    first, second = SimpleNamespace(key=1), SimpleNamespace(key=2)
    rows = iter([first, second, IDLE])

    async def attempt(lane, row):
        if row is first:
            raise KeyError("a bug")

    owner = SimpleNamespace(
        next_row=lambda lane: next(rows),
        attempt=attempt,
        record=lambda row, result: recorded.append(row),
    )
    table = SimpleNamespace(begin=lambda row: None, give_up=lambda row, *why: given_up.append(row))
    Lane("user", owner, table, clock).wake()
    clock.advance(0)
    assert (given_up, recorded) == ([first], [])
    assert caplog.messages == ["internal error in the delivery of an event"]
    clock.advance(PAUSE_AFTER_BUG)
    assert (given_up, recorded) == ([first], [second])
