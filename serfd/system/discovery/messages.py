"""The packets of mDNS: questions, answers, and what an answer says about a node (spec/agent 8)."""

import hashlib
import struct
from typing import Any

from twisted.names import dns

from serfd.events import ip_text
from serfd.protocol.effects import Address

TTL = 120
"""Seconds for which other nodes may cache an answer."""
PACKET_MAX = 1500
"""Bytes; a node's answer has about 150."""
RECORDS_MAX = 64
"""Questions and records of one packet; a packet that announces more is invalid."""
ENTRIES_MAX = 16
"""Addresses taken from one packet."""

_LABEL_MAX = 63
_NAME_MAX = 255
_SERVICES = b"_services._dns-sd._udp.local"
"""The name with which a browser asks for all types of services (RFC 6763, 9)."""
_RECORDS = {dns.A: dns.Record_A, dns.AAAA: dns.Record_AAAA, dns.SRV: dns.Record_SRV}
"""The types of records that are read."""


def service_name(cluster: str) -> bytes:
    """Return the name that nodes of this cluster ask for; DNS names here have no final dot."""
    return f"_serf_{cluster}._tcp.local".encode()


def question(cluster: str, number: int) -> bytes:
    """Return the packet that asks for nodes of this cluster. `number`, 16 bits, is its ID."""
    message = dns.Message(id=number)
    message.addQuery(service_name(cluster), dns.PTR, dns.IN)
    return message.toStr()


def decode(data: bytes) -> dns.Message:
    """Return a packet's questions and records. Raises ValueError if it is not a valid packet."""
    if len(data) > PACKET_MAX:
        raise ValueError(f"more than {PACKET_MAX} bytes")
    message = _Message()
    try:
        counts = struct.unpack_from("!4H", data, 4)
        if sum(counts) > RECORDS_MAX:
            raise ValueError(f"{sum(counts)} questions and records, at most {RECORDS_MAX} expected")
        message.fromStr(data)
    except struct.error, EOFError:
        raise ValueError(f"{len(data)} bytes are too short") from None
    return message


class _Message(dns.Message):
    def lookupRecordType(self, type: int) -> Any:
        """Skip records that are not needed; reading some of them makes Twisted log warnings."""
        return _RECORDS.get(type, dns.UnknownRecord)


class Service:
    """What a node announces about itself."""

    def __init__(self, cluster: str, *, node: str, host: str, addr: bytes, port: int) -> None:
        """`host` is the host's name; `addr`, as gossiped, and `port` are the advertised ones."""
        self.cluster = cluster
        service = service_name(cluster)
        instance = _dns_name(node, size_max=_NAME_MAX - len(service) - 3) + b"." + service
        machine = _dns_name(host, size_max=_NAME_MAX - 2)
        ip = ip_text(addr)
        pointer = _record(service, dns.Record_PTR(instance))
        location = _record(instance, dns.Record_SRV(10, 1, port, machine))
        address = _record(machine, dns.Record_AAAA(ip) if ":" in ip else dns.Record_A(ip))
        text = _record(instance, dns.Record_TXT(f"Serf '{cluster}' cluster".encode()))
        overview = _record(_SERVICES, dns.Record_PTR(service))
        answers = {
            (service, dns.PTR): [pointer, location, address, text],
            (instance, dns.SRV): [location, address],
            (instance, dns.TXT): [text],
            (machine, address.type): [address],
            (_SERVICES, dns.PTR): [overview],
        }
        everything = {name: records for (name, _), records in answers.items()}
        everything[instance] = [location, address, text]
        answers |= {(name, dns.ALL_RECORDS): records for name, records in everything.items()}
        self._answers = {(name.lower(), kind): found for (name, kind), found in answers.items()}
        first = [name.lower().partition(b".")[0] for name in (service, machine, _SERVICES)]
        self._labels = [bytes([len(label)]) + label for label in first]
        """The first labels of this node's names, as DNS encodes them, for `may_concern`."""

    def may_concern(self, packet: bytes) -> bool:
        """Whether to decode a packet. False for most of the other traffic in a local network."""
        packet = packet.lower()
        return any(label in packet for label in self._labels)

    def answer(self, asked: dns.Message) -> bytes:
        """Return the answer to a question; empty if this node has none."""
        message = dns.Message(id=0, answer=1, auth=True, maxSize=0)
        for query in asked.queries:
            # The highest bit of the class asks for a unicast answer, which ours always is.
            if query.cls & 0x7FFF in (dns.IN, dns.ANY):
                for record in self._answers.get((query.name.name.lower(), query.type), ()):
                    if record not in message.answers:
                        message.answers.append(record)
        return message.toStr() if message.answers else b""


def entries(answer: dns.Message, cluster: str) -> list[Address]:
    """Return the gossip addresses of this cluster's nodes in an answer.

    A node counts only if the answer has its SRV, TXT, and A or AAAA records.
    """
    service = b"." + service_name(cluster).lower()
    records: list[Any] = [*answer.answers, *answer.additional]
    with_text = {record.name.name.lower() for record in records if record.type == dns.TXT}
    found: dict[Address, None] = {}
    for record in records:
        name = record.name.name.lower()
        if record.type == dns.SRV and record.ttl and name.endswith(service) and name in with_text:
            target = record.payload.target
            port = record.payload.port
            for other in records:
                if other.type in (dns.A, dns.AAAA) and other.name == target and port:
                    found[Address(ip_text(other.payload.address), port)] = None
    return list(found)[:ENTRIES_MAX]


def _record(name: bytes, payload: Any) -> dns.RRHeader:
    return dns.RRHeader(name, payload.TYPE, dns.IN, TTL, payload)


def _dns_name(name: str, *, size_max: int) -> bytes:
    """Return a name in the form of DNS; a digest instead of one that is not valid there."""
    encoded = name.encode("utf-8", "surrogateescape").strip(b".")
    if len(encoded) <= size_max and all(0 < len(x) <= _LABEL_MAX for x in encoded.split(b".")):
        return encoded
    return hashlib.sha256(encoded).hexdigest()[:32].encode()
