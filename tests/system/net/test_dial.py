"""`dial` tries a name's addresses side by side, whichever of them answers first, and how."""

import errno
from itertools import product

import pytest
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectError, getConnectError
from twisted.internet.task import Clock, deferLater

from serfd.protocol.effects import Address
from serfd.system.net import dial as dial_module
from serfd.system.net.dial import ATTEMPT_DELAY, dial

ADDRESSES = ["127.0.0.1", "127.0.0.2", "::1"]
SECONDS = [0, 0.1, 1]
"""An attempt ends without the reactor, before the next one begins, or after all have begun."""
RESULTS = list(product(SECONDS, [True, False]))


class Network:
    """Each address accepts or refuses after its time. A connection is its server's address."""

    def __init__(self, monkeypatch, results):
        self.clock, self.opened = Clock(), []
        self.results = dict(zip(ADDRESSES[::-1], results, strict=False))
        found = [Address(ip, 80) for ip in self.results]
        monkeypatch.setattr(
            dial_module, "resolve", lambda *_, **__: deferLater(self.clock, 0, list, found)
        )
        monkeypatch.setattr(dial_module, "_connect", self.connect)
        self.outcome = []
        self.dialling = Deferred.fromCoroutine(dial(self.clock, "name", 80))
        self.dialling.addBoth(self.outcome.append)
        self.clock.advance(0)  # the lookup answers

    async def connect(self, reactor, ip, port):
        seconds, accepts = self.results[ip]
        if seconds:
            await deferLater(reactor, seconds)
        if isinstance(accepts, Exception):
            raise accepts
        if not accepts:
            raise getConnectError((errno.ECONNREFUSED, ip))
        self.opened.append(ip)
        return ip

    def run(self):
        self.clock.pump([0.05] * 40)
        (outcome,) = self.outcome
        return outcome


@pytest.mark.parametrize("count", [1, 2, 3])
def test_any_order_of_results_gives_one_connection_or_the_preferred_addresss_error(
    monkeypatch, count
):
    for results in product(RESULTS, repeat=count):
        network = Network(monkeypatch, results)
        outcome = network.run()
        if any(accepts for _, accepts in results):
            assert network.opened == [outcome], results
        else:
            assert outcome.check(ConnectError), results
            assert ("127.0.0.2" if count > 1 else "::1") in str(outcome.value), results


def test_the_next_address_is_tried_while_the_first_is_silent(monkeypatch):
    network = Network(monkeypatch, [(0, True), (60, True)])
    assert network.outcome == []
    network.clock.advance(ATTEMPT_DELAY)
    assert (network.outcome, network.clock.getDelayedCalls()) == (["::1"], [])


def test_cancelling_ends_all_attempts(monkeypatch):
    network = Network(monkeypatch, [(60, True), (0, False), (60, True)])
    network.clock.advance(0.1)
    network.dialling.cancel()
    assert network.outcome[0].check(CancelledError)
    assert network.clock.getDelayedCalls() == []


@pytest.mark.parametrize("seconds", SECONDS)
def test_an_unexpected_error_is_raised_as_it_is(monkeypatch, seconds):
    assert Network(monkeypatch, [(seconds, KeyError())]).run().check(KeyError)
