"""`Driver`: passes inputs to the protocol and carries out its effects.

It holds one alarm, the open connections and the Deferreds that wait for commands. It does not know
what the messages mean.
"""

import logging
from collections import deque
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from enum import Enum, auto
from functools import partial, wraps
from typing import Any, Concatenate, Protocol, TypeAlias

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IUDPTransport

from serfd.base.address import map_host
from serfd.base.errors import CommandError, NodeStopped
from serfd.base.limits import LimitedLog
from serfd.events import Event
from serfd.protocol.effects import (
    Address,
    Answer,
    Close,
    Command,
    Connect,
    Effect,
    Emit,
    Finish,
    Notify,
    OwnAddress,
    SaveKeyring,
    SendPacket,
    Stop,
    StreamId,
    Write,
    WriteSnapshot,
)
from serfd.protocol.serf.node import Node
from serfd.system.net.alarm import Alarm, Clock
from serfd.system.net.transport import ConnectFactory, StreamProtocol
from serfd.system.net.wall_clock import WallClock
from serfd.system.storage.queued_output import BATCH
from serfd.system.storage.snapshot_file import SnapshotFile
from serfd.system.timer import Timer

KeyringSaver: TypeAlias = Callable[[tuple[bytes, ...]], Deferred[str | None]]

CLOSE_GRACE = 10.0
"""Seconds that a peer has to read what was written before its stream is aborted."""
CONNECT_TIMEOUT = 60.0
"""Seconds until Twisted gives up on a connection; the protocol's own limits are shorter."""
BEAT_RETRY = 1.0
"""Seconds until the next attempt to feed systemd's watchdog, if waking the node has raised."""

_log = logging.getLogger("serfd.agent")


class Reactor(Clock, Protocol):
    """The part of Twisted's reactor that the driver uses, of `IReactorTime` and `IReactorTCP`."""

    def connectTCP(self, host: str, port: int, factory: ConnectFactory, timeout: float) -> Any:
        """Open a connection."""


class _State(Enum):
    NEW = auto()
    """There is no packet socket yet; effects wait."""
    IDLE = auto()
    CARRYING_OUT = auto()
    """Effects are being carried out; those that arise meanwhile follow in order."""
    SYNCING = auto()
    """Effects wait until the snapshot has this node's leave, or its disk turns out to hang."""
    STOPPED = auto()


@dataclass(eq=False, repr=False)
class Driver:
    """Connects one `Node` to Twisted."""

    _node: Node
    """The protocol's state and behaviour."""
    _reactor: Reactor
    _: KW_ONLY
    save_keyring: KeyringSaver = lambda keys: succeed(None)
    """Replaces the keyring file; fires with the error, or with None."""
    stop_process: Callable[[str], None] = lambda reason: None
    """Stops the process; its argument is the reason."""
    snapshot: SnapshotFile | None = None
    """The snapshot file, if there is one."""
    packet_size_max: int | None = None
    """Limits the packets of the connections that the node opens; see
    `serfd.system.net.sockets.limit_segments`."""
    strict: bool = False
    """Raise internal errors after logging them; for tests."""

    def __post_init__(self) -> None:
        """Do nothing yet: see `start`."""
        self._local = self._node.layer.memberlist.local
        self._state = _State.NEW
        self._stopped_because = ""
        self.udp: IUDPTransport
        """The packet socket, from `start` on. Another of the same family may replace it."""
        self._publish: Callable[[Event], None]
        self._is_ipv6 = False
        self._links: dict[StreamId, StreamProtocol] = {}
        self._connectors: dict[StreamId, Any] = {}
        self._abort_timers: dict[StreamId, Timer] = {}
        self._waiting: dict[Command[Any], Deferred[Any]] = {}
        self._answer_callbacks: dict[Command[Any], Callable[[Any], None]] = {}
        self._effects: deque[Effect] = deque()
        self._finishes_after_saves: deque[list[Finish[Any]]] = deque()
        """For each save of the keyring under way, the commands that end when it does. A join can
        change the primary key, and a restart right after it must find that key."""
        self._alarm = Alarm(self._reactor, partial(self._feed, self._time_passed))
        self._feed_watchdog: Callable[[], None] = lambda: None
        self._watchdog_interval = 0.0
        self._watchdog_due: float | None = None
        self._limited_log = LimitedLog(_log)
        self._wall_clock = WallClock()
        self.after_stream: Callable[[], None] = lambda: None
        """Called whenever a stream has ended, such as that of a state exchange."""
        self.internal_errors = 0
        """Inputs and effects that raised because of a bug. Each was logged and dropped."""
        self.send_errors = 0
        """Packets that the system refused to send."""

    def start(self, udp: IUDPTransport, publish: Callable[[Event], None], *, is_ipv6: bool) -> None:
        """Carry out effects from now on.

        `udp` is the bound packet socket. If it `is_ipv6`, it takes IPv4 addresses in IPv6 form.
        """
        assert self._state is _State.NEW
        self._state = _State.IDLE
        self.udp = udp
        self._publish = publish
        self._is_ipv6 = is_ipv6
        self._carry_out()

    def watch(self, interval: float, beat: Callable[[], None]) -> None:
        """Call `beat` now, and about every `interval` seconds as long as the node's timers work.

        The alarm that calls `beat` first wakes the node, and `beat` is only called if that raised
        no error. So a node whose timers no longer run is not reported as alive.
        """
        self._feed_watchdog = beat
        self._watchdog_interval = interval
        self._watchdog_due = self._reactor.seconds()
        self._set_alarm()

    def stop(self, reason: str = "the agent is shutting down") -> Deferred[None]:
        """Carry out no more effects, abort all streams, and let commands fail with `reason`.

        Fires when the snapshot is closed.
        """
        can_send = self._state not in (_State.NEW, _State.STOPPED)
        self._state = _State.STOPPED
        if can_send:
            self._input(self._node.stopping)
            for effect in self._node.take_effects():
                if isinstance(effect, SendPacket):
                    self._send(*effect)
        self._stopped_because = reason
        self._alarm.cancel()
        for link in list(self._links.values()):
            link.abort()
        for connector in list(self._connectors.values()):
            connector.disconnect()  # for links that are not connected yet
        for abort_timer in self._abort_timers.values():
            abort_timer.cancel()
        self._abort_timers.clear()
        closed = succeed(None) if self.snapshot is None else self.snapshot.close()
        while self._waiting:
            deferred = self._waiting.pop(next(iter(self._waiting)))
            deferred.errback(NodeStopped(reason))
        return closed

    def run[**P, T](
        self,
        ask: Callable[Concatenate[float, P], Command[T]],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Deferred[T]:
        """Run a command on the node; fires with its result, or fails with a CommandError.

        Cancelling discards the result. A query is stopped; every other command still runs to
        completion.
        """

        def forget(_: object) -> None:
            assert command is not None  # otherwise the Deferred has failed already
            del self._waiting[command]
            self._answer_callbacks.pop(command, None)
            self._feed(self._node.forget, command)

        deferred: Deferred[T] = Deferred(forget)
        if self._state is _State.STOPPED:
            deferred.errback(NodeStopped(self._stopped_because))
            return deferred
        command = self._input(ask, *args, **kwargs)
        if command is None:
            deferred.errback(CommandError("internal error, see the log"))
        else:
            self._waiting[command] = deferred
        self._carry_out()
        return deferred

    def tell[**P](self, method: Callable[P, None], *args: P.args, **kwargs: P.kwargs) -> None:
        """Call a method of the protocol as an input and carry out its effects, unless stopped.

        There is no result to wait for, so the method must be one that cannot fail.
        """
        if self._state is not _State.STOPPED:
            self._input(self._node.call, partial(method, *args, **kwargs))
            self._carry_out()

    def ask[**P, T](
        self,
        ask: Callable[Concatenate[float, P], Command[T]],
        answered: Callable[[Any], None],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Deferred[T]:
        """Like `run`; `answered` is called with each answer that arrives before the result."""

        @wraps(ask)
        def remember_answered(now: float, /, *args: P.args, **kwargs: P.kwargs) -> Command[T]:
            command = ask(now, *args, **kwargs)
            self._answer_callbacks[command] = answered
            return command

        return self.run(remember_answered, *args, **kwargs)

    # From the sockets (`serfd.system.net.transport.TransportListener`).

    def packet_received(self, data: bytes, source: Address) -> None:
        """A datagram has arrived."""
        # As `_feed` would. An idle daemon does little else than this, and passing on arguments of
        # any number and a function costs it several percent.
        if self._state is _State.STOPPED:
            return
        try:
            self._node.packet_received(self._read_clocks(), data, source)
        except Exception:
            self._input_dropped("packet_received")
            if self.strict:
                raise
        self._carry_out()

    def stream_accepted(self, link: StreamProtocol, peer: Address) -> StreamId | None:
        """A peer has connected. Returns None if the stream was aborted."""
        stream: StreamId | None = None
        if self._state is not _State.STOPPED:
            stream = self._input(self._node.stream_opened, peer)
        if stream is None:
            link.abort()
        else:
            self._links[stream] = link
        self._carry_out()
        return stream

    def stream_received(self, stream: StreamId, data: bytes) -> None:
        """Bytes have arrived."""
        self._feed(self._node.stream_received, stream, data)

    def stream_closed(self, stream: StreamId, error: str | None) -> None:
        """A stream has ended, or could not be opened."""
        self._links.pop(stream, None)
        self._connectors.pop(stream, None)
        abort_timer = self._abort_timers.pop(stream, None)
        if abort_timer is not None:
            abort_timer.cancel()
        self._feed(self._node.stream_closed, stream, error)
        self.after_stream()

    # Steps.

    def _feed(self, method_of_node: Callable[..., object], *args: Any) -> None:
        """Pass an input to the protocol and carry out its effects, unless the node has stopped."""
        if self._state is not _State.STOPPED:
            with BATCH:  # writes the input's log lines in one piece, before any effect
                self._input(method_of_node, *args)
            self._carry_out()

    def _input[**P, T](
        self, method_of_node: Callable[Concatenate[float, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T | None:
        """Pass an input to the protocol. Returns None if a bug raised and the input was dropped."""
        try:
            return method_of_node(self._read_clocks(), *args, **kwargs)
        except Exception:
            # The log limits its rate by this name. `tell` passes every method through `Node.call`,
            # so the method's own name is used, or one component's errors would hide another's.
            failed: Any = args[0] if method_of_node == self._node.call else method_of_node
            self._input_dropped(getattr(failed, "func", failed).__name__)
            if self.strict:
                raise
            return None

    def _read_clocks(self) -> float:
        """Tell the node the date, and return the time of the input that follows."""
        now = self._reactor.seconds()
        self._node.clock_read(now, self._wall_clock.read())
        return now

    def _input_dropped(self, kind: str) -> None:
        self._internal_error("An input was dropped by an internal error", kind)

    def _internal_error(self, what: str, kind: str) -> None:
        """Count and log the exception that is being handled, which is a bug."""
        self.internal_errors += 1
        now = self._reactor.seconds()
        self._limited_log(logging.ERROR, kind, now, f"{what}: %s", kind, exc_info=True)

    def _carry_out(self) -> None:
        """Carry out all effects in order, then set the alarm.

        If an effect fails, the others are still carried out and the alarm is still set. When called
        while effects are being carried out, only add to them.
        """
        self._effects += self._node.take_effects()
        if self._state is not _State.IDLE:
            return
        if not self._effects:
            self._set_alarm()
            return
        self._state = _State.CARRYING_OUT
        try:
            while self._effects and self._state is _State.CARRYING_OUT:
                effect = self._effects.popleft()
                try:
                    if type(effect) is SendPacket:  # by far the most frequent
                        self._send(effect.data, effect.to)
                    elif type(effect) is Notify:  # one for each vote on a lease
                        effect.listener()
                    else:
                        self._carry_out_one(effect)
                except Exception:
                    kind = type(effect).__name__
                    self._internal_error("An effect failed by an internal error", kind)
                    if self.strict:
                        raise
                    self._report_failed_effect(effect)
        finally:
            if self._state is _State.CARRYING_OUT:
                self._state = _State.IDLE
                self._set_alarm()

    def _report_failed_effect(self, effect: Effect) -> None:
        """Tell the node that an effect has raised, if it waits for the outcome."""
        match effect:
            case Connect(stream, to):
                self.stream_closed(stream, f"dial tcp {to}: internal error")
            case SendPacket(_, to):
                self._feed(self._node.packet_unsent, to)
            case SaveKeyring():
                self._feed(self._node.keyring_saved, "internal error, see the log")
            case (
                Emit()
                | Notify()
                | Finish()
                | Answer()
                | WriteSnapshot()
                | Stop()
                | Write()
                | Close()
            ):
                pass

    def _carry_out_one(self, effect: Effect) -> None:
        match effect:
            case SendPacket():
                self._send(effect.data, effect.to)
            case Emit(event):
                self._publish(event)
            case Notify(listener):
                listener()
            case Finish() if self._finishes_after_saves:
                self._finishes_after_saves[-1].append(effect)
            case Finish(command, result):
                self._finish(command, result)
            case Answer(command, answer):
                answered = self._answer_callbacks.get(command)
                if answered is not None:
                    answered(answer)
            case SaveKeyring(keys):
                saved = self.save_keyring(keys)
                self._finishes_after_saves.append([])
                _ = saved.addCallback(self._keyring_saved)
            case WriteSnapshot(lines, sync, replace):
                self._write_snapshot(lines, sync=sync, replace=replace)
            case Stop(reason):
                self.stop_process(reason)
            case Connect(stream, to):
                self._connect(stream, to)
            case Write(stream, data):
                link = self._links.get(stream)
                if link is not None:
                    link.write(data)
            case Close(stream):
                self._close(stream)

    def _send(self, data: bytes, to: Address) -> None:
        if to == self._local.address:
            # Such as the answer to its own query: many a NAT would not send the packet back in.
            self._reactor.callLater(0, self.packet_received, data, OwnAddress(*to))
            return
        host = map_host(to.host) if self._is_ipv6 else to.host
        try:
            self.udp.write(data, (host, to.port))
        except (OSError, ValueError) as error:
            # An unreachable address must not end a round of gossip.
            self.send_errors += 1
            _log.debug("cannot send %d bytes to %s: %s", len(data), to, error)
            self._feed(self._node.packet_unsent, to)

    def _finish(self, command: Command[Any], result: Any) -> None:
        self._answer_callbacks.pop(command, None)
        deferred = self._waiting.pop(command, None)
        if deferred is None:
            # It came from `tell`, or `run` has failed already because of an internal error.
            return
        if isinstance(result, CommandError):
            deferred.errback(result)
        else:
            deferred.callback(result)

    def _keyring_saved(self, error: str | None) -> None:
        held = self._finishes_after_saves.popleft()
        self._feed(self._node.keyring_saved, error)
        for command, result in held:
            self._finish(command, result)

    def _write_snapshot(self, lines: tuple[str, ...], *, sync: bool, replace: bool) -> None:
        assert self.snapshot is not None
        (self.snapshot.replace if replace else self.snapshot.append)(lines)
        if sync:
            self._state = _State.SYNCING
            _ = self.snapshot.flush(sync=True).addCallback(self._synced)

    def _synced(self, failure: str) -> None:
        if self._state is _State.SYNCING:
            self._state = _State.IDLE
            self._carry_out()

    def _connect(self, stream: StreamId, to: Address) -> None:
        link = StreamProtocol(self, stream)
        self._links[stream] = link
        failed = partial(self.stream_closed, stream)
        factory = ConnectFactory(link, to, failed, self.packet_size_max)
        try:
            self._connectors[stream] = self._reactor.connectTCP(
                to.host, to.port, factory, timeout=CONNECT_TIMEOUT
            )
        except (OSError, ValueError) as error:
            # The address is malformed; it may be from a damaged snapshot.
            failed(f"dial tcp {to}: {error}")

    def _close(self, stream: StreamId) -> None:
        link = self._links.get(stream)
        if link is None:
            return
        link.close()
        connector = self._connectors.pop(stream, None)
        if connector is not None and not link.connected:
            del self._links[stream]
            connector.disconnect()
        else:
            abort_timer = Timer(self._reactor, link.abort)
            abort_timer.set(CLOSE_GRACE)
            self._abort_timers[stream] = abort_timer

    def _set_alarm(self) -> None:
        due = self._node.next_wakeup()
        watchdog_due = self._watchdog_due
        if due is None or (watchdog_due is not None and watchdog_due < due):
            due = watchdog_due
        if due is not None and self._state is _State.IDLE:
            self._alarm.set(due)

    def _time_passed(self, now: float) -> None:
        """Run the node's timers, and then feed the watchdog if that is due."""
        is_due = self._watchdog_due is not None and now >= self._watchdog_due
        if is_due:
            self._watchdog_due = now + BEAT_RETRY  # in case the next line raises
        self._node.wake(now)
        if is_due:
            self._watchdog_due = now + self._watchdog_interval
            self._feed_watchdog()
