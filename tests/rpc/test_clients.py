"""Many clients: who is connected when the slots are taken."""

import pytest
from twisted.internet.address import IPv4Address, IPv6Address, UNIXAddress

from serfd.rpc.clients import LOG_BURST
from serfd.rpc.connection_slots import CLIENTS_MAX, LOCAL_SLOTS
from tests.rpc.client import OK, Client


def streaming(factory, count):
    """Connect `count` clients, each with a stream."""
    clients = [Client(factory).shake_hands() for _ in range(count)]
    for client in clients:
        client.ask("stream", {})
    return clients


def test_there_is_a_limit_of_clients(serve, lines):
    factory = serve()
    clients = streaming(factory, CLIENTS_MAX)
    assert factory.buildProtocol(IPv4Address("TCP", "127.0.0.1", 5)) is None
    refused = "Refusing client: 127.0.0.1:5: limit of 256 connections reached"
    assert lines[-1] == f"[WARN] agent.ipc: {refused}"
    clients[0].hang_up()
    assert factory.buildProtocol(IPv6Address("TCP", "::1", 5)).peer == "[::1]:5"


@pytest.mark.slow
def test_new_clients_evict_untrusted_ones_and_busy_clients_stay(serve, clock, lines):
    factory = serve()
    busy = streaming(factory, 20)
    silent = [Client(factory, host="10.0.0.66") for _ in range(CLIENTS_MAX)]
    assert len(factory.clients.connections) == CLIENTS_MAX - LOCAL_SLOTS
    assert [client.transport.cut for client in silent] == [True] * 36 + [False] * 220
    for host in ("10.0.0.7", "127.0.0.1"):
        assert Client(factory, host=host).shake_hands().ask("stats")[0] == OK
    assert not any(client.transport.cut for client in busy)
    cut = [line for line in lines if "needs its slot" in line]
    assert cut[0] == (
        "[WARN] agent.ipc: Closing client: 10.0.0.66:47080: 10.0.0.66:47080 needs its slot"
    )
    assert len(cut) == LOG_BURST  # of 37
    for client in silent:
        client.hang_up()


@pytest.mark.slow
def test_idle_clients_are_evicted_only_when_all_slots_are_taken(serve, clock):
    factory = serve()
    idle = [
        Client(factory, host="10.0.0.66").shake_hands() for _ in range(CLIENTS_MAX - LOCAL_SLOTS)
    ]
    clock.advance(86400)
    assert not any(client.hung_up_on for client in idle)
    idle[0].ask("stats")
    Client(factory, host="10.0.0.7").shake_hands()
    assert [n for n, client in enumerate(idle) if client.transport.cut] == [1]


def test_a_local_client_gets_in_whatever_remote_clients_do(serve):
    factory = serve()
    for number in range(CLIENTS_MAX):
        client = Client(factory, host=f"10.0.{number}.1") if number < 240 else None
        if client is not None:
            client.shake_hands().ask("stream", {})
    assert factory.buildProtocol(IPv4Address("TCP", "10.0.9.9", 5)) is None
    assert Client(factory).shake_hands().ask("stats")[0] == OK


def test_the_limit_also_applies_to_a_unix_socket(serve, lines):
    factory = serve()
    clients = streaming(factory, CLIENTS_MAX)
    assert factory.buildProtocol(UNIXAddress(None)) is None
    assert lines[-1].startswith(
        "[WARN] agent.ipc: Refusing client: a process of this machine: limit of 256"
    )
    clients[0].hang_up()
