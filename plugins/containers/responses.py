"""The engine's JSON, as far as the plugin reads it. Go writes an empty list or map as null."""

from typing import Any

import msgspec

from serfd.hooks import Struct


class _Json(Struct, frozen=True, rename="pascal"):
    pass


class _Port(_Json, frozen=True):
    ip: str = msgspec.field(default="", name="IP")
    private_port: int = 0
    public_port: int = 0


class Summary(_Json, frozen=True):
    """An entry of the list of containers."""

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
    exit_code: int = 0
    oom_killed: bool = msgspec.field(default=False, name="OOMKilled")
    error: str = ""
    started_at: str = ""
    finished_at: str = ""
    health: _Health | None = None
    healthcheck: _Health | None = None
    """The name of `health` in Podman 3."""


class _Config(_Json, frozen=True):
    image: str = ""
    labels: dict[str, str] | None = None
    env: list[str] | None = None
    exposed_ports: dict[str, Any] | None = None
    stop_signal: str | int = ""
    stop_timeout: int | None = None


class _Binding(_Json, frozen=True):
    host_ip: str = ""
    host_port: str = ""


class _HostConfig(_Json, frozen=True):
    network_mode: str = ""
    port_bindings: dict[str, list[_Binding] | None] | None = None
    publish_all_ports: bool = False


class _Attachment(_Json, frozen=True):
    ip: str = msgspec.field(default="", name="IPAddress")
    ipv6: str = msgspec.field(default="", name="GlobalIPv6Address")


class _NetworkSettings(_Json, frozen=True):
    ports: dict[str, list[_Binding] | None] | None = None
    ip: str = msgspec.field(default="", name="IPAddress")
    networks: dict[str, _Attachment] | None = None


class AddressRange(_Json, frozen=True):
    """One subnet of a network."""

    subnet: str = ""
    ip_range: str = msgspec.field(default="", name="IPRange")
    gateway: str = ""


class _Ipam(_Json, frozen=True):
    config: list[AddressRange] | None = None


class NetworkDetails(_Json, frozen=True):
    """One of the engine's networks."""

    ipam: _Ipam = msgspec.field(default=_Ipam(), name="IPAM")
    driver: str = ""
    internal: bool = False


class Info(_Json, frozen=True):
    """The engine's description of itself."""

    security_options: list[str] | None = None


class Details(_Json, frozen=True):
    """The details of a container."""

    name: str
    state: _State
    config: _Config
    restart_count: int = 0
    host_config: _HostConfig = _HostConfig()
    network_settings: _NetworkSettings = _NetworkSettings()


class _PodmanState(_Json, frozen=True):
    status: str = ""
    stopped_by_user: bool = False


class PodmanDetails(_Json, frozen=True):
    """The details of a container in Podman's own API."""

    state: _PodmanState = _PodmanState()


class _Actor(_Json, frozen=True):
    id: str = msgspec.field(default="", name="ID")
    attributes: dict[str, str] | None = None


class EventLine(_Json, frozen=True):
    """A line of a stream of events."""

    action: str = ""
    actor: _Actor = _Actor()
    time_nano: int = msgspec.field(default=0, name="timeNano")


class ErrorBody(Struct, frozen=True):
    """The body of an error."""

    message: str
