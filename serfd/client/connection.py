"""One blocking connection to an agent. Results are maps, as the agent sent them.

serfctl uses it directly, and importing it is a good part of the time that a `serfctl` takes;
`serfd.ctl` states the rules that keep it fast. Programs use `serfd.client.blocking`.
"""

from __future__ import annotations

from collections import deque
lazy from collections.abc import Callable, Iterator, Mapping
lazy from typing import Any

from . import commands
from .commands import method
from .dial import RECEIVE_SIZE, SIGNAL_DELAY_MAX, dial, login_hint, write_failure
from .errors import ConnectionClosed, no_answer
from .protocol import Protocol
lazy from .commands import Request
lazy from .protocol import Message
lazy from .tls_files import TlsFiles

RECORDS_EARLY_MAX = 512
"""Records kept while another request waits for its reply; further records are dropped, as Go's
client does."""


class Connection:
    """One connection to an agent, serfd or Serf. Requests are answered one by one, in order."""

    def __init__(
        self,
        address: str,
        auth: str = "",
        timeout: float = 10.0,
        *,
        tls: TlsFiles | None = None,
        waiting: Callable[[], None] | None = None,
        patience: float = 1.0,
        silence_max: float | None = None,
    ) -> None:
        """Connect. The handshake and the token are sent with the first command, in one write.

        Args:
            address: `host`, `host:port`, `[v6]:port` or `unix:path`; the port defaults to 7373.
            auth: the agent's rpc_auth; empty if it has none.
            timeout: limit in seconds for connecting and for each write.
            tls: use TLS with these files; ignored for a unix socket.
            waiting: called once for each request that has no reply after `patience` seconds.
            silence_max: seconds that the agent may be silent while the client waits for a reply or
                for the end of a query, in addition to the time that the command itself may take.
                None: no limit.

        Raises:
            CannotConnect: the address is invalid, nothing listens there, or TLS failed.
        """
        self._address = address
        self._timeout = timeout
        self._waiting = waiting
        self._patience = patience
        self._silence_max = silence_max
        self._limit: float | None = None
        """The current limit on the agent's silence, in seconds."""
        self._awaited_command = ""
        self._on_late_reply: Callable[[], None] | None = None
        """Called when the reply takes longer than `patience`, then cleared."""
        self._keeps_waiting: Callable[[], bool] | None = None
        """Decides whether the limit begins anew when the awaited reply has not come within it."""
        self._early_records: deque[Message] = deque()
        self._protocol = Protocol(address, auth, hint=login_hint(address, tls))
        self._socket = dial(address, timeout, tls)

    def __enter__(self) -> Connection:
        """Return the connection; the end of the `with` block closes it."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close."""
        self.close()

    def close(self) -> None:
        """Close the connection; the agent ends its streams."""
        self._socket.close()

    # Any command.

    def call(self, command: str, body: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Send a request and return the body of its reply (spec/rpc 4); `{}` if it has none.

        An agent that uses the older msgpack format sends bytes as strings.

        Raises:
            RpcError: the agent reported an error.
            ConnectionClosed: the agent closed the connection instead of answering: it is stopping,
                could not read the request, or a pattern of `members-filtered` is invalid.
            NoAnswer: the agent was silent for longer than `silence_max`.
            CannotConnect: at the first command only: the token is wrong, or the peer is not an RPC
                server of Serf.
        """
        return self._ask(command, body).body

    def call_patiently(self, command: str, keeps_waiting: Callable[[], bool]) -> dict[str, Any]:
        """Like `call`, but wait for another `silence_max` whenever `keeps_waiting()` is true."""
        self._keeps_waiting = keeps_waiting
        try:
            return self.call(command)
        finally:
            self._keeps_waiting = None

    def ask[Raw](self, request: Request[Raw, Any]) -> Raw:
        """Send a request; return its result as the agent sent it. Raises as `call`."""
        return request.read(self.answer(request))

    def answer(self, request: Request[Any, Any]) -> dict[str, Any]:
        """Send a request; return the body of the reply. Raises as `call`."""
        return self._ask(request.command, request.body, more_time=request.more_time).body

    def tell(self, request: Request[None, None]) -> None:
        """Send a request without waiting: its reply, even an error, is skipped among the records.

        Raises ConnectionClosed.
        """
        self._protocol.ask(request.command, request.body)
        self._send()

    def start(self, command: str, body: Mapping[str, Any]) -> int:
        """Open a stream with `stream`, `monitor` or `query`; return the Seq of its records.

        Raises: as `call`.
        """
        return self._ask(command, body).seq

    def records(self) -> Iterator[tuple[int, dict[str, Any]]]:
        """Yield the Seq and body of each record of all open streams as it arrives.

        Raises:
            ConnectionClosed: the agent is gone; the records have no other end.
        """
        while True:
            message = self._early_records.popleft() if self._early_records else self._next_message()
            if not message.is_reply:
                yield message.seq, message.body

    def take_records(self) -> list[dict[str, Any]]:
        """Return the bodies of the records that came while this client waited for replies.

        At most `RECORDS_EARLY_MAX` are kept.
        """
        records = [record.body for record in self._early_records]
        self._early_records.clear()
        return records

    def stop(self, seq: int) -> None:
        """End a stream or monitor."""
        self.call("stop", {"Stop": seq})

    # Commands by name. Each raises as `call`.

    join = method(commands.join, ask)
    members = method(commands.members, ask)
    members_filtered = method(commands.members_filtered, ask)
    leave = method(commands.leave, ask)
    force_leave = method(commands.force_leave, ask)
    tags = method(commands.tags, ask)
    plugins = method(commands.plugins, ask)
    services = method(commands.services, ask)
    stats = method(commands.stats, ask)
    event = method(commands.event, ask)
    respond = method(commands.respond, ask)
    install_key = method(commands.install_key, ask)
    use_key = method(commands.use_key, ask)
    remove_key = method(commands.remove_key, ask)
    list_keys = method(commands.list_keys, ask)
    coordinate = method(commands.coordinate, ask)

    def answers(
        self, request: Request[None, None], *, streams: bool = False
    ) -> Iterator[dict[str, Any]]:
        """Start a query; return an iterator over its records (spec/rpc 8), without the last one.

        Records of other streams of this connection are discarded in the meantime, or with
        `streams` passed on too.
        """
        query = self._ask(request.command, request.body).seq
        return self._answers(query, request.more_time, streams=streams)

    query = method(commands.query, answers)

    def limit_silence(self, seconds: float) -> None:
        """Let the `answers` that are being read end with NoAnswer after so much silence."""
        self._on_late_reply = None
        self._limit = seconds

    def until_done(self, request: Request[Any, Any]) -> Iterator[dict[str, Any]]:
        """Start a command that waits; yield its records, without the one that ends them."""
        seq = self._ask(request.command, request.body).seq
        self._wait_for(request.command, request.more_time)
        for found, record in self.records():
            if found == seq:
                if record.get("Type") == "done":
                    return
                yield record

    # Steps.

    def _ask(
        self, command: str, body: Mapping[str, Any] | None, *, more_time: float = 0.0
    ) -> Message:
        seq = self._protocol.ask(command, body)
        self._wait_for(command, more_time)
        self._send()
        while (message := self._next_message()).seq != seq or not message.is_reply:
            if not message.is_reply and len(self._early_records) < RECORDS_EARLY_MAX:
                self._early_records.append(message)
        self._on_late_reply = self._limit = None
        if message.refusal is not None:
            raise message.refusal
        return message

    def _answers(self, query: int, timeout: float, *, streams: bool) -> Iterator[dict[str, Any]]:
        self._wait_for("query", timeout)
        try:
            for seq, record in self.records():
                if seq != query:
                    if streams:
                        yield record
                    continue
                if record.get("Type") == "done":
                    return
                # Serf's agents end some queries with answers that have no sender.
                if record.get("From"):
                    yield record
        finally:
            self._on_late_reply = self._limit = None
            self._protocol.forget(query)

    def _wait_for(self, command: str, more_time: float) -> None:
        """Start the limit on silence and the notice for a wait; `more_time` extends the limit."""
        self._on_late_reply = self._waiting
        self._awaited_command = command
        self._limit = None if self._silence_max is None else self._silence_max + more_time

    def _send(self) -> None:
        self._socket.settimeout(self._timeout)
        try:
            self._socket.sendall(self._protocol.take_output())
        except TimeoutError:
            raise write_failure(self._address) from None
        except OSError:
            raise ConnectionClosed from None

    def _next_message(self) -> Message:
        protocol = self._protocol
        while (message := protocol.next_message()) is None:
            protocol.feed(self._receive())
        return message

    def _receive(self) -> bytes:
        """Return the next bytes, and call `_on_late_reply` if they are late.

        Raises after `_limit`, unless `_keeps_waiting` returns true.
        """
        limit = self._limit
        if self._on_late_reply is not None and (limit is None or self._patience < limit):
            self._socket.settimeout(self._patience)
            try:
                return self._receive_now()
            except TimeoutError:
                notice, self._on_late_reply = self._on_late_reply, None
                notice()
                limit = None if limit is None else limit - self._patience
        while True:
            # Without a limit, still wake up now and then, so that Python can run signal handlers.
            self._socket.settimeout(SIGNAL_DELAY_MAX if limit is None else limit)
            try:
                return self._receive_now()
            except TimeoutError:
                limit = self._limit
            if limit is None:
                continue
            if self._keeps_waiting is None or not self._keeps_waiting():
                raise self._protocol.failure(no_answer(self._address, self._awaited_command, limit))

    def _receive_now(self) -> bytes:
        try:
            data = self._socket.recv(RECEIVE_SIZE)
        except OSError as error:
            # A timeout has no errno.
            if error.errno is None:
                raise
            raise self._protocol.closed() from None
        if not data:
            raise self._protocol.closed()
        return data
