"""`Wakeup`: waiting until woken or due."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock

from serfd.system.net.wakeup import Wakeup


def test_all_who_wait_go_on_after_the_change_and_not_within_it():
    wakeup = Wakeup(clock := Clock())
    waits = wakeup.wait(), wakeup.wait(60)
    wakeup.wake()
    wakeup.wake("an", "event")
    assert [each.called for each in waits] == [False, False]
    clock.advance(0)
    assert [each.called for each in waits] == [True, True]
    assert clock.getDelayedCalls() == []


def test_a_condition_is_looked_at_only_when_woken_and_when_due():
    wakeup, looks, results = Wakeup(clock := Clock()), [], []
    waiting = wakeup.until(lambda: looks.append(clock.seconds()), 5)
    Deferred.fromCoroutine(waiting).addCallback(results.append)
    clock.advance(2)
    wakeup.wake()
    clock.pump([0, 1, 1, 1, 1])
    assert (looks, results) == ([0, 2, 5], [False])


def test_a_wait_ends_with_true_when_its_condition_holds():
    wakeup, state, results = Wakeup(clock := Clock()), [], []
    Deferred.fromCoroutine(wakeup.until(lambda: state)).addCallback(results.append)
    state.append("ready")
    wakeup.wake()
    clock.advance(0)
    assert results == [True]


def test_a_cancelled_wait_leaves_no_timer():
    wakeup = Wakeup(clock := Clock())
    wakeup.wait(5).addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    wakeup.wake()
    assert clock.getDelayedCalls() == []
