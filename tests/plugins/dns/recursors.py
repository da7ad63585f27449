"""The plugin `dns` in a simulated cluster, with recursors on loopback that a test plays."""

import select
import socket
import struct
from random import Random

from twisted.names import dns

from plugins.dns import Plugin, networks, options, recursor_addresses, rules
from plugins.dns.answers import Responder
from plugins.dns.recursors import Recursors
from plugins.dns.server import Server
from serfd.hooks import Address
from tests.end_to_end.processes import free_port
from tests.plugins.agents import agent_in
from tests.plugins.dns.dns_queries import LISTEN, A, decode, query
from tests.reactors import LIMIT


def rr(name, payload, ttl=60):
    return dns.RRHeader(name.encode(), payload.TYPE, ttl=ttl, payload=payload)


def address(name, ip, ttl=60):
    return rr(name, dns.Record_AAAA(ip) if ":" in ip else dns.Record_A(ip), ttl)


def alias(name, target):
    return rr(name, dns.Record_CNAME(target.encode()))


def reply_to(asked, *answers, code=0, authority=(), additional=(), **flags):
    """Return the reply to a query, encoded and compressed by Twisted."""
    message = dns.Message(maxSize=0)
    message.fromStr(asked)
    reply = dns.Message(id=message.id, answer=1, recAv=1, rCode=code, maxSize=0, **flags)
    reply.queries, reply.answers = message.queries, list(answers)
    reply.authority, reply.additional = list(authority), list(additional)
    return reply.toStr()


def name_in(asked):
    message = dns.Message()
    message.fromStr(asked)
    return str(message.queries[0].name)


class Recursor:
    """Sockets for UDP and TCP at one port."""

    def __init__(self, reactor):
        self._reactor = reactor
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        self.udp = socket.socket(type=socket.SOCK_DGRAM)
        self.udp.bind(("127.0.0.1", port))
        self.tcp = socket.create_server(("127.0.0.1", port))
        self.client = None

    @property
    def is_asked(self):
        return bool(select.select([self.udp], [], [], 0)[0])

    def take(self):
        """Return the next query."""
        self._wait_for(self.udp)
        asked, self.client = self.udp.recvfrom(4096)
        return asked

    def send(self, message):
        self.udp.sendto(message, self.client)
        self._reactor.iterate(0.05)

    def answer(self, *answers, **options):
        """Reply to the next query, and return that query."""
        asked = self.take()
        self.send(reply_to(asked, *answers, **options))
        return asked

    def answer_over_tcp(self, reply):
        """Send `reply(query)`, in two parts."""
        self._wait_for(self.tcp)
        with self.tcp.accept()[0] as connection:
            self._wait_for(connection)
            message = reply(connection.recv(4096)[2:])
            message = struct.pack("!H", len(message)) + message
            for part in (message[:1], message[1:]):
                connection.sendall(part)
                self._reactor.iterate(0.05)

    def close(self):
        self.udp.close()
        self.tcp.close()

    def _wait_for(self, readable):
        for _ in range(int(LIMIT * 100)):
            if select.select([readable], [], [], 0)[0]:
                return
            self._reactor.iterate(0.01)
        raise AssertionError("the recursor is not asked")


class Served:
    """The plugin's parts on n1. The sockets to recursors are real, on the test's reactor."""

    def __init__(self, cluster, reactor, **settings):
        self.cluster, self._reactor = cluster, reactor
        self.agent = agent = agent_in(cluster, "names")
        chosen = Plugin.Settings(**settings)
        self.recursors = Recursors(agent, reactor, recursor_addresses(chosen))
        responder = Responder(
            agent, rules(chosen), options(chosen),
            is_sorted=False, fails_if_isolated=True, rng=Random(1), recursors=self.recursors,
        )  # fmt: skip
        allowed, recursive = networks("", chosen.allow), networks("", chosen.allow_recursion)
        self._server = Server(agent, responder, allowed, recursive)
        self._server.listen(LISTEN)
        self._sent = self._server._udp.sent

    def ask(self, name, kind=A, *, host="127.0.0.1", **options):
        self._server.received(query(name, kind, **options), Address(host, 50000))

    def datagrams(self):
        """Return the answers since the last call."""
        found = [message for message, _ in self._sent]
        self._sent.clear()
        return found

    def answers(self):
        return list(map(decode, self.datagrams()))

    def answer(self):
        """Wait for the only answer."""
        for _ in range(int(LIMIT * 100)):
            if self._sent:
                break
            self._reactor.iterate(0.01)
        (one,) = self.answers()
        return one

    def wait(self, seconds):
        """Let time pass for the lookups."""
        for _ in range(round(seconds * 2)):
            self._reactor.now += 0.5
            self._reactor.turn()

    def problems(self):
        return [each.cause for each in self.agent.problems() if each.kind == "recursor"]
