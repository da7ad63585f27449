"""DNS checks: one question to one server over UDP."""

import struct
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import DatagramProtocol

from serfd.features.services.checks.verdict import Finding, Health

_HEADER = struct.Struct("!6H")
_RECURSION_DESIRED = 0x0100
_RESPONSE = 0x8000
_ADDRESS = 1
_INTERNET = 1
_CODES = {1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}


def encode_question(name: str, number: int) -> bytes:
    """Return the query for the IPv4 address of a name. RFC 1035, 4.1."""
    labels = [label.encode() for label in name.rstrip(".").split(".")]
    encoded = b"".join(bytes([len(label)]) + label for label in labels)
    header = _HEADER.pack(number, _RECURSION_DESIRED, 1, 0, 0, 0)
    return header + encoded + struct.pack("!xHH", _ADDRESS, _INTERNET)


def judge(answer: bytes, number: int) -> Finding | None:
    """Return what an answer means; None if it does not belong to the question `number`."""
    if len(answer) < _HEADER.size:
        return None
    identity, flags, _, records, _, _ = _HEADER.unpack_from(answer)
    if identity != number or not flags & _RESPONSE:
        return None
    code = flags & 0xF
    if code:
        return Finding(Health.CRITICAL, _CODES.get(code, f"error {code}"))
    return Finding(Health.PASSING, f"{records} records")


class DnsQuestion(DatagramProtocol):
    """Asks one question."""

    noisy = False
    transport: Any

    def __init__(self, server: tuple[str, int], name: str, number: int) -> None:
        self._server = server
        self._question = encode_question(name, number)
        self._number = number
        self.result: Deferred[Finding] = Deferred()

    def startProtocol(self) -> None:
        """Send the question, through a connected socket: it is closed if nothing listens there."""
        self.transport.connect(*self._server)
        self.transport.write(self._question)

    def datagramReceived(self, datagram: bytes, addr: object) -> None:
        """Finish if the datagram answers the question; ignore any other."""
        finding = judge(datagram, self._number)
        if finding is not None:
            self._finish(finding)

    def stopProtocol(self) -> None:
        """Report that the system has closed the socket."""
        self._finish(Finding(Health.CRITICAL, "connection refused"))

    def _finish(self, finding: Finding) -> None:
        if not self.result.called:
            self.result.callback(finding)


async def ask(reactor: Any, server: tuple[str, int], name: str, number: int) -> Finding:
    """Ask a server, an IP address and port, for a name; `number` identifies the question."""
    question = DnsQuestion(server, name, number)
    port = reactor.listenUDP(0, question, interface="::" if ":" in server[0] else "")
    try:
        return await question.result
    finally:
        port.stopListening()
