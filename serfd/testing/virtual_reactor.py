"""`VirtualReactor`: the clock and the resolver of a simulated node."""

from collections.abc import Callable, Sequence
from typing import NoReturn
from weakref import WeakSet

from twisted.internet.abstract import isIPAddress, isIPv6Address
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.base import DelayedCall
from twisted.internet.interfaces import IDelayedCall, IReactorTime, IResolutionReceiver
from zope.interface import implementer

from serfd.sim.cluster import Cluster


@implementer(IReactorTime)
class VirtualReactor:
    """A Twisted reactor with the clock of a simulated node, and nothing else."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._calls: dict[DelayedCall, None] = {}
        self._held: list[DelayedCall] | None = None
        """The calls that have become due since `hold`; None while calls are made on time."""
        self._never_held: WeakSet[IDelayedCall] = WeakSet()

    def seconds(self) -> float:
        """Virtual seconds since the cluster started."""
        return self._cluster.now

    def callLater(
        self, delay: float, callable: Callable[..., object], *args: object, **kwargs: object
    ) -> IDelayedCall:
        """Call after `delay` virtual seconds."""
        due = self.seconds() + max(0.0, delay)
        call = DelayedCall(due, callable, args, kwargs, self._forget, self._plan, self.seconds)
        self._calls[call] = None
        self._plan(call)
        return call

    def getDelayedCalls(self) -> Sequence[IDelayedCall]:
        """Return all pending calls."""
        return tuple(self._calls)

    @property
    def nameResolver(self) -> VirtualReactor:
        """A resolver that knows the names of the nodes and no others."""
        return self

    def resolveHostName(self, receiver: IResolutionReceiver, host: str) -> None:
        """Resolve an IP address to itself; a name takes a later iteration, as a thread would."""
        if isIPAddress(host) or isIPv6Address(host):
            _report_addresses(receiver, [host])
        else:
            UnheldClock(self).callLater(0, _report_addresses, receiver, self.addresses_of(host))

    def addresses_of(self, name: str) -> list[str]:
        """Return the IP addresses for a name, which is unknown unless it is a node's."""
        process = self._cluster.processes.get(name)
        return [] if process is None else [process.address.host]

    def hold(self) -> None:
        """Delay all calls that become due until `release`."""
        assert self._held is None, "already held"
        self._held = []

    def release(self) -> None:
        """Make the delayed calls, in order."""
        held, self._held = self._held, None
        for call in held or ():
            self._call(call)

    @property
    def is_held(self) -> bool:
        """Whether calls are delayed."""
        return self._held is not None

    def end(self) -> None:
        """Cancel all pending calls, because the daemon has ended."""
        for call in list(self._calls):
            call.cancel()

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"agent.reactor.{name} does not exist in a simulated cluster, whose reactor only has a "
            "clock. Use agent.listen and agent.listen_udp for ports, agent.in_thread for work that "
            "blocks, and agent.run for programs"
        )

    def _plan(self, call: DelayedCall) -> None:
        self._cluster.after(call.getTime() - self.seconds(), self._call, call)

    def _forget(self, call: DelayedCall) -> None:
        self._calls.pop(call, None)

    def _call(self, call: DelayedCall) -> None:
        if not call.active():
            return
        if call.getTime() > self.seconds():
            self._plan(call)  # it was postponed
        elif self._held is not None and call not in self._never_held:
            self._held.append(call)
        else:
            self._forget(call)
            call.called = 1
            call.func(*call.args, **call.kw)


class UnheldClock:
    """The clock of a `VirtualReactor`, for calls that are made in time even during its `hold`."""

    def __init__(self, reactor: VirtualReactor) -> None:
        self._reactor = reactor
        self.seconds = reactor.seconds

    def callLater(
        self, delay: float, callable: Callable[..., object], *args: object
    ) -> IDelayedCall:
        """Call after `delay` virtual seconds."""
        call = self._reactor.callLater(delay, callable, *args)
        self._reactor._never_held.add(call)
        return call


def _report_addresses(receiver: IResolutionReceiver, addresses: Sequence[str]) -> None:
    for address in addresses:
        kind = IPv6Address if isIPv6Address(address) else IPv4Address
        receiver.addressResolved(kind("TCP", address, 0))
    receiver.resolutionComplete()
