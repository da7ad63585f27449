"""A stand-in for threads that, like real ones, never answers within the call that starts it.

Code that must wait for a result takes other paths than code that has it at once. Where the daemon
wraps its threads in `eagerly`, a test wraps this stand-in too.
"""

from functools import partial
from types import SimpleNamespace

from twisted.python.failure import Failure

from serfd.system.net.threads import for_a_thread


def threads_on(clock):
    """Return an `in_thread` that does the work at once, and answers in a later turn of `clock`."""

    def call_from_thread(function, *args):
        clock.callLater(0, function, *args)

    def in_thread(function, /, *args, **kwargs):
        reactor = SimpleNamespace(callFromThread=call_from_thread)
        call = partial(function, *args, **kwargs)
        result, work = for_a_thread(reactor, call, may_hand_over=True)
        work()
        return result

    return in_thread


def wait_for(clock, deferred):
    """Let the threads on a `Clock` answer while no time passes; return the Deferred's result."""
    results = []
    deferred.addBoth(results.append)
    clock.advance(0)
    assert results, "the Deferred has not fired"
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]
