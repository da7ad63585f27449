"""Every private name of Twisted that serfd uses: it exists, and serfd works without it."""

import os
import signal
import socket

from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.process import Process, reapAllProcesses
from twisted.internet.protocol import Factory, Protocol

from serfd.system.net.reactor import PRIVATE_NAMES
from serfd.system.subprocesses.process import run_process


def test_the_installed_twisted_has_them_all(reactor):
    assert set(PRIVATE_NAMES) <= set(dir(reactor))
    assert hasattr(Process, "_fork")
    assert hasattr(AsyncioSelectorReactor, "_onTimer")
    assert "_timerHandle" in AsyncioSelectorReactor.__init__.__code__.co_names


def test_the_reactor_polls_as_twisteds_does_if_a_name_is_gone(monkeypatch, request):
    monkeypatch.setattr("serfd.system.net.reactor.PRIVATE_NAMES", ("_renamed",))
    monkeypatch.setattr("serfd.system.net.reactor.MonotonicReactor.doIteration", None)
    reactor = request.getfixturevalue("reactor")
    received = []
    monkeypatch.setattr(Protocol, "dataReceived", lambda _, data: received.append(data))
    ours, peer = socket.socketpair()
    with ours, peer:
        reactor.adoptStreamConnection(ours.fileno(), ours.family, Factory.forProtocol(Protocol))
        peer.send(b"request")
        reactor.iterate(0)
    assert received == [b"request"]


def test_a_program_without_a_group_of_its_own_still_times_out(monkeypatch, reactor, run_until):
    monkeypatch.delattr("serfd.system.subprocesses.group_leader.GroupLeader._fork")
    ended = run_process(reactor, ["sleep", "9"], env=os.environ, timeout=0.05, output_max=1)
    run_until(lambda: reapAllProcesses() or ended.called)
    assert ended.result.status == -signal.SIGTERM
