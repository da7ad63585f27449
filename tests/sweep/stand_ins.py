"""All that differs from a real daemon in the sweep, beyond what the testing kit replaces."""

import logging
import os
from contextlib import ExitStack, contextmanager
from itertools import count
from unittest.mock import patch

from twisted.internet.address import IPv4Address
from twisted.internet.defer import execute

from serfd.host.finding import Places
from serfd.host.loader import LoadedPlugin
from serfd.host.plugin_agent import PluginAgent
from serfd.http.client import HttpPost, HttpReply
from serfd.sim.record import Record
from serfd.testing.virtual_daemon import VirtualAgent, VirtualDriver, VirtualReactor, VirtualThreads

TICK = 1e-6
"""Seconds that a turn of the reactor takes: a real clock does not stand still."""
CALLS_MAX = 20_000
"""Timers per machine after which a run fails."""

_find, _init, _call_later = Places.find, PluginAgent.__init__, VirtualReactor.callLater
_found = {}


@contextmanager
def stand_ins(fleet):
    """Connect programs, names, the receiver of webhooks and the log to a fleet."""
    calls = count()

    def call_later(reactor, delay, *call, **kwargs):
        if next(calls) == CALLS_MAX * len(fleet.machines):
            fleet.after(0, fleet.record.fail_on, f"a daemon spins, calling {call}")
        return _call_later(reactor, max(delay, TICK), *call, **kwargs)

    def run(agent, argv, pid_file="", **_):
        return fleet.machines[agent.name].run(argv[0], pid_file)

    def resolve(reactor, receiver, host):
        asker = next(one.agent.name for one in fleet.daemons if one.reactor is reactor)
        for process in filter(None, map(fleet.processes.get, fleet.resolve(asker, host))):
            receiver.addressResolved(IPv4Address("TCP", process.address.host, 0))
        receiver.resolutionComplete()

    def post(_, body, headers):
        status = fleet.post(body)
        return HttpReply(f"status {status}", status)

    def init(view, agent, *args, **kwargs):
        _init(view, agent, *args, **kwargs)
        view.logger = view.logger.getChild(agent.name)

    def log(_, record):
        fleet.log.append((fleet.now, record))

    replacements = [
        (VirtualAgent, "run", run),
        (VirtualReactor, "resolveHostName", resolve),
        (VirtualReactor, "callLater", call_later),
        (HttpPost, "run", post),
        (PluginAgent, "__init__", init),
        (logging.Logger, "handle", log),
        # A process that has ended does not see its commands fail.
        (VirtualDriver, "stop", _nothing),
        # The load of this machine must not change a run.
        (VirtualAgent, "own_seconds", lambda _: 0.0),
        # The rest only saves time.
        (VirtualThreads, "run", lambda _, pool, *call, **kwargs: execute(*call, **kwargs)),
        (Places, "find", _find_once),
        (LoadedPlugin, "forget", _nothing),
        (Record, "effect", _nothing),
        (os, "fsync", _nothing),
    ]
    with ExitStack() as stack:
        for replacement in replacements:
            stack.enter_context(patch.object(*replacement))
        yield


def _find_once(places, name, file):
    if name not in _found:
        _found[name] = _find(places, name, file)
    return _found[name]


def _nothing(*_):
    pass
