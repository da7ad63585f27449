"""`Engine`: the requests of Docker's Engine API that the plugin makes. Podman has them too.

No path of that API names a version, because engines refuse versions that they find too old or too
new. Only fields that all versions have are read. One request goes to Podman's own API.
"""

import re
import signal
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import InitVar, dataclass
from datetime import datetime
from ipaddress import ip_address, ip_interface, ip_network
from itertools import chain
from math import inf
from typing import Any, Literal, NamedTuple
from urllib.parse import quote

import msgspec
from twisted.internet import defer

from serfd.hooks import BoundedMap, StreamedResponse, UnixHttp

from . import responses

RESPONSE_MAX = 16 << 20
"""The most bytes of a response from the engine, such as the list of containers."""
EVENT_MAX = 1 << 20
"""The most bytes of one event from the engine. An event repeats all labels of its container."""
SURVEYED_MAX = 1024
"""How many of the newest containers the plugin lists to find those that have ended unnoticed."""
EVERYWHERE = ("", "0.0.0.0", "::")
"""The host addresses that mean "published at every address of the host". The last two mean that for
IPv4 and for IPv6 only."""

_STOP_TIMEOUT = 10
"""Seconds that Docker and Podman wait by default between a container's stop signal and SIGKILL."""
_SIGNALS: Mapping[str, int] = {
    **{name.removeprefix("SIG"): number for name, number in signal.Signals.__members__.items()},
    **{f"RTMIN+{offset}": 34 + offset for offset in range(16)},
    **{f"RTMAX-{offset}": 64 - offset for offset in range(15)},
    **{str(number): number for number in range(1, 65)},
}
"""The number of each signal, by every name that Docker accepts for it, without `SIG`."""
_HEALTH = re.compile(r"\((?:un)?healthy\)|\(health: starting\)")
"""Matches the health check's result, which Docker appends to `Status` in its container list."""


class EngineError(Exception):
    """The container engine did not answer a request, or gave an error or an invalid answer."""

    def __init__(self, why: str, status: int = 0) -> None:
        super().__init__(why)
        # The HTTP status with which the engine refused the request; 0 for any other failure.
        self.status = status


class Listed(NamedTuple):
    """A running container as the engine's list shows it.

    When a container's entry in the list changes, the plugin reads its details again.
    """

    name: str
    ports: frozenset[object]
    health: str
    """Docker's words for the result of the container's health check. Always empty with Podman."""


class Binding(NamedTuple):
    """Where the host accepts connections for a port of a container."""

    ip: str
    """The host's IP address at which the port is published; empty for all of its addresses."""
    port: int
    bridge_subnet: str = ""
    """If `ip` is the gateway of one of the engine's bridge networks, that network's subnet, such as
    172.17.0.0/16 for 172.17.0.1. Otherwise empty."""


class EngineEvent(NamedTuple):
    """The engine's report that something has happened to a container, such as a start."""

    action: str
    container: str
    signal: int
    """The number of the signal in Docker's event `kill`; otherwise 0."""
    time: float
    """When the event happened, in seconds since 1970."""


class Run(NamedTuple):
    """The current or latest run of a container. Times are seconds since 1970, or 0 for never."""

    status: str
    """The container's state, such as `running`, `paused`, `restarting`, `stopping` or `exited`."""
    began_at: float
    ended_at: float
    """When the container last exited. While it runs, this is the end of its previous run."""
    exit_code: int
    is_out_of_memory: bool
    start_error: str
    """Why Docker has failed to start the container again; empty if it has not."""
    restarts: int
    """How often the engine has restarted the container since a person last started it."""
    is_stopped_by_user: bool = False
    """Podman's `StoppedByUser`, since 4.7: `podman stop` sets it, but so does any `podman kill`."""


class Container(NamedTuple):
    """The details of a container, as far as the plugin needs them."""

    id: str
    name: str
    pid: int
    """The id of the container's main process, as the engine sees it."""
    image: str
    labels: Mapping[str, str]
    variables: Mapping[str, str]
    """The container's environment variables that begin with `SERVICE_`. The others are not kept,
    because they are likely to hold secrets."""
    network: str
    """The container's network mode: `host`, `container:ID`, or another, with ports of its own."""
    exposed: Sequence[str]
    """The ports that the container declares, published or not, such as `80/tcp`."""
    published: Mapping[str, Sequence[Binding]]
    """The bindings that the engine really forwards, by the container's port, such as `80/tcp`.

    A container that does not run has those that it would get, with the port 0 if the engine is to
    choose one.
    """
    networks: frozenset[str]
    """The names of the networks that the container is connected to."""
    addresses: frozenset[str]
    """The container's own IP addresses in the networks that it is connected to."""
    health: str
    """`starting`, `healthy` or `unhealthy`; empty without a health check."""
    stop_signal: int
    stop_timeout: float
    """Seconds between `stop_signal` and SIGKILL when the container is stopped, unless the stop
    command gives another time."""
    run: Run

    @property
    def is_running(self) -> bool:
        """Whether the container runs and is not paused."""
        return self.run.status == "running"

    @property
    def has_labels(self) -> bool:
        """Whether the container has a label or variable that may declare a service instance."""
        return bool(self.variables) or any(
            label.startswith(("serfd.", "SERVICE_")) for label in self.labels
        )

    @property
    def is_swarm_task(self) -> bool:
        """Whether Docker Swarm has started the container."""
        return "com.docker.swarm.task.id" in self.labels


@dataclass(eq=False, repr=False)
class Engine:
    """A client of one engine's socket. Its methods raise EngineError if a request fails."""

    reactor: Any
    socket: InitVar[str]
    timeout: float

    def __post_init__(self, socket: str) -> None:
        self._http = UnixHttp(self.reactor, socket)
        self.is_podman = False
        self._first_marks: BoundedMap[str, tuple[float, bool]] = BoundedMap(SURVEYED_MAX)
        """By container, the start of its run, and `StoppedByUser` when first seen running."""
        self._forwarding: dict[str, bool] = {}
        """By the name of one of Podman's networks, whether ports can be published from it."""
        self._gateways: dict[str, str] = {}
        """For each host address that was looked up, the subnet of the bridge network whose gateway
        it is; empty if it is no gateway."""

    async def identify(self) -> None:
        """Find out whether the engine is Docker or Podman, and set `is_podman`.

        Call this before any other request, and again whenever the engine may have restarted.
        """
        self.keep_networks(())
        self.is_podman = await self._get_if_offered("/libpod/_ping") is not None

    def keep_networks(self, containers: Collection[Container]) -> None:
        """Forget what is cached about networks and addresses, except those of these containers.

        A network cannot be changed while a running container uses it.
        """
        bindings = (
            binding for container in containers for binding in chain(*container.published.values())
        )
        bound = {binding.ip for binding in bindings}
        self._gateways = {ip: subnet for ip, subnet in self._gateways.items() if ip in bound}
        used = {name for container in containers for name in container.networks}
        self._forwarding = {
            name: is_forwarding for name, is_forwarding in self._forwarding.items() if name in used
        }

    async def ping(self) -> None:
        """Raise EngineError unless the engine answers."""
        await self._get("/_ping")

    async def running(self) -> dict[str, Listed]:
        """Return the running containers by their ids, without paused and restarting ones."""
        summaries = _decoded(await self._get("/containers/json"), list[responses.Summary])
        return {
            summary.id: Listed(
                summary.names[0].lstrip("/") if summary.names else summary.id[:12],
                frozenset(summary.ports or ()),
                "".join(_HEALTH.findall(summary.status)),
            )
            for summary in summaries
            if summary.state == "running"
        }

    async def not_running(self) -> list[str]:
        """Return the ids of the containers that do not run; none if the engine refuses the list."""
        path = f"/containers/json?all=true&limit={SURVEYED_MAX}"
        summaries = await self._optional(path, list[responses.Summary]) or ()
        return [summary.id for summary in summaries if summary.state != "running"]

    async def inspect(self, container: str) -> Container | None:
        """Return the details of a container in any state; None if it has been removed."""
        try:
            body = await self._get(f"/containers/{quote(container, safe='')}/json")
        except EngineError as error:
            if error.status == 404:
                return None
            raise
        details = _decoded(body, responses.Details)
        found = _container(container, details, is_podman=self.is_podman)
        if self.is_podman and found.has_labels and await self._is_stopped_by_user(found):
            found = found._replace(run=found.run._replace(is_stopped_by_user=True))
        if not found.is_running:
            return found
        if self.is_podman and found.published and not await self._is_forwarded_to(details):
            return found._replace(published={})
        published = {}
        for port, bindings in found.published.items():
            published[port] = [
                binding._replace(bridge_subnet=await self._subnet_with_gateway(binding.ip))
                for binding in bindings
            ]
        return found._replace(published=published)

    async def events(
        self, subject: Literal["container", "network"], happened: Callable[[EngineEvent], None]
    ) -> None:
        """Call `happened` for each container or network event, until the engine hangs up."""
        path = "/events?filters=" + quote(f'{{"type":["{subject}"]}}')
        try:
            with closing(await self._http.get(path)) as response:
                await _check_status(response, "/events")
                rest = b""
                while data := await _read_until_lost(response):
                    *lines, rest = (rest + data).split(b"\n")
                    if len(rest) > EVENT_MAX:
                        raise EngineError(f"an event is longer than {EVENT_MAX:,} bytes")
                    for line in filter(bytes.strip, lines):
                        happened(_event(subject, line))
        except OSError as error:
            raise EngineError(error.strerror or str(error)) from None

    async def past_events(self, since: float, until: float) -> list[EngineEvent]:
        """Return the past events that tell of starts and ends. Times are seconds since 1970.

        Docker keeps only its last 256 events, in memory, and returns them whatever `since` is.
        """
        actions = '"kill","stop","cleanup"' if self.is_podman else '"start","kill","stop","die"'
        filters = quote(f'{{"type":["container"],"event":[{actions}]}}')
        # Podman 4.3 returns nothing if `until` has passed.
        span = f"{int(since)}&stream=false" if self.is_podman else f"1&until={until:.9f}"
        body = await self._get(f"/events?since={span}&filters={filters}")
        return [_event("container", line) for line in filter(bytes.strip, body.split(b"\n"))]

    async def _is_stopped_by_user(self, container: Container) -> bool:
        """Whether an ended container has Podman's mark `StoppedByUser`, and lacked it before.

        Any `podman kill` sets that mark, even with SIGHUP, and it stays for the whole run. So the
        mark is also read, and remembered, when a container is first seen running.
        """
        began_at, was_marked = self._first_marks.get(container.id, (None, False))
        is_known = began_at == container.run.began_at
        if is_known and (container.is_running or was_marked):
            return False
        path = f"/v4.0.0/libpod/containers/{quote(container.id, safe='')}/json"  # needs a version
        details = await self._optional(path, responses.PodmanDetails) or responses.PodmanDetails()
        is_marked = details.state.stopped_by_user
        if container.is_running:
            # Docker's API also reports a container as running while Podman's says `stopping`. The
            # mark of such a one comes from the stop, so it must not count as an earlier mark.
            is_marked &= details.state.status == "running"
            self._first_marks.renew(container.id, (container.run.began_at, is_marked))
        return is_marked and not container.is_running

    async def _is_forwarded_to(self, details: responses.Details) -> bool:
        """Whether any of a Podman container's networks can forward ports from the host to it.

        Podman shows ports as published even if none of them can.
        """
        settings = details.network_settings
        if details.host_config.network_mode != "bridge" or settings.networks is None:
            return True
        for name in settings.networks:
            if name not in self._forwarding:
                self._forwarding[name] = await self._can_publish_from(name)
            if self._forwarding[name]:
                return True
        return not settings.networks and bool(settings.ip)  # Podman 3 names no default network

    async def _can_publish_from(self, name: str) -> bool:
        path = f"/networks/{quote(name, safe='')}"
        network = await self._optional(path, responses.NetworkDetails) or responses.NetworkDetails()
        if network.driver in ("macvlan", "ipvlan"):
            return False
        if network.internal:  # without root, a process forwards the ports, not the firewall
            info = await self._optional("/info", responses.Info) or responses.Info()
            return "name=rootless" in (info.security_options or ())
        return True

    async def _subnet_with_gateway(self, ip: str) -> str:
        """Return the subnet of the bridge network whose gateway is `ip`; empty if none is."""
        if ip not in EVERYWHERE and ip not in self._gateways:
            networks = await self._optional("/networks", list[responses.NetworkDetails]) or ()
            subnets = (
                address_range.subnet
                for network in networks
                for address_range in network.ipam.config or ()
                if network.driver == "bridge" and _is_gateway(ip, address_range)
            )
            self._gateways[ip] = next(subnets, "")
        return self._gateways.get(ip, "")

    async def _optional[T](self, path: str, kind: type[T]) -> T | None:
        """Return the response for `path`, decoded as `kind`; None if it is refused or invalid."""
        body = await self._get_if_offered(path)
        with suppress(EngineError):
            return _decoded(body or b"", kind)
        return None

    async def _get_if_offered(self, path: str) -> bytes | None:
        """Return the response body for `path`; None if the engine or a proxy refuses it."""
        try:
            return await self._get(path)
        except EngineError as error:
            if not error.status:
                raise
            return None

    async def _get(self, path: str) -> bytes:
        async def request() -> bytes:
            with closing(await self._http.get(path)) as response:
                await _check_status(response, path)
                return await response.read_all(RESPONSE_MAX)

        try:
            running = defer.Deferred.fromCoroutine(request())
            return await running.addTimeout(self.timeout, self.reactor)
        except defer.TimeoutError:
            raise EngineError(f"no response within {self.timeout:g} s") from None
        except OSError as error:
            raise EngineError(error.strerror or str(error)) from None


async def _check_status(response: StreamedResponse, path: str) -> None:
    if response.status != 200:
        why = f"status {response.status} for {path}"
        with suppress(OSError, EngineError):
            why += (
                ": "
                + _decoded(await response.read_all(EVENT_MAX), responses.ErrorBody).message[:200]
            )
        raise EngineError(why, response.status)


async def _read_until_lost(response: StreamedResponse) -> bytes:
    """Return the next bytes of the event stream, or none if the connection has broken.

    A broken connection is no error here: an engine that restarts does not end its stream properly.
    """
    try:
        return await response.read()
    except OSError:
        return b""


def _decoded[T](body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise EngineError(f"the response is not that of Docker's API: {error}") from None


def _is_gateway(ip: str, addresses: responses.AddressRange) -> bool:
    """Whether `ip` is the gateway of this range of addresses in a container network.

    Docker names no gateway if it has chosen one itself: it takes the first address of the range.
    """
    try:
        if addresses.gateway:
            return ip_address(ip) == ip_interface(addresses.gateway).ip
        assigned = ip_network(addresses.ip_range or addresses.subnet, strict=False)
        return ip_address(ip) in (assigned[0], assigned[1])
    except ValueError, IndexError:
        return False


def _event(subject: str, line: bytes) -> EngineEvent:
    event = _decoded(line, responses.EventLine)
    actor = event.actor.id
    attributes = event.actor.attributes or {}
    time = event.time_nano / 1e9
    if subject == "network":  # its actor is the network in Docker, and the container in Podman
        return EngineEvent(event.action, attributes.get("container", actor), 0, time)
    return EngineEvent(event.action, actor, _SIGNALS.get(attributes.get("signal", ""), 0), time)


def _container(identity: str, details: responses.Details, *, is_podman: bool) -> Container:
    config = details.config
    health = details.state.health or details.state.healthcheck
    variables = (
        variable.partition("=") for variable in config.env or () if variable.startswith("SERVICE_")
    )
    published = {
        port: [
            Binding(binding.host_ip, int(binding.host_port))
            for binding in bindings or ()
            if binding.host_port.isdecimal()
        ]
        for port, bindings in (details.network_settings.ports or {}).items()
    }
    if details.state.status != "running" and not any(published.values()):
        published = _wanted_bindings(details)
    networks = details.network_settings.networks or {}
    stop_signal = str(config.stop_signal).upper().removeprefix("SIG")
    stop_timeout = _STOP_TIMEOUT if config.stop_timeout is None else config.stop_timeout
    return Container(
        id=identity,
        name=details.name.lstrip("/"),
        pid=details.state.pid,
        image=config.image,
        labels=config.labels or {},
        variables={name: value for name, _, value in variables},
        network=details.host_config.network_mode,
        exposed=list(config.exposed_ports or ()),
        published={port: bindings for port, bindings in published.items() if bindings},
        networks=frozenset(networks),
        addresses=frozenset(
            ip for network in networks.values() for ip in (network.ip, network.ipv6) if ip
        ),
        health="" if health is None or health.status == "none" else health.status,
        stop_signal=_SIGNALS.get(stop_signal, signal.SIGTERM),
        stop_timeout=inf if stop_timeout < 0 else stop_timeout,
        run=_run(details, is_podman=is_podman),
    )


def _wanted_bindings(details: responses.Details) -> dict[str, list[Binding]]:
    """Return the bindings that a container asks for; the port is 0 if the engine chooses."""
    host = details.host_config
    exposed = details.config.exposed_ports or () if host.publish_all_ports else ()
    return {port: [Binding("", 0)] for port in exposed} | {
        port: [
            Binding(binding.host_ip, int(binding.host_port) if binding.host_port.isdecimal() else 0)
            for binding in bindings or ()
        ]
        for port, bindings in (host.port_bindings or {}).items()
    }


def _run(details: responses.Details, *, is_podman: bool) -> Run:
    state = details.state
    is_docker_idle = not is_podman and state.status == "exited"
    return Run(
        status=state.status,
        began_at=_time(state.started_at),
        ended_at=_time(state.finished_at),
        exit_code=state.exit_code,
        is_out_of_memory=state.oom_killed,
        start_error=state.error[:200] if is_docker_idle else "",
        restarts=details.restart_count,
    )


def _time(text: str) -> float:
    try:
        return max(0.0, datetime.fromisoformat(text).timestamp())
    except ValueError, OverflowError:
        return 0.0
