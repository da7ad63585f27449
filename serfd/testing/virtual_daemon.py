"""The daemon of one simulated node, on virtual time: what `serfd.daemon.service` is on real time.

Agent, plugin host and loader are those of the real daemon. The reactor only offers a clock, which
is the simulator's. Threads and programs run to their end while virtual time stands still.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from itertools import cycle
from time import monotonic
from typing import Any, Concatenate, NoReturn, ParamSpec, TypeVar

from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.base import DelayedCall
from twisted.internet.defer import Deferred, execute, fail
from twisted.internet.interfaces import IDelayedCall, IReactorTime, IResolutionReceiver
from twisted.internet.process import reapAllProcesses
from zope.interface import implementer

from serfd.address import GOSSIP_PORT
from serfd.agent.agent import Agent
from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.effects import Command
from serfd.errors import CommandError, ConfigError
from serfd.events import Event
from serfd.host.child.process import Ended
from serfd.host.host import PluginHost
from serfd.host.journal import FILE, SqliteJournal
from serfd.host.loader import LoadedPlugin, load
from serfd.net.reactor import MonotonicReactor
from serfd.sim.cluster import Cluster
from serfd.sim.process import IssuedCommand, Process
from serfd.subprocesses.process import ProcessResult, run_process
from serfd.testing.guest_loop import VirtualLoop
from serfd.testing.virtual_child import VirtualChild, as_built
from serfd.testing.virtual_ports import VirtualOpener

P = ParamSpec("P")
T = TypeVar("T")

EPOCH = 1_767_225_600.0
"""The date at which every simulated cluster starts: 2026-01-01, 00:00 UTC."""
THREADS = 7
"""Threads that take turns. The number is odd, so that two alternating calls change threads."""
POLL_INTERVAL = 0.01
"""Real seconds between two checks whether a program has ended."""

_log = logging.getLogger("serfd.agent")


@implementer(IReactorTime)
class VirtualReactor:
    """A Twisted reactor with the clock of a simulated node, and nothing else."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._calls: dict[DelayedCall, None] = {}
        self._held: list[DelayedCall] | None = None

    def seconds(self) -> float:
        """Virtual seconds since the cluster started."""
        return self._cluster.now

    def callLater(
        self, delay: float, callable: Callable[..., object], *args: object, **kwargs: object
    ) -> IDelayedCall:
        """Call after `delay` virtual seconds."""
        due = self.seconds() + max(0.0, delay)
        call = DelayedCall(due, callable, args, kwargs, self._forget, self._plan, self.seconds)
        self._calls[call] = None
        self._plan(call)
        return call

    def getDelayedCalls(self) -> Sequence[IDelayedCall]:
        """Return all pending calls."""
        return tuple(self._calls)

    @property
    def nameResolver(self) -> "VirtualReactor":
        """A resolver that knows the names of the nodes and no others."""
        return self

    def resolveHostName(self, receiver: IResolutionReceiver, host: str) -> None:
        """Resolve a node's name to its address; an IP address resolves to itself."""
        process = self._cluster.processes.get(host)
        address = process.address.host if process is not None else host
        if ":" in address:
            receiver.addressResolved(IPv6Address("TCP", address, 0))
        elif address.replace(".", "").isdecimal():
            receiver.addressResolved(IPv4Address("TCP", address, 0))
        receiver.resolutionComplete()

    def hold(self) -> None:
        """Delay all calls that become due until `release`."""
        assert self._held is None, "already held"
        self._held = []

    def release(self) -> None:
        """Make the delayed calls, in order."""
        held, self._held = self._held, None
        for call in held or ():
            self._call(call)

    @property
    def is_held(self) -> bool:
        """Whether calls are delayed."""
        return self._held is not None

    def end(self) -> None:
        """Cancel all pending calls, because the daemon has ended."""
        for call in list(self._calls):
            call.cancel()

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"agent.reactor.{name} does not exist in a simulated cluster, whose reactor only has a "
            "clock. Use agent.listen and agent.listen_udp for ports, agent.in_thread for work that "
            "blocks, and agent.run for programs"
        )

    def _plan(self, call: DelayedCall) -> None:
        self._cluster.after(call.getTime() - self.seconds(), self._call, call)

    def _forget(self, call: DelayedCall) -> None:
        self._calls.pop(call, None)

    def _call(self, call: DelayedCall) -> None:
        if not call.active():
            return
        if call.getTime() > self.seconds():
            self._plan(call)  # it was postponed
        elif self._held is not None:
            self._held.append(call)
        else:
            self._forget(call)
            call.called = 1
            call.func(*call.args, **call.kw)


class VirtualDriver:
    """Connects an agent to its simulated node, in place of `serfd.net.driver.Driver`."""

    internal_errors = 0
    """Always 0: the simulator raises internal errors."""
    send_errors = 0

    def __init__(self, cluster: Cluster, process: Process) -> None:
        self._cluster = cluster
        self._process = process
        self._publish: Callable[[Event], None] | None = None
        self._waiting: dict[IssuedCommand, Deferred[Any]] = {}

    def start(self, publish: Callable[[Event], None]) -> None:
        """Publish the node's past events, and those to come."""
        self._publish = publish
        for _, event in list(self._process.events):
            publish(event)
        self._process.listeners.append(publish)

    def stop(self) -> None:
        """Stop publishing; commands in progress fail."""
        if self._publish in self._process.listeners:
            self._process.listeners.remove(self._publish)
        waiting, self._waiting = self._waiting, {}
        for deferred in waiting.values():
            deferred.errback(_gone())

    def run(
        self, ask: Callable[Concatenate[float, P], Command[T]], *args: P.args, **kwargs: P.kwargs
    ) -> "Deferred[T]":
        """Run a command on the node; fires with its result, or fails with a CommandError."""
        return self.ask(ask, lambda answer: None, *args, **kwargs)

    def ask(
        self,
        ask: Callable[Concatenate[float, P], Command[T]],
        answered: Callable[[Any], None],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> "Deferred[T]":
        """Like `run`; `answered` is called with each answer that arrives before the result."""

        def forget(_: Deferred[T]) -> None:
            del self._waiting[issued]
            issued.on_answer.clear()
            self._cluster.forget(issued)

        if not self._process.is_running:
            return fail(_gone())
        issued = self._cluster.issue(self._process, ask(self._cluster.now, *args, **kwargs))
        deferred: Deferred[T] = Deferred(forget)
        self._waiting[issued] = deferred
        issued.on_answer.append(answered)
        issued.on_finish.append(self._finished)
        return deferred

    def _finished(self, issued: IssuedCommand) -> None:
        deferred = self._waiting.pop(issued, None)
        if deferred is None:
            return  # it was cancelled
        if isinstance(issued.result, CommandError):
            deferred.errback(issued.result)
        else:
            deferred.callback(issued.result)


class VirtualThreads:
    """Threads for which virtual time stands still."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """The real time that they have taken."""
        # The threads stay alive: a new thread may get the identity of one that has ended.
        self._threads = [ThreadPoolExecutor(1) for _ in range(THREADS)]
        self._turns = cycle(self._threads)

    def run(
        self, pool: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> "Deferred[T]":
        """Run the function to its end, in another thread than the call before.

        So objects that must stay in one thread, such as SQLite's connections, fail as they do in
        the daemon.
        """
        started = monotonic()
        running = next(self._turns).submit(function, *args, **kwargs)
        result = execute(running.result)
        self.seconds += monotonic() - started
        return result

    def end(self) -> None:
        """End the threads."""
        for thread in self._threads:
            thread.shutdown()


class VirtualAgent(Agent):
    """An agent that stops virtual time while it waits for a thread or a program."""

    def __init__(
        self,
        cluster: Cluster,
        process: Process,
        config: Config,
        driver: VirtualDriver,
        *,
        shut_down: Callable[[], None],
    ) -> None:
        super().__init__(
            config,
            process.node,
            driver,
            VirtualReactor(cluster),
            port=GOSSIP_PORT,
            shut_down=shut_down,
        )
        self.started_at = process.started_at
        self.random.seed(f"{cluster.seed} {process.key} {process.number} plugins")
        self._away = 0.0
        self.threads: VirtualThreads = VirtualThreads()

    def wall_clock(self) -> float:
        """Return the virtual seconds since 1970, which are the same on all nodes."""
        return EPOCH + float(self.reactor.seconds())

    def own_seconds(self) -> float:
        """Real seconds, without the time that threads and programs took."""
        return monotonic() - self._away - self.threads.seconds

    def run(
        self,
        argv: Sequence[str],
        *,
        stdin: bytes = b"",
        env: Mapping[str, str],
        timeout: Seconds | None,
        output_max: int,
        pid_file: str = "",
    ) -> "Deferred[ProcessResult]":
        """Run a real program to its end; `timeout` is in real seconds."""
        started = monotonic()
        reactor = _real_reactor()
        result = run_process(
            reactor,
            argv,
            stdin=stdin,
            env=env,
            timeout=timeout,
            output_max=output_max,
            pid_file=pid_file,
        )
        while not result.called:
            reactor.iterate(POLL_INTERVAL)
            reapAllProcesses()
        self._away += monotonic() - started
        return result


class VirtualDaemon:
    """One daemon, from its start to its end."""

    def __init__(self, cluster: Cluster, process: Process, config: Config) -> None:
        """Build the agent and its plugins, whose mailboxes fill from now on. Raises ConfigError."""
        self._journals: list[SqliteJournal] = []
        self._cluster = cluster
        self._process = process
        self._config = config
        self._driver = VirtualDriver(cluster, process)
        self.agent = VirtualAgent(cluster, process, config, self._driver, shut_down=self._shut_down)
        self.agent.reload = self._read_again
        logging.getLogger("serfd").addHandler(self.agent.log)
        self.reactor: VirtualReactor = self.agent.reactor
        self.ports = VirtualOpener()
        self._loop = VirtualLoop(self.reactor, self.agent.in_thread)
        self.host = PluginHost(
            self.agent,
            self.reactor,
            hook_timeout=config.hook_timeout,
            seconds=self.agent.own_seconds,
            journal=self._journal,
            opener=self.ports,
            loop=self._loop,
        )
        self.agent.plugins = self.host.stats
        self.agent.before_leave = self.host.prepare_leave
        self.plugins: list[LoadedPlugin] = load(config, self.agent, spawn=self._spawn)
        self.agent.history.start("")
        self.agent.registry.start(config.services, config.state_dir)
        self.host.attach(self.plugins)
        self._driver.start(self.agent.publish)

    def reload(self, config: Config) -> "Deferred[None]":
        """Change to the plugins of this configuration, or raise ConfigError and change nothing."""
        self.plugins = load(config, self.agent, held=self.host.kept(), spawn=self._spawn)
        self._config = config
        return self.host.reload(self.plugins)

    def end(self) -> None:
        """Release everything the daemon has, whether it was stopped or crashed."""
        logging.getLogger("serfd").removeHandler(self.agent.log)
        self.reactor.end()
        self._driver.stop()
        self.agent.threads.end()
        self._loop.close()
        for journal in self._journals:
            journal.close()
        for plugin in self.plugins:
            as_built(plugin).forget()

    def _spawn(self, name: str, root: object, ended: Ended) -> VirtualChild:
        local = {each: getattr(self.agent, each) for each in ("threads", "log", "random")}
        return VirtualChild(self.host.runtime, local, root, ended)

    def _read_again(self) -> None:
        """Read the plugins' files again, for a plugin that asks for a reload."""
        try:
            _ = self.reload(self._config)
        except ConfigError as error:
            _log.error("Failed to reload configs, nothing is changed: %s", error)

    def _shut_down(self) -> None:
        """Stop the plugins and then the node, for a plugin that asks for it."""
        _ = self.host.stop().addCallback(lambda _: self._cluster.stop(self._process.key))

    def _journal(self, plugin: LoadedPlugin) -> SqliteJournal:
        journal = SqliteJournal(plugin.agent.state_dir / FILE, plugin.agent.reactor)
        self._journals.append(journal)
        return journal


def _gone() -> CommandError:
    return CommandError("the agent is shutting down")


@cache
def _real_reactor() -> MonotonicReactor:
    """A reactor that only runs programs; it is not installed as the global one."""
    return MonotonicReactor()
