"""Stand-ins for threads. Like real ones, they never answer within the call that starts them.

Code that must wait for a result takes other paths than code that has it at once. Where the daemon
wraps its threads in `eagerly`, a test wraps the stand-in too.
"""

from functools import partial
from types import SimpleNamespace

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address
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


def answer_lookup(clock, receiver, name, addresses):
    """Answer `resolveHostName` as the daemon does: a name takes a thread, an IP address none."""
    found = [IPv4Address("TCP", address, 0) for address in addresses]

    def report():
        for address in found:
            receiver.addressResolved(address)
        receiver.resolutionComplete()

    receiver.resolutionBegan(None)
    if isIPAddress(name) or isIPv6Address(name):
        report()
    else:
        clock.callLater(0, report)


def wait_for(clock, deferred):
    """Let the threads on a `Clock` answer while no time passes; return the Deferred's result."""
    results = []
    deferred.addBoth(results.append)
    clock.advance(0)
    assert results, "the Deferred has not fired"
    if isinstance(results[0], Failure):
        results[0].raiseException()
    return results[0]
