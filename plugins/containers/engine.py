"""`Engine`: the four requests of Docker's Engine API that the plugin makes. Podman has them too.

No path names a version of the API, because engines refuse versions that they find too old or too
new. Only fields that all versions have are read.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec
from twisted.internet import defer

from serfd.hooks import StreamedResponse, Struct, UnixHttp

T = TypeVar("T")

RESPONSE_MAX = 16 << 20
"""Bytes of the list of containers, and of the details of one."""
EVENT_MAX = 1 << 20
"""Bytes of an event, which repeats all labels of its container."""

_EVENTS = "/events?filters=" + quote('{"type":["container"]}')
_HEALTH = re.compile(r"\((?:un)?healthy\)|\(health: starting\)")
"""How Docker ends the `Status` of a container in its list."""


class EngineError(Exception):
    """The engine does not answer, or not as it should."""

    def __init__(self, why: str, status: int = 0) -> None:
        super().__init__(why)
        self.status = status


class Listed(NamedTuple):
    """A running container in the engine's list. While this is unchanged, so are its details."""

    name: str
    ports: frozenset[object]
    health: str
    """Podman does not tell."""


class Binding(NamedTuple):
    """Where the host accepts connections for a port of a container."""

    ip: str
    """Empty: at all addresses."""
    port: int


class Container(NamedTuple):
    """What matters of the details of a running container."""

    id: str
    name: str
    pid: int
    """Of its main process, as the engine sees it."""
    image: str
    labels: Mapping[str, str]
    variables: Mapping[str, str]
    """Only those that begin with `SERVICE_`: the others are likely to hold secrets."""
    network: str
    """`host`, `container:ID`, or another that has ports of its own."""
    exposed: Sequence[str]
    """Like `80/tcp`."""
    published: Mapping[str, Sequence[Binding]]
    """By the container's port, like `80/tcp`."""
    health: str
    """`starting`, `healthy` or `unhealthy`; empty without a health check."""


class Engine:
    """Its methods raise EngineError."""

    def __init__(self, reactor: Any, socket: str, timeout: float) -> None:
        self._reactor = reactor
        self._http = UnixHttp(reactor, socket)
        self._timeout = timeout

    async def ping(self) -> None:
        """Find out whether the engine answers."""
        await self._get("/_ping")

    async def running(self) -> dict[str, Listed]:
        """Return the running containers by their ids; paused and restarting ones are not."""
        summaries = _decoded(await self._get("/containers/json"), list[_Summary])
        return {
            each.id: Listed(
                each.names[0].lstrip("/") if each.names else each.id[:12],
                frozenset(each.ports or ()),
                "".join(_HEALTH.findall(each.status)),
            )
            for each in summaries
            if each.state == "running"
        }

    async def inspect(self, container: str) -> Container | None:
        """Return the details of a container; None if it does not run any more."""
        try:
            body = await self._get(f"/containers/{quote(container, safe='')}/json")
        except EngineError as error:
            if error.status == 404:
                return None
            raise
        details = _decoded(body, _Details)
        return _container(container, details) if details.state.status == "running" else None

    async def events(self, happened: Callable[[str, str], None]) -> None:
        """Call `happened(action, id)` for each event of a container, until the engine hangs up."""
        try:
            with closing(await self._http.get(_EVENTS)) as response:
                await _check_status(response, "/events")
                rest = b""
                while data := await _read_until_lost(response):
                    *lines, rest = (rest + data).split(b"\n")
                    if len(rest) > EVENT_MAX:
                        raise EngineError(f"an event is longer than {EVENT_MAX:,} bytes")
                    for line in filter(bytes.strip, lines):
                        event = _decoded(line, _Event)
                        happened(event.action, event.actor.id)
        except OSError as error:
            raise EngineError(error.strerror or str(error)) from None

    async def _get(self, path: str) -> bytes:
        async def request() -> bytes:
            with closing(await self._http.get(path)) as response:
                await _check_status(response, path)
                return await response.read_all(RESPONSE_MAX)

        try:
            running = defer.Deferred.fromCoroutine(request())
            return await running.addTimeout(self._timeout, self._reactor)
        except defer.TimeoutError:
            raise EngineError(f"no response within {self._timeout:g} s") from None
        except OSError as error:
            raise EngineError(error.strerror or str(error)) from None


async def _check_status(response: StreamedResponse, path: str) -> None:
    if response.status != 200:
        why = f"status {response.status} for {path}"
        with suppress(OSError, EngineError):
            why += ": " + _decoded(await response.read_all(EVENT_MAX), _Refusal).message[:200]
        raise EngineError(why, response.status)


async def _read_until_lost(response: StreamedResponse) -> bytes:
    """An engine that restarts does not end its stream of events properly."""
    try:
        return await response.read()
    except OSError:
        return b""


def _decoded(body: bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise EngineError(f"the response is not that of Docker's API: {error}") from None


def _container(identity: str, details: "_Details") -> Container:
    config, health = details.config, details.state.health or details.state.healthcheck
    variables = (each.partition("=") for each in config.env or () if each.startswith("SERVICE_"))
    published = {
        port: [
            Binding(each.host_ip, int(each.host_port))
            for each in bindings or ()
            if each.host_port.isdecimal()
        ]
        for port, bindings in (details.network_settings.ports or {}).items()
    }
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
        health="" if health is None or health.status == "none" else health.status,
    )


# The engine's JSON. Go writes an empty list or map as null.


class _Json(Struct, frozen=True, rename="pascal"):
    pass


class _Port(_Json, frozen=True):
    ip: str = msgspec.field(default="", name="IP")
    private_port: int = 0
    public_port: int = 0


class _Summary(_Json, frozen=True):
    id: str
    state: str
    names: list[str] | None = None
    status: str = ""
    ports: list[_Port] | None = None


class _Health(_Json, frozen=True):
    status: str = ""


class _State(_Json, frozen=True):
    status: str
    pid: int = 0
    health: _Health | None = None
    healthcheck: _Health | None = None
    """The name of `health` in Podman 3."""


class _Config(_Json, frozen=True):
    image: str = ""
    labels: dict[str, str] | None = None
    env: list[str] | None = None
    exposed_ports: dict[str, Any] | None = None


class _HostConfig(_Json, frozen=True):
    network_mode: str = ""


class _Binding(_Json, frozen=True):
    host_ip: str = ""
    host_port: str = ""


class _NetworkSettings(_Json, frozen=True):
    ports: dict[str, list[_Binding] | None] | None = None


class _Details(_Json, frozen=True):
    name: str
    state: _State
    config: _Config
    host_config: _HostConfig = _HostConfig()
    network_settings: _NetworkSettings = _NetworkSettings()


class _Actor(_Json, frozen=True):
    id: str = msgspec.field(default="", name="ID")


class _Event(_Json, frozen=True):
    action: str = ""
    actor: _Actor = _Actor()


class _Refusal(Struct, frozen=True):
    message: str
