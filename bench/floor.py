"""What bare Python needs to exchange as many encrypted packets as the survivors of a rack."""

import multiprocessing
import os
import random
import select
import socket
import statistics
import time
from contextlib import ExitStack

import msgpack
from cluster import free_port
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

ROUND = 0.04
"""Seconds between two rounds of packets, as between a watcher's pings."""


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
