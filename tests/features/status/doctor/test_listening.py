"""The doctor tries the announced address of an instance whose check passes at loopback."""

from types import SimpleNamespace

import pytest
from twisted.internet.error import ConnectionRefusedError, NoRouteError
from twisted.internet.task import deferLater
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from serfd.features.services.checks.check import Check
from serfd.features.services.checks.verdict import Finding, Health
from serfd.features.services.feature import ServicesFeature
from tests.features.status.doctor.faulty_network import network  # noqa: F401 - a fixture

LOCAL = {"http": "http://127.0.0.1:8080/health"}


@pytest.fixture
def examine(network, monkeypatch):  # noqa: F811
    """Return a function that examines a node with one instance; it returns the findings."""

    def examine(check, *, outcome=ConnectionRefusedError, health=Health.PASSING, **instance):
        def connect(host, port, factory, **options):
            if outcome == "accepted":
                transport = StringTransport()
                transport.dataBuffer = b""
                factory.buildProtocol(None).makeConnection(transport)
            elif outcome != "dropped":
                network.callLater(0, factory.clientConnectionFailed, None, Failure(outcome()))
            return SimpleNamespace(disconnect=lambda: None)

        monkeypatch.setattr(Check, "run", lambda _: deferLater(network, 0, Finding, health))
        network.grow(1)
        network.connectTCP = connect
        ServicesFeature.of(network.agents[1]).registry.register(
            "web", {"port": 8080, "check": check, **instance}
        )
        network.run(2)
        return [each for each in network.examine(1).findings if each.kind != "check"]

    return examine


@pytest.mark.parametrize(
    "check",
    [LOCAL, {"http": "https://localhost:8080/"}, {"tcp": "[::1]:8080"}, {"tcp": "0.0.0.0:8080"}],
)
def test_an_announced_address_that_refuses_is_a_warning(examine, check):
    [found] = examine(check)
    assert (found.kind, found.severity, found.nodes) == ("loopback", "warning", ("n1",))
    assert found.cause == (
        "the check of web passes at a loopback address, but its announced address 10.0.0.1:8080 "
        "refuses connections"
    )


@pytest.mark.parametrize(
    ("check", "how"),
    [
        (LOCAL, {"outcome": "accepted"}),
        (LOCAL, {"outcome": "dropped"}),
        (LOCAL, {"outcome": NoRouteError}),
        (LOCAL, {"health": Health.CRITICAL}),
        (LOCAL, {"address": "127.0.0.2"}),
        (LOCAL, {"port": 53}),  # a port for UDP, with a status page on another one
        ({"http": "/health"}, {}),
        ({"ttl": "1h", "status": "passing"}, {}),
    ],
)
def test_nothing_else_is(examine, check, how):
    assert examine(check, **how) == []
