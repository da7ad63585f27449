"""The floor: what Python and Twisted cost alone, without anything of serfd.

What serfd costs beyond these figures can be saved; the figures themselves cannot, except by a
faster Python.
"""

import multiprocessing
import os
import random
import select
import socket
import statistics
import subprocess
import time
from contextlib import ExitStack

import msgpack
from cluster import BIN, free_port, row, until
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

_PYTHON = str(BIN / "python")
"""That of the measured serfd: in a development environment, Twisted also imports OpenSSL."""

ROUND = 0.04
"""Seconds between two rounds of packets, as between a watcher's pings."""

_AGENT = """
import sys
from twisted.internet import epollreactor
epollreactor.install()
from twisted.internet import protocol, reactor, task

port, other = map(int, sys.argv[1:])

class Prober(protocol.DatagramProtocol):
    def startProtocol(self):
        task.LoopingCall(self.probe).start(1.0, now=False)

    def probe(self):
        self.transport.write(b"p" * 40, ("127.0.0.1", other))
        self.deadline = reactor.callLater(0.5, print, "no ack")

    def datagramReceived(self, data, source):
        if data[:1] == b"p":
            self.transport.write(b"a" * 40, source)
        else:
            self.deadline.cancel()

class Answers(protocol.Protocol):
    def dataReceived(self, data):
        self.transport.write(data)

reactor.listenUDP(port, Prober(), "127.0.0.1")
reactor.listenTCP(port, protocol.Factory.forProtocol(Answers), interface="127.0.0.1")
reactor.run()
"""
"""Twisted with the packets and timers of an idle agent: each second it sends a ping that is acked,
and answers one. Over TCP it returns what it gets."""

_COMMAND = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as s:
    s.sendall(b"x")
    s.recv(1)
"""


def floor(quick: bool) -> None:
    """CPU time of bare Python and Twisted processes that do what an agent and a command do."""
    ports = [free_port() for _ in range(5)]
    started = time.monotonic()
    agents = [
        subprocess.Popen([_PYTHON, "-c", _AGENT, str(port), str(other)])
        for port, other in zip(ports, (*ports[1:], ports[0]), strict=True)
    ]
    try:
        for port in ports:
            until(lambda port=port: _answers(port), "the bare process listens", every=0.001)
        row("bare Twisted, 5 started at once, until all answer", None,
            1000 * (time.monotonic() - started), "ms", "")  # fmt: skip
        row("bare Twisted, start, CPU", None, 1000 * statistics.mean(map(_cpu, agents)), "ms", "")
        time.sleep(2)  # no condition: the first probes are behind
        before = [_cpu(agent) for agent in agents]
        seconds = 20 if quick else 60
        time.sleep(seconds)
        used = statistics.mean(map(_cpu, agents)) - statistics.mean(before)
        row("bare Twisted, packets of an idle agent, CPU per minute", None,
            used * 60 / seconds, "s", "")  # fmt: skip
        requests = 2000 if quick else 10_000
        request = msgpack.packb({"Command": "stats", "Seq": 1})
        with socket.create_connection(("127.0.0.1", ports[0])) as connection:
            start = _cpu(agents[0])
            for _ in range(requests):
                connection.sendall(request)
                connection.recv(1000)
        row("bare Twisted, a request over TCP, CPU", None,
            1e6 * (_cpu(agents[0]) - start) / requests, "µs", "")  # fmt: skip
        took = [_run(_PYTHON, "-c", _COMMAND, str(ports[0])) for _ in range(30)]
        row("bare Python, a request over TCP, CPU of the whole process", None,
            statistics.median(took), "ms", "")  # fmt: skip
    finally:
        for agent in agents:
            agent.kill()
            agent.wait()


def packets_floor(count: int, seconds: float, *, sent: int, received: int) -> float:
    """Return the mean CPU seconds of `count` processes that only exchange encrypted pings.

    Each sends and receives that many within `seconds`; the surplus goes to a closed port.
    """
    forking = multiprocessing.get_context("fork")
    start, used = forking.Barrier(count), forking.SimpleQueue()
    closed = ("127.0.0.1", free_port())
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(count)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        addresses = [each.getsockname() for each in sockets]

        def run(own: socket.socket, rng: random.Random) -> None:
            targets = rng.choices(addresses, k=received) + [closed] * (sent - received)
            rng.shuffle(targets)
            start.wait()
            time.sleep(rng.uniform(0, ROUND))
            before = time.process_time()
            _exchange_pings(own, targets, rounds=max(1, round(seconds / ROUND)))
            used.put(time.process_time() - before)

        processes = [
            forking.Process(target=run, args=(each, random.Random(seed)))
            for seed, each in enumerate(sockets)
        ]
        for process in processes:
            process.start()
        for process in processes:
            process.join()
            assert process.exitcode == 0
    return statistics.mean(used.get() for _ in processes)


def _exchange_pings(own: socket.socket, targets: list[tuple[str, int]], *, rounds: int) -> None:
    cipher, began = AESGCM(bytes(32)), time.monotonic()
    ping = {"SeqNo": 1, "Node": "n1", "SourceAddr": bytes(4), "SourcePort": 1, "SourceNode": "n2"}
    for number in range(rounds):
        for target in targets[number::rounds]:
            nonce = os.urandom(12)
            own.sendto(nonce + cipher.encrypt(nonce, msgpack.packb(ping), None), target)
        due = began + (number + 1) * ROUND
        while select.select([own], [], [], max(0.0, due - time.monotonic()))[0]:
            packet = own.recv(1400)
            msgpack.unpackb(cipher.decrypt(packet[:12], packet[12:], None))


def _answers(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def _cpu(process: subprocess.Popen[bytes]) -> float:
    with open(f"/proc/{process.pid}/schedstat") as file:
        return int(file.read().split()[0]) / 1e9


def _run(*command: str) -> float:
    process = subprocess.Popen(command)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    assert not process.returncode
    return 1000 * (usage.ru_utime + usage.ru_stime)
