"""Packets of mDNS: what a real agent sent, and answers made to measure (spec/agent 8)."""

from typing import Any

from twisted.names import dns

SERVICE = "_serf_clu._tcp.local"
INSTANCE = f"n1.{SERVICE}"

# A real agent's question, and the answer of node n1 with port 17001 on the host vm.
QUESTION = bytes.fromhex(
    "330900000001000000000000095f736572665f636c75045f746370056c6f63616c00000c0001"
)
ANSWER = bytes.fromhex(
    "000084000000000400000000095f736572665f636c75045f746370056c6f63616c00000c00010000007800050"
    "26e31c00cc02c0021000100000078000a000a0001426902766d00c043000100010000007800047f000001c02c"
    "0010000100000078001312536572662027636c752720636c7573746572"
)


def answer_of(*records: tuple[str, Any], ttl: int = 120, additional: int = 0) -> bytes:
    """Encode an answer of (name, payload) pairs; the last `additional` are additional records."""
    message = dns.Message(answer=1, auth=True, maxSize=0)
    headers = [dns.RRHeader(name.encode(), p.TYPE, dns.IN, ttl, p) for name, p in records]
    message.answers = headers[: len(headers) - additional]
    message.additional = headers[len(headers) - additional :]
    return message.toStr()


def node_records(number: int, host: str = "10.0.0.{}") -> list[tuple[str, Any]]:
    """The records of one node: `n7` is at 10.0.0.7:7946."""
    name, target = f"n{number}.{SERVICE}", f"h{number}"
    return [
        (name, dns.Record_SRV(10, 1, 7946, target.encode())),
        (target, dns.Record_A(host.format(number))),
        (name, dns.Record_TXT(b"Serf")),
    ]
