"""Twisted's sockets and timers on a loop that the application runs."""

import asyncio
import socket
import subprocess
import sys
import time

import pytest
import uvloop
from twisted.internet.defer import Deferred
from twisted.internet.protocol import DatagramProtocol
from twisted.internet.task import Clock

from serfd.system.net.alarm import Alarm
from serfd.system.net.asyncio_reactor import AsyncioReactor
from serfd.system.net.resolve import resolve
from serfd.system.net.threads import FILES, ThreadPools
from serfd.system.net.transport import UdpPort

LOOPS = pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])


class Noting(DatagramProtocol):
    def __init__(self, happened: list[str]) -> None:
        self.happened = happened

    def datagramReceived(self, datagram: bytes, addr: tuple[str, int]) -> None:
        self.happened.append("a packet is read")


@LOOPS
def test_after_a_stall_packets_are_read_before_the_nodes_timers_run(new_loop) -> None:
    """Otherwise, a member whose ack waits in the socket would seem not to have answered."""
    happened: list[str] = []

    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        reactor = AsyncioReactor(loop)
        done = asyncio.Event()

        def ring() -> None:
            happened.append("the alarm rings")
            done.set()

        def stall() -> None:
            """Block, as a protocol of the application may, while the ack arrives."""
            loop.remove_reader(begin)
            time.sleep(0.05)
            node.sendto(b"ack", node.getsockname())

        begin, send = socket.socketpair()
        with begin, send, socket.socket(type=socket.SOCK_DGRAM) as node:
            node.bind(("127.0.0.1", 0))
            node.setblocking(False)
            UdpPort(node.dup(), Noting(happened), reactor)
            Alarm(reactor, ring).set(reactor.seconds() + 0.01)
            loop.add_reader(begin, stall)
            send.send(b"now")
            await done.wait()
        reactor.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())
    assert happened == ["a packet is read", "the alarm rings"]


@LOOPS
def test_names_are_resolved_and_functions_run_in_threads(new_loop) -> None:
    async def scenario() -> None:
        loop = asyncio.get_running_loop()
        reactor = AsyncioReactor(loop)

        def call(function, *args):
            return ThreadPools(reactor).run(FILES, function, *args).asFuture(loop)

        assert await call(divmod, 7, 2) == (3, 1)
        with pytest.raises(ZeroDivisionError):
            await call(divmod, 7, 0)
        found = Deferred.fromCoroutine(resolve(reactor, "localhost:1", default_port=2))
        assert ("127.0.0.1", 1) in await found.asFuture(loop)
        reactor.close()

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())


def test_closing_ends_what_is_due_and_drops_the_rest() -> None:
    called: list[str] = []

    async def scenario() -> None:
        clock = Clock()
        reactor = AsyncioReactor(asyncio.get_running_loop(), seconds=clock.seconds)
        reactor.callLater(0, called.append, "now")
        later = reactor.callLater(0.01, called.append, "later")
        reactor.close()
        assert not later.active()
        clock.advance(0.02)
        await asyncio.sleep(0.02)  # The loop's own timers run on real time.

    asyncio.run(scenario())
    assert called == ["now"]


@pytest.mark.slow
def test_the_global_reactor_of_the_application_stays_its_own() -> None:
    code = """
import asyncio, sys
from serfd.aio import Cluster
async def main():
    async with Cluster("a", bind="127.0.0.1:0") as cluster:
        await cluster.update_tags({"a": "1"})
        seeds = [f"exec=echo {cluster.me.address}"]
        async with Cluster("b", bind="127.0.0.1:0", retry_join=seeds) as other:
            async with asyncio.timeout(60):
                while len(other.members()) < 2:
                    await asyncio.sleep(0.01)
asyncio.run(main())
print("twisted.internet.reactor" in sys.modules)
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert (done.stdout, done.returncode) == ("False\n", 0), done.stderr
