"""All that differs from a real daemon in the sweep, beyond what the testing kit replaces."""

import logging
from contextlib import contextmanager

from twisted.internet.address import IPv4Address
from twisted.internet.defer import execute, succeed

from serfd.http.client import HttpPost, HttpReply
from serfd.testing.virtual_driver import VirtualDriver
from serfd.testing.virtual_machine import VirtualMachine, VirtualThreads
from serfd.testing.virtual_reactor import VirtualReactor

TICK = 1e-6
"""Seconds that an iteration of the reactor takes: a real clock does not stand still."""
CALLS_MAX = 20_000
"""Timers of one daemon after which a run fails."""


class SweptMachine(VirtualMachine):
    """Its programs, names and receiver of webhooks are those of a fleet."""

    def __init__(self, fleet, process):
        super().__init__(fleet, process)
        self.reactor = _Reactor(fleet, process.key)
        self.driver = _Driver(fleet, process)
        self.threads = _NoThreads(fleet)

    def own_seconds(self):
        """The load of the real machine must not change a run."""
        return 0.0

    def run_program(self, argv, pid_file="", **_):
        return self.cluster.machines[self.process.key].run(argv[0], pid_file)


class _Reactor(VirtualReactor):
    def __init__(self, fleet, name):
        super().__init__(fleet)
        self._fleet, self._name = fleet, name
        self._count = 0

    def callLater(self, delay, *call, **kwargs):
        self._count += 1
        if self._count == CALLS_MAX:
            self._fleet.after(0, self._fleet.record.fail_on, f"a daemon spins, calling {call}")
        return super().callLater(max(delay, TICK), *call, **kwargs)

    def resolveHostName(self, receiver, host):
        fleet = self._fleet
        for process in filter(None, map(fleet.processes.get, fleet.resolve(self._name, host))):
            receiver.addressResolved(IPv4Address("TCP", process.address.host, 0))
        receiver.resolutionComplete()


class _Driver(VirtualDriver):
    def stop(self):
        """A process that has ended does not see its commands fail."""


class _NoThreads(VirtualThreads):
    """Calls functions directly, which saves time, and passes posts to the fleet's receiver."""

    def __init__(self, fleet):
        super().__init__()
        self._fleet = fleet

    def run(self, pool, function, /, *args, **kwargs):
        if isinstance(getattr(function, "__self__", None), HttpPost):
            status = self._fleet.post(args[0])
            return succeed(HttpReply(f"status {status}", status))
        return execute(function, *args, **kwargs)


class _FleetLog(logging.Handler):
    def __init__(self, fleet):
        super().__init__()
        self._fleet = fleet

    def emit(self, record):
        self._fleet.log.append((self._fleet.now, record))


@contextmanager
def logging_to(fleet):
    """Collect what the daemons log in `fleet.log`."""
    logging.root.addHandler(handler := _FleetLog(fleet))
    try:
        yield
    finally:
        logging.root.removeHandler(handler)
