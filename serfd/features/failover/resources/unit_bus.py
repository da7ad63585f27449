"""`UnitBus`: one connection to the system bus, on which systemd announces the changes of units.

jeepney writes and parses the messages. The bus lets every user subscribe.
"""

import re
from collections.abc import Callable
from itertools import count
from typing import Any

from jeepney import (
    DBusAddress,
    HeaderFields,
    MatchRule,
    Message,
    MessageFlag,
    MessageType,
    Parser,
    message_bus,
    new_method_call,
)
from jeepney.auth import BEGIN, Authenticator
from twisted.internet.protocol import ClientCreator, Protocol, connectionDone
from twisted.python.failure import Failure

from serfd.features.failover.resources.unit_runs import UnitRuns

SOCKET = "/run/dbus/system_bus_socket"
_SYSTEMD = "org.freedesktop.systemd1"
_ROOT = "/org/freedesktop/systemd1"


class UnitBus(Protocol):
    """Passes each unit's signals to a `UnitRuns`. systemd repeats none for a later connection."""

    transport: Any

    def __init__(self, reactor: Any, failed: Callable[[str], None]) -> None:
        """Begin to connect. `failed` gets the reason for any end that is not due to `close`."""
        self.is_closed = False
        self._failed = failed
        self._login = Authenticator()
        self._parser = Parser()
        self._serials = count(1)
        self._followed: dict[object, tuple[str, UnitRuns]] = {}
        """For each subscriber, the object path and the runs of its unit."""
        self._connecting = ClientCreator(reactor, lambda: self).connectUNIX(SOCKET)
        self._connecting.addErrback(self.connectionLost)

    def follow(self, subscriber: object, unit: str) -> UnitRuns:
        """Follow a unit in place of the subscriber's previous one, and return its runs."""
        label = re.sub(r"^\d|[^A-Za-z0-9]", lambda match: f"_{ord(match[0]):02x}", unit)
        path = f"{_ROOT}/unit/{label}"
        before = self._followed.get(subscriber)
        if before is None or before[0] != path:
            self.drop(subscriber)
            self._followed[subscriber] = path, UnitRuns()
            self._send(message_bus.AddMatch(_rule(path)))
        return self._followed[subscriber][1]

    def drop(self, subscriber: object) -> None:
        """Stop following a subscriber's unit. The bus counts equal rules, so others keep theirs."""
        if followed := self._followed.pop(subscriber, None):
            self._send(message_bus.RemoveMatch(_rule(followed[0])))

    def close(self) -> None:
        """End the connection, or the attempt to make it."""
        self.is_closed = True
        if self.transport is None:
            self._connecting.cancel()
        else:
            self.transport.abortConnection()

    def connectionMade(self) -> None:
        """Begin to authenticate."""
        self.transport.write(self._login.data_to_send())

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Report why the connection has ended or could not be made."""
        self._fail(reason.getErrorMessage())

    def dataReceived(self, data: bytes) -> None:
        """Read the answer to the authentication, and after that messages."""
        try:
            if self._login.authenticated:
                for message in self._parser.feed(data):
                    self._message_received(message)
            else:
                self._log_in(data)
        except (ValueError, LookupError) as error:  # a refused login, or an invalid message
            self._fail(str(error))

    def _log_in(self, answer: bytes) -> None:
        self._login.feed(answer)
        if self._login.authenticated:
            self.transport.write(BEGIN)
            self._send(message_bus.Hello())
            for path, _ in self._followed.values():
                self._send(message_bus.AddMatch(_rule(path)))
            systemd = DBusAddress(_ROOT, _SYSTEMD, f"{_SYSTEMD}.Manager")
            self._send(new_method_call(systemd, "Subscribe"))

    def _send(self, call: Message) -> None:
        if self._login.authenticated and not self.is_closed:
            # On a host without systemd, the bus would log a failed activation at each attempt.
            call.header.flags |= MessageFlag.no_auto_start
            self.transport.write(call.serialise(next(self._serials)))

    def _message_received(self, message: Message) -> None:
        fields = message.header.fields
        if message.header.message_type is MessageType.error:
            self._fail(f"a call was refused with {fields[HeaderFields.error_name]}")
        # Any user can address a signal to this connection. Only broadcasts have passed a rule.
        elif HeaderFields.destination not in fields:
            for path, runs in self._followed.values():
                if path == fields.get(HeaderFields.path):
                    runs.properties_changed(
                        {key: value for key, (_, value) in message.body[1].items()}
                    )

    def _fail(self, reason: str) -> None:
        if not self.is_closed:
            self.close()
            self._failed(reason)


def _rule(path: str) -> MatchRule:
    return MatchRule(type="signal", sender=_SYSTEMD, member="PropertiesChanged", path=path)
