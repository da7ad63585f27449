"""`Clients`: the state that all connections of the RPC server share."""

import logging
from collections.abc import Callable
from dataclasses import KW_ONLY, InitVar, dataclass
from typing import Final, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from serfd.agent.agent import Agent
from serfd.base.limits import LimitedLog
from serfd.base.problems import Reloaded
from serfd.rpc.accounts import Accounts
from serfd.rpc.auth_throttle import AuthThrottle
from serfd.rpc.connection_slots import Occupant, choose_evicted, is_full
from serfd.rpc.messages import PackedMembers
from serfd.rpc.records import OpenStreams
from serfd.rpc.rights import RpcAccessRules
from serfd.system.logs.ring import LogRing
from serfd.system.waiters import Waiters

log = logging.getLogger("serfd.agent.ipc")

LOG_BURST: Final = 16
"""Log lines of one kind about clients that may be written in a burst; then one a second."""


class ClientConnection(Occupant, Protocol):
    """One client's connection, as the others see it."""

    def hang_up(self) -> None:
        """Close after the client has received what was written."""

    def cut_off(self, reason: str) -> None:
        """Close immediately."""

    def reapply_rules(self) -> None:
        """Apply the current rules, and disconnect a client whose right they lower."""


@dataclass(eq=False, repr=False)
class Clients:
    """All clients of the RPC server."""

    agent: Agent
    logs: InitVar[LogRing]
    _: KW_ONLY
    auth: str
    clock: IReactorTime

    def __post_init__(self, logs: LogRing) -> None:
        """`auth` is the key that clients must show, empty if none; `clock` is the reactor."""
        self.rules = RpcAccessRules()
        self.accounts = Accounts(self.clock)
        self.reload: Callable[[], Deferred[Reloaded]] = lambda: succeed(Reloaded())
        """Reads the configuration again, and never fails. Set by the daemon."""
        self.connections: dict[ClientConnection, None] = {}
        self.throttle = AuthThrottle()
        self.subscriptions = OpenStreams(logs, self.clock)
        self.log_accepted = LimitedLog(log, rate=10.0, burst=50.0)
        self._log_complaint = LimitedLog(log, burst=LOG_BURST)
        self._members: PackedMembers | None = None
        self._members_version = 0
        self._all_gone: Waiters[None] = Waiters()

    def apply(self, rules: RpcAccessRules) -> None:
        """Use these rules from now on, also for the clients that are connected."""
        self.rules = rules
        for connection in tuple(self.connections):
            connection.reapply_rules()

    def make_room(self, peer: str, source: str) -> bool:
        """Disconnect a client if a new one needs its slot; False if the new one is refused."""
        if not is_full(self.connections, source):
            return True
        evicted = choose_evicted(self.connections, source, self.clock.seconds())
        if evicted is None:
            text = "Refusing client: %s: limit of %d connections reached"
            self.complain("refused", text, peer, len(self.connections))
            return False
        evicted.cut_off(f"{peer} needs its slot")
        return True

    def forget(self, connection: ClientConnection) -> None:
        """Remove a client that is gone or about to be."""
        self.connections.pop(connection, None)
        if not self.connections:
            self._all_gone.fire(None)

    def all_gone(self) -> Deferred[None]:
        """Return a Deferred that fires when no client is left."""
        return self._all_gone.wait() if self.connections else succeed(None)

    def complain(self, kind: str, text: str, *args: object, level: int = logging.WARNING) -> None:
        """Log a line that anybody who can connect can cause; see `LimitedLog`."""
        self._log_complaint(level, kind, self.clock.seconds(), text, *args)

    def all_members(self) -> PackedMembers:
        """Return all members; the same object as long as no member changes."""
        version = self.agent.members_version
        if self._members is None or self._members_version != version:
            self._members = PackedMembers(self.agent.members())
            self._members_version = version
        return self._members
