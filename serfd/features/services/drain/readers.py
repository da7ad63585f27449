"""`Readers`: tells a draining member whether this node has stopped using its instances."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import NamedTuple, TypeAlias
from zlib import crc32

from msgspec import Struct

from serfd.agent import asking
from serfd.agent.plugin_stats import PluginStats
from serfd.agent.running_node import RunningNode
from serfd.agent.view.catalog import Catalog
from serfd.agent.view.watches import Watches
from serfd.events import Member, Service, Status, Trust, health_in
from serfd.features.services.checks.verdict import one_line
from serfd.features.services.drain.drain_state import MEMBER_LIST
from serfd.features.services.drain.polls import RENEWAL
from serfd.features.services.node_health import MAINTENANCE
from serfd.protocol.wire.drain_messages import READS_ALL, Apply, Outcome, Progress, encode_trailer
from serfd.system.timer import Timer

REQUESTS_MAX = 1024
"""The most drain requests that this node works on at a time; further requests stay pending."""
SILENCE_MAX = 2 * asking.TIMEOUT + RENEWAL
"""Seconds after which this node drops a drain request that the draining member has not repeated.
That leaves time for the pause between two repetitions, and for two of them to be lost."""
SHARED_MAX = 8
"""Shared jobs that fit into one answer. With more, a drain waits for this node even if it fails."""
UPDATE_INTERVAL = 0.1
"""Seconds between two checks of how far this node has applied the open drain requests."""

Listener: TypeAlias = Callable[[int, str, Apply | None], object]
"""A reader's function. It is called with the number of a job, the name of the draining member and
that member's request, and again with None in place of the request when the job is over."""


class _Reader(NamedTuple):
    plugin: str
    service: str
    listener: Listener


class _Job(Struct):
    """The work of one reading plugin to apply one drain or return, and its outcome so far."""

    number: int
    request: _Request
    outcome: Outcome = Outcome.PENDING
    why: str = "applying the change"
    shared_as: str = ""
    """The name of the work if readers on other members wait for it too."""


class _Request(Struct, eq=False):
    member: str
    apply: Apply
    tell: Callable[[Progress], None]
    asked_at: float = 0.0
    progress_told: Progress | None = None
    jobs: dict[_Reader, _Job] = {}
    is_isolated: bool = False
    """Whether the request's jobs began while this node was isolated from the cluster. Such jobs run
    again when the isolation ends."""


class _Index:
    """A member's instances, indexed so that each request about one of them finds it at once."""

    def __init__(self, services: tuple[Service, ...]) -> None:
        self.services = services
        self.by_id = {service.id: service for service in services}
        self.services_in_use = {
            service.name.lower() for service in services if service.health != MAINTENANCE
        }


def _shared_work(jobs: Mapping[_Reader, _Job]) -> tuple[str, ...]:
    """Return short names of the shared jobs; none while any other job is unfinished."""
    # Such work, like a call on the holder of a lease, is done once for several readers. If this
    # node fails, the drain accepts their confirmations of these names in its place. So the names
    # must cover all that is left to do here: an incomplete list is not sent.
    if any(not job.shared_as and job.outcome is not Outcome.APPLIED for job in jobs.values()):
        return ()
    names = {ascii((reader.plugin, job.shared_as)) for reader, job in jobs.items() if job.shared_as}
    hashes = sorted(f"{crc32(name.encode()):x}" for name in names)
    return tuple(hashes) if len(hashes) <= SHARED_MAX else ()


@dataclass(eq=False, repr=False)
class Readers:
    """Announces which services this node reads, and confirms drains that it has applied."""

    _node: RunningNode
    _watches: Watches
    _plugins: Callable[[], Sequence[PluginStats]]

    def __post_init__(self) -> None:
        self._services_by_plugin: dict[str, set[str]] = {}
        """A stopped plugin keeps its entry, because the program that it has configured, such as a
        proxy, goes on using those services."""
        self._services_by_unloaded_plugin: dict[str, set[str]] = {}
        """Drains name these plugins, but do not wait for them."""
        self._ever_read_by_clients: set[str] = set()
        self._attached: dict[_Reader, None] = {}
        self._requests: dict[tuple[str, Apply], _Request] = {}
        self._jobs: dict[int, _Job] = {}
        self._numbers = count()
        self._timer = Timer(self._node.reactor, self._update_all_requests)
        self._requests_with_news: dict[_Request, None] = {}
        self._report_timer = Timer(self._node.reactor, self._update_reported_requests)
        self._last_index = _Index(())

    # For the plugins' host, and for RPC.

    def declare(self, reads: Mapping[str, Collection[str]]) -> None:
        """Record and announce the services that each plugin reads; an empty name stands for all."""
        self._services_by_plugin = {plugin: set(services) for plugin, services in reads.items()}
        for reader in self._attached:
            if reader.plugin in self._services_by_plugin:
                self._services_by_plugin[reader.plugin].add(reader.service)
        self._announce()

    def declare_unloaded(self, plugins: Collection[str], *, is_start: bool) -> None:
        """Record the plugins that cannot be loaded. Call it before `declare` leaves them out.

        Each keeps the services that it has read. At the daemon's start, those may have been any.
        """
        known = self._services_by_plugin | self._services_by_unloaded_plugin
        self._services_by_unloaded_plugin = {
            name: {""} if is_start else known.get(name, set()) for name in plugins
        }
        self._announce()

    def attach(self, plugin: str, service: str, listener: Listener) -> Callable[[], None]:
        """Pass `listener` the drains of `service` (empty: all), until the result is called."""
        reader = _Reader(plugin, service.lower(), listener)
        self._attached[reader] = None
        self._services_by_plugin.setdefault(plugin, set()).add(reader.service)
        self._announce()
        return lambda: self._attached.pop(reader, None)

    def retire(self, plugin: str) -> None:
        """Announce only the services that `plugin` still follows after detaching a listener."""
        self._services_by_plugin[plugin] = {
            reader.service for reader in self._attached if reader.plugin == plugin
        }
        self._announce()

    def report(self, job: int, outcome: Outcome, why: str) -> None:
        """Record how far a listener has applied the drain or return with the job number `job`."""
        found = self._jobs.get(job)
        if found is not None:
            found.outcome = outcome
            found.why = one_line(why)
            self._report_timer.set_within(0)
            self._requests_with_news[found.request] = None

    def share(self, job: int, name: str) -> None:
        """Note that the same plugin's readers on other members wait for the same work as a job."""
        if job in self._jobs:
            self._jobs[job].shared_as = name

    def read_for_clients(self, service: str) -> None:
        """Make drains of `service` wait for this node from now on, as a client here follows it."""
        # Once that covers all services, more names add nothing, and would only grow the set.
        if self._trailer_for(self._ever_read_by_clients) != READS_ALL:
            self._ever_read_by_clients.add(service.lower())
            self._announce()

    # For drains.

    def ask(self, member: str, apply: Apply, tell: Callable[[Progress], None]) -> Progress:
        """Return how far this node has applied the drain or return that `member` asks about.

        `tell` is called whenever that progress changes later.
        """
        request = self._requests.get((member, apply))
        if request is None:
            if len(self._requests) >= REQUESTS_MAX:
                why = "it works for too many other drains"
                return Progress(apply.wait, apply.incarnation, Outcome.PENDING, why)
            request = self._requests[member, apply] = _Request(member, apply, tell)
        request.asked_at = self._node.reactor.seconds()
        request.progress_told = self._progress(request)
        self._timer.set_within(UPDATE_INTERVAL)
        return request.progress_told

    def stop(self) -> None:
        """Forget all drain requests, because the daemon is stopping."""
        self._requests.clear()
        self._timer.cancel()
        self._report_timer.cancel()

    # Steps.

    def _trailer_for(self, services: set[str]) -> bytes:
        """Return the bytes after this node's tags that tell others that it reads `services`."""
        # This node's rules can derive services from tags, under names that only this node knows.
        reads_all = MEMBER_LIST in services or (services and self._watches.rules)
        return READS_ALL if reads_all else encode_trailer(services)

    def _announce(self) -> None:
        services = self._ever_read_by_clients.union(
            *self._services_by_plugin.values(), *self._services_by_unloaded_plugin.values()
        )
        # The shorter `READS_ALL` is announced if the tags leave no room for the list.
        self._node.announce_readers((self._trailer_for(services), READS_ALL))

    def _update_all_requests(self) -> None:
        now = self._node.reactor.seconds()
        for key, request in tuple(self._requests.items()):
            # No message says that a drain is over: its member merely stops asking.
            if now - request.asked_at > SILENCE_MAX:
                self._end_jobs(self._requests.pop(key), request.jobs)
            else:
                self._tell_progress_if_changed(request)
        if self._requests:
            self._timer.set_within(UPDATE_INTERVAL)

    def _update_reported_requests(self) -> None:
        reported, self._requests_with_news = self._requests_with_news, {}
        for request in reported:
            # The request may have been dropped since the report.
            if self._requests.get((request.member, request.apply)) is request:
                self._tell_progress_if_changed(request)

    def _tell_progress_if_changed(self, request: _Request) -> None:
        progress = self._progress(request)
        if progress != request.progress_told:
            request.progress_told = progress
            request.tell(progress)

    def _end_jobs(self, request: _Request, readers: Collection[_Reader]) -> None:
        for reader in tuple(readers):
            number = request.jobs.pop(reader).number
            del self._jobs[number]
            if reader in self._attached:
                reader.listener(number, request.member, None)

    def _progress(self, request: _Request) -> Progress:
        """Have the affected plugins apply a drain or return; return the slowest one's progress."""
        progress = partial(Progress, request.apply.wait, request.apply.incarnation)
        trust = self._node.trust
        # A confirmation is final, so a repeated question gets the same answer.
        if request.progress_told is not None and request.progress_told.outcome is Outcome.APPLIED:
            return request.progress_told
        # Plugins work on a request only while this node trusts its member list. If another member's
        # request has arrived, an isolation is about to end, so the request can wait. This node's
        # own drain cannot count on that: its jobs run, but the result is STUCK at best.
        is_own = request.member == self._node.name
        is_isolated = is_own and trust is Trust.ISOLATED
        if not (trust or is_isolated):
            # A node that has left regains no trust, so its own forced drain must not wait for it.
            is_stuck = is_own and trust is Trust.LEFT
            return progress(Outcome.STUCK if is_stuck else Outcome.PENDING, trust.reason)
        # When an isolation begins or ends, the jobs are dropped, and begun anew below.
        if request.is_isolated is not is_isolated:
            request.is_isolated = is_isolated
            self._end_jobs(request, request.jobs)
        member = self._node.member(request.member)
        if member is None or not self._has_arrived(member, request.apply):
            return progress(Outcome.PENDING, "the change has not reached it")
        services = self._affected_services(member, request.apply)
        self._start_jobs(request, services)
        # A reader of `MEMBER_LIST` follows whole members, and may be a mere inventory. So for a
        # single instance it is optional: awaited while it works, but excused if it cannot.
        optional = {MEMBER_LIST} if request.apply.instance else set()
        excuses = []  # why a reader that is not waited for cannot confirm
        # A plugin that reads an affected service but is not running holds up the request, because
        # the proxy that it has configured may still send traffic.
        running = {reader.plugin for reader in self._attached}
        for plugin, reads in self._services_by_plugin.items():
            if plugin in running:
                continue
            if affected_reads := services.intersection(map(str.lower, reads)):
                if not (affected_reads <= optional and self._cannot_start(plugin)):
                    return progress(Outcome.PENDING, f"plugin {plugin} is not running")
                excuses.append(f"plugin {plugin} cannot start")
        awaited = dict(request.jobs)
        for reader, job in request.jobs.items():
            if reader.service in optional and job.outcome is Outcome.STUCK:
                excuses.append(f"{reader.plugin}: {awaited.pop(reader).why}")
        progress = partial(progress, shared=_shared_work(awaited))
        # PENDING goes first: a forced drain stops waiting at STUCK, but must let other jobs finish.
        for outcome in (Outcome.PENDING, Outcome.STUCK):
            for reader, job in awaited.items():
                if job.outcome is outcome:
                    return progress(outcome, f"{reader.plugin}: {job.why}")
        if is_isolated:
            return progress(Outcome.STUCK, trust.reason)
        for plugin, reads in self._services_by_unloaded_plugin.items():
            if not services.isdisjoint(map(str.lower, reads)):
                excuses.append(f"drop-in {plugin} is not loaded")
        # APPLIED with a reason ends the wait, but the drain lists this node as unconfirmed.
        return progress(Outcome.APPLIED, one_line(excuses[0]) if excuses else "")

    def _cannot_start(self, plugin: str) -> bool:
        """Whether a plugin that is not running has failed, and is not merely about to start."""
        return any(
            status.state == "failing" or (status.state == "starting" and status.last_error)
            for status in self._plugins()
            if status.name == plugin
        )

    def _has_arrived(self, member: Member, apply: Apply) -> bool:
        """Whether this node's view of `member` already shows the change that `apply` is about."""
        # The health alone would not do. n1 is drained, returned and drained again; lb has heard
        # only of the first drain, confirms, and then lists n1 once more.
        if self._node.incarnation(member.name) < apply.incarnation:
            return False
        # For a return, this node must be able to list the instances, so it needs their definitions.
        if not apply.is_withdrawn:
            return member.status is Status.ALIVE and not self._node.lacks_services(member.name)
        if not apply.instance:  # the whole member
            return health_in(member.tags) == MAINTENANCE
        index = self._index_of(member)
        instance = index.by_id.get(apply.instance)
        # An instance that is gone gets no requests either. If a whole service is drained, none of
        # its instances may be left in use.
        is_withdrawn = instance is None or instance.health == MAINTENANCE
        return is_withdrawn and apply.service not in index.services_in_use

    def _affected_services(self, member: Member, apply: Apply) -> set[str]:
        """Return the services that a drain or return affects, plus the empty name for "all"."""
        if apply.instance:
            instance = self._index_of(member).by_id.get(apply.instance)
            name = "" if instance is None else instance.name.lower()
            return {"", MEMBER_LIST, apply.service, name}
        return {"", MEMBER_LIST, *Catalog(self._watches.rules).names_of(member)}

    def _index_of(self, member: Member) -> _Index:
        """Return the index of a member's instances.

        The latest index is kept, because the drain of a service sends a request for each instance.
        """
        if member.services is not self._last_index.services:
            self._last_index = _Index(member.services)
        return self._last_index

    def _start_jobs(self, request: _Request, services: set[str]) -> None:
        # Drop the jobs of readers that have detached. A reader that attaches again gets a new job.
        self._end_jobs(request, request.jobs.keys() - self._attached.keys())
        for reader in tuple(self._attached):
            if reader.service in services and reader not in request.jobs:
                job = request.jobs[reader] = _Job(next(self._numbers), request)
                self._jobs[job.number] = job
                # This sends a plugin in its own process the member's change before it gets the job.
                self._watches.update()
                reader.listener(job.number, request.member, request.apply)
