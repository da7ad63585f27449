"""Packets of mDNS against those of a real agent."""

import socket
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import capturedLogs
from twisted.names import dns

from serfd.protocol.effects import Address
from serfd.system.discovery.messages import ENTRIES_MAX, Service, decode, entries, question
from tests.system.discovery.dns_packets import (
    ANSWER,
    INSTANCE,
    QUESTION,
    SERVICE,
    answer_of,
    node_records,
)

N1 = Service("clu", node="n1", host="vm", addr=bytes((127, 0, 0, 1)), port=17001)
POINTER = ("PTR", SERVICE, INSTANCE)
LOCATION = ("SRV", INSTANCE, "10 1 17001 vm")
IP = ("A", "vm", "127.0.0.1")
TEXT = ("TXT", INSTANCE, "Serf 'clu' cluster")

Shown = tuple[str, str, str]
"""A record's type, name and content."""


def asked(name: str, kind: int, cls: int = dns.IN) -> dns.Message:
    message = dns.Message(id=7)
    message.addQuery(name.encode(), kind, cls)
    return decode(message.toStr())


def shown(record: dns.RRHeader) -> Shown:
    assert (record.cls, record.ttl) == (dns.IN, 120)
    payload: Any = record.payload
    match record.type:
        case dns.PTR:
            content = payload.name.name.decode()
        case dns.SRV:
            target = payload.target.name.decode()
            content = f"{payload.priority} {payload.weight} {payload.port} {target}"
        case dns.A:
            content = socket.inet_ntoa(payload.address)
        case dns.AAAA:
            content = socket.inet_ntop(socket.AF_INET6, payload.address)
        case _:
            [data] = payload.data
            content = data.decode()
    return dns.QUERY_TYPES[record.type], record.name.name.decode(), content


def records(answer: bytes) -> list[Shown]:
    """The records of an answer, which has nothing else; none if the answer is empty."""
    if not answer:
        return []
    message = dns.Message()
    message.fromStr(answer)
    assert answer[:4] == bytes.fromhex("00008400")
    assert not message.queries + message.authority + message.additional
    return [shown(record) for record in message.answers]


def test_the_question_is_a_real_agents() -> None:
    assert question("clu", 0x3309) == QUESTION


def test_the_answer_has_the_records_of_a_real_agents() -> None:
    answer = N1.answer(decode(QUESTION))
    assert records(answer) == records(ANSWER) == [POINTER, LOCATION, IP, TEXT]


@pytest.mark.parametrize(
    ("name", "kind", "answer"),
    [
        (SERVICE, dns.PTR, [POINTER, LOCATION, IP, TEXT]),
        (SERVICE, dns.ALL_RECORDS, [POINTER, LOCATION, IP, TEXT]),
        (SERVICE.upper(), dns.PTR, [POINTER, LOCATION, IP, TEXT]),
        (SERVICE, dns.A, []),
        (INSTANCE, dns.SRV, [LOCATION, IP]),
        (INSTANCE, dns.TXT, [TEXT]),
        (INSTANCE, dns.ALL_RECORDS, [LOCATION, IP, TEXT]),
        (INSTANCE, dns.PTR, []),
        ("vm", dns.A, [IP]),
        ("vm", dns.ALL_RECORDS, [IP]),
        ("vm", dns.AAAA, []),
        ("_services._dns-sd._udp.local", dns.PTR,
         [("PTR", "_services._dns-sd._udp.local", SERVICE)]),
        ("_serf_other._tcp.local", dns.PTR, []),
        (f"n2.{SERVICE}", dns.SRV, []),
        ("x", dns.A, []),
    ],
)  # fmt: skip
def test_each_question_has_its_answer(name: str, kind: int, answer: list[Shown]) -> None:
    assert records(N1.answer(asked(name, kind))) == answer
    # A request for a unicast answer gets the same; a question of another class gets none.
    assert records(N1.answer(asked(name, kind, 0x8000 | dns.IN))) == answer
    assert records(N1.answer(asked(name, kind, dns.CH))) == []


def test_several_questions_in_one_packet_get_each_record_once() -> None:
    message = dns.Message()
    for name, kind in ((INSTANCE, dns.TXT), (SERVICE, dns.PTR), ("vm", dns.A), (SERVICE, dns.PTR)):
        message.addQuery(name.encode(), kind)
    assert records(N1.answer(message)) == [TEXT, POINTER, LOCATION, IP]


def test_a_node_with_an_ipv6_address_announces_it() -> None:
    addr = socket.inet_pton(socket.AF_INET6, "fd00::7")
    answer = Service("clu", node="n1", host="vm", addr=addr, port=1).answer(decode(QUESTION))
    assert ("AAAA", "vm", "fd00::7") in records(answer)
    assert entries(decode(answer), "clu") == [Address("fd00::7", 1)]


def test_packets_about_other_services_do_not_concern_a_node() -> None:
    other = dns.Message(id=1)
    other.addQuery(b"_ipp._tcp.local", dns.PTR)
    assert not N1.may_concern(other.toStr())
    assert not N1.may_concern(bytes(60))
    assert N1.may_concern(QUESTION.upper())
    assert N1.may_concern(ANSWER)


@pytest.mark.parametrize(
    "name",
    [
        "n1",
        "a.example.org",
        "ü",
        "x" * 63,
        "x" * 64,
        "x" * 128,
        "a..b",
        ".",
        "",
        "\udcff",
        "ü" * 60,
    ],
)
def test_whatever_a_node_and_its_host_are_called_the_answer_is_valid(name: str) -> None:
    for cluster in ("clu", "x" * 57):
        service = Service(cluster, node=name, host=name, addr=bytes((10, 0, 0, 1)), port=7946)
        answer = service.answer(decode(question(cluster, 1)))
        assert entries(decode(answer), cluster) == [Address("10.0.0.1", 7946)]
        for record in decode(answer).answers:
            assert len(record.name.name) < 255
            assert all(0 < len(label) < 64 for label in record.name.name.split(b"."))


def test_a_real_agents_answer_has_its_nodes_address() -> None:
    assert entries(decode(ANSWER), "clu") == [Address("127.0.0.1", 17001)]
    assert entries(decode(ANSWER), "CLU") == [Address("127.0.0.1", 17001)]
    assert entries(decode(ANSWER), "lu") == []


@pytest.mark.parametrize(
    ("packet", "found"),
    [
        (answer_of(*node_records(1), *node_records(2)), ["10.0.0.1:7946", "10.0.0.2:7946"]),
        (answer_of(*node_records(1), additional=2), ["10.0.0.1:7946"]),
        (answer_of(*reversed(node_records(1))), ["10.0.0.1:7946"]),
        (answer_of(*node_records(1)[:2]), []),  # no TXT
        (answer_of(*node_records(1)[1:]), []),  # no SRV
        (answer_of(*node_records(1)[::2], node_records(2)[1]), []),  # another host's A
        (answer_of(*node_records(1), ttl=0), []),  # the node takes its records back
        (answer_of((INSTANCE, dns.Record_SRV(0, 0, 0, b"h1")), *node_records(1)[1:]), []),
        (answer_of(*node_records(1), ("h1", dns.Record_A("10.0.0.9"))),
         ["10.0.0.1:7946", "10.0.0.9:7946"]),
        (answer_of(*node_records(1), *node_records(1)), ["10.0.0.1:7946"]),
        (answer_of(*(part for n in range(21) for part in node_records(n))),
         [f"10.0.0.{n}:7946" for n in range(ENTRIES_MAX)]),
        (answer_of((INSTANCE, dns.Record_TXT(b"x" * 200))), []),
    ],
)  # fmt: skip
def test_an_entry_counts_only_if_it_is_complete(packet: bytes, found: list[str]) -> None:
    assert [str(address) for address in entries(decode(packet), "clu")] == found


@pytest.mark.parametrize(
    ("packet", "error"),
    [
        (b"", "0 bytes are too short"),
        (QUESTION[:11], "11 bytes are too short"),
        (bytes(1501), "more than 1500 bytes"),
        (bytes(4) + struct.pack("!4H", 30, 30, 5, 0), "65 questions and records, at most 64"),
        (bytes(4) + struct.pack("!4H", 1, 0, 0, 0) + b"\xc0\x0c\0\0\0\0", "loop"),
    ],
)
def test_an_invalid_packet_is_refused(packet: bytes, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        decode(packet)


def test_records_that_are_not_needed_make_twisted_log_nothing() -> None:
    texts = [("x", dns.Record_TXT(b"12345678")), ("y", dns.Record_TXT(b"something"))]
    packet = bytearray(answer_of(*texts))
    packet[packet.index(b"12345678") - 1] = 12  # the string is longer than its record
    with capturedLogs() as events:
        decode(bytes(packet))
    assert events == []


@given(
    start=st.sampled_from([QUESTION, ANSWER]),
    changes=st.lists(st.tuples(st.integers(0, 200), st.integers(0, 255)), max_size=5),
    end=st.integers(0, 200),
    rest=st.binary(max_size=40),
)
def test_every_packet_is_read_or_refused(
    start: bytes, changes: list[tuple[int, int]], end: int, rest: bytes
) -> None:
    packet = bytearray(start[:end] + rest)
    for place, value in changes:
        if place < len(packet):
            packet[place] = value
    try:
        message = decode(bytes(packet))
    except ValueError:
        return
    assert all(":" in str(address) for address in entries(message, "clu"))
    records(N1.answer(message))
