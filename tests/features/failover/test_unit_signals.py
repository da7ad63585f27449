"""`UnitSignals` and `UnitBus`, on a connection in memory; tests/systemd has the real bus."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
from jeepney import DBusAddress, HeaderFields, Parser, new_error, new_signal
from twisted.internet.error import ConnectError
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.python.failure import Failure

from serfd.features.failover.resources.unit_signals import UnitSignals

UNITS = "/org/freedesktop/systemd1/unit/"


class Host:
    """Plays the agent and the bus."""

    def __init__(self):
        self.reactor, self.log = MemoryReactorClock(), []
        self.logger = SimpleNamespace(info=lambda text, *values: self.log.append(text % values))
        self.signals = UnitSignals(self)

    def at_stop(self, function):
        self.stop = function

    def accept(self, answer=b"OK 1234\r\n"):
        self.bus = self.reactor.unixClients[-1][1].buildProtocol(None)
        self.bus.makeConnection(StringTransport())
        self.reactor.advance(0)
        self.bus.dataReceived(answer)

    def refuse_connection(self):
        self.reactor.unixClients[-1][1].clientConnectionFailed(None, Failure(ConnectError()))
        self.reactor.advance(0)

    def refuse_login(self):
        self.accept(b"REJECTED EXTERNAL\r\n")

    def refuse_call(self):
        self.accept()
        error = new_error(self.calls()[-1], "org.freedesktop.DBus.Error.AccessDenied")
        self.bus.dataReceived(error.serialise(1))

    def hang_up(self):
        self.accept()
        self.bus.connectionLost()

    def calls(self):
        return Parser().feed(self.bus.transport.value().partition(b"BEGIN\r\n")[2])

    def crash(self, label="db_2eservice", to=None):
        unit = DBusAddress(UNITS + label, interface="org.freedesktop.DBus.Properties")
        for kind, name, value in (
            ("Unit", "ActiveState", "active"),
            ("Service", "Result", "signal"),
            ("Unit", "ActiveState", "failed"),
        ):
            body = f"org.freedesktop.systemd1.{kind}", {name: ("s", value)}, []
            signal = new_signal(unit, "PropertiesChanged", "sa{sv}as", body)
            if to:
                signal.header.fields[HeaderFields.destination] = to
            self.bus.dataReceived(signal.serialise(1))


@pytest.fixture
def host():
    return Host()


def test_each_reader_gets_the_signals_of_its_unit_over_one_connection(host):
    units = ["3d-db@a_1.service", "web.service", "3d-db@a_1.service"]
    runs = [host.signals.follow(reader, unit) for reader, unit in enumerate(units)]
    host.accept()
    host.crash("_33d_2ddb_40a_5f1_2eservice")
    assert [each.take_crash() for each in runs] == [True, False, True]
    assert (len(host.reactor.unixClients), host.log) == (1, [])


def test_a_signal_that_is_addressed_to_serfd_is_ignored(host):
    runs = host.signals.follow(1, "db.service")
    host.accept()
    host.crash(to=":1.7")
    assert not runs.take_crash()


def test_the_rules_of_an_alias_and_of_a_released_unit_are_removed(host):
    host.signals.follow(1, "alias.service")
    host.accept()
    assert host.signals.follow(1, "db.service") is host.signals.follow(1, "db.service")
    host.signals.drop(1)
    calls = host.calls()
    names = " ".join(it.header.fields[HeaderFields.member] for it in calls)
    assert names == "Hello AddMatch Subscribe RemoveMatch AddMatch RemoveMatch"
    assert calls[1].body == calls[3].body != calls[4].body == calls[5].body


@pytest.mark.parametrize(
    "fail", [Host.refuse_connection, Host.refuse_login, Host.refuse_call, Host.hang_up]
)
def test_an_unusable_bus_is_logged_once_and_tried_again(host, fail):
    for _ in range(2):
        host.signals.follow(1, "db.service")
        fail(host)
    runs = host.signals.follow(1, "db.service")
    host.accept()
    host.crash()
    assert (runs.take_crash(), len(host.log), len(host.reactor.unixClients)) == (True, 1, 3)


def test_a_stop_cancels_a_pending_connection_and_no_other_follows(host):
    host.signals.follow(1, "db.service")
    cancelled = []
    host.reactor.connectors[0].disconnect = lambda: cancelled.append(True)
    host.stop()
    host.signals.follow(1, "db.service")
    assert (cancelled, len(host.reactor.unixClients), host.log) == ([True], 1, [])


def test_a_stop_closes_the_connection_quietly(host):
    host.signals.follow(1, "db.service")
    host.accept()
    host.stop()
    host.bus.connectionLost()
    assert (host.bus.transport.disconnecting, host.log) == (True, [])


def test_without_jeepney_there_are_no_signals_and_the_log_says_why(host, monkeypatch):
    monkeypatch.setitem(sys.modules, "jeepney", None)
    monkeypatch.delitem(sys.modules, "serfd.features.failover.resources.unit_bus", raising=False)
    assert [host.signals.follow(1, "db.service") for _ in range(2)] == [None, None]
    assert ["jeepney" in line for line in host.log] == [True]


@pytest.mark.slow
def test_loading_the_plugin_does_not_import_jeepney():
    program = "import sys, plugins.owner; print('jeepney' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program]) == b"False\n"
