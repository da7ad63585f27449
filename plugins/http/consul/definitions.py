"""Translates Consul's JSON definitions of services and checks, with Consul's defaults.

The result is a table with the keys of `[services.ID]` in serfd's configuration.
"""

import re
from collections.abc import Mapping
from string import punctuation
from typing import Any
from urllib.parse import quote

import msgspec

from serfd.hooks import parse_duration

from ..router import Refused

DEREGISTER_MIN = 60.0
"""Seconds: Consul raises a shorter `DeregisterCriticalServiceAfter` to this."""

_URL = re.compile(r"(\w+://(?:[^/?#]*@)?)([^/?#]*)(.*)", re.DOTALL)
"""What comes before the host, the host with its port, and the rest."""


class Fields:
    """A JSON object as Consul reads it: keys in any case, and empty values as missing.

    Its methods raise Refused.
    """

    def __init__(self, given: Mapping[str, Any]) -> None:
        self._untaken = {_plain(key): (key, value) for key, value in given.items() if value}

    def __bool__(self) -> bool:
        return bool(self._untaken)

    def take(self, key: str, kind: Any = str, default: Any = "") -> Any:
        """Remove a field and return its value."""
        if _plain(key) not in self._untaken:
            return default
        try:
            return msgspec.convert(self._untaken.pop(_plain(key))[1], kind)
        except msgspec.ValidationError as error:
            raise Refused(400, f"{key}: {error}") from None

    def duration(self, key: str, *, least: float = 0.0) -> str | None:
        """Remove a duration, a string or nanoseconds, and return it; None for 0."""
        value = self.take(key, str | int, 0)
        try:
            seconds = parse_duration(value if isinstance(value, str) else f"{value}ns")
        except ValueError as error:
            raise Refused(400, f"{key}: {error}") from None
        return f"{max(seconds, least):.6f}s" if seconds else None

    def refuse(self, keys: str, code: int, why: str) -> None:
        """Refuse the request if it has one of these fields."""
        for key in keys.split():
            if _plain(key) in self._untaken:
                raise Refused(code, f"{key}: {why}")

    def finish(self, *, ignored: str = "") -> None:
        """Refuse the request if a field was not taken."""
        for key in ("Namespace", "Partition"):
            if self.take(key) not in ("", "default"):
                raise Refused(501, f"{key}: serfd has only the default one")
        if unknown := self._untaken.keys() - map(_plain, ignored.split()):
            raise Refused(400, f"unknown field {self._untaken[min(unknown)][0][:80]!r}")


def service_table(fields: Fields) -> tuple[str, dict[str, Any]]:
    """Return the id and the table of an instance. Raises Refused."""
    _refuse_mesh(fields)
    name = fields.take("Name")
    if not name:
        raise Refused(400, "Missing service name")
    instance = fields.take("ID") or name
    checks = [fields.take("Check", dict, {}), *fields.take("Checks", list[dict[str, Any]], [])]
    table = {
        "name": name,
        "port": fields.take("Port", int, 0),
        "address": fields.take("Address"),
        "tags": fields.take("Tags", list[str], []),
        "meta": fields.take("Meta", dict[str, str], {}),
        **_weights(Fields(fields.take("Weights", dict, {"Passing": 1, "Warning": 1}))),
        "checks": [check_table(check) for check in map(Fields, checks) if check],
    }
    for place, tagged in fields.take("TaggedAddresses", dict[str, dict[str, Any]], {}).items():
        if Fields(tagged).take("Address") != table["address"]:
            raise Refused(501, f"TaggedAddresses: {place[:80]}: an instance has only one address")
    # Only its own node writes an instance, so there is nobody to override its tags.
    fields.finish(ignored="EnableTagOverride Token Locality")
    return instance, table


def check_table(fields: Fields) -> dict[str, Any]:
    """Return the table of a check. Raises Refused."""
    fields.refuse(
        "Args ScriptArgs Script DockerContainerID OSService",
        403,
        "a check that runs a command is allowed only in serfd's configuration files",
    )
    fields.refuse(
        "H2PING UDP AliasNode AliasService",
        501,
        "serfd registers only HTTP, TCP, gRPC and TTL checks",
    )
    table = {
        "id": fields.take("CheckID", default=fields.take("ID")),
        "name": fields.take("Name"),
        "notes": fields.take("Notes"),
        **({"status": status} if (status := fields.take("Status")) else {}),
        "http": _url(fields.take("HTTP")),
        "tcp": _with_host(fields.take("TCP")),
        "grpc": _with_host(fields.take("GRPC")),
        "ttl": fields.duration("TTL", least=1.0),
        "interval": fields.duration("Interval", least=1.0),
        "timeout": fields.duration("Timeout") or "10s",
        "failures": fields.take("FailuresBeforeCritical", int, 1),
        "successes": fields.take("SuccessBeforePassing", int, 1),
        "deregister_after": fields.duration("DeregisterCriticalServiceAfter", least=DEREGISTER_MIN),
    }
    if fields.take("FailuresBeforeWarning", int, table["failures"]) != table["failures"]:
        raise Refused(501, "FailuresBeforeWarning: it must equal FailuresBeforeCritical")
    headers = fields.take("Header", dict[str, list[str]], {})
    tls_settings = {
        "server_name": fields.take("TLSServerName"),
        "verify": not fields.take("TLSSkipVerify", bool),
    }
    uses_tls = fields.take("GRPCUseTLS" if table["grpc"] else "TCPUseTLS", bool)
    request = {
        "method": fields.take("Method", default="GET"),
        "headers": {name: ", ".join(values) for name, values in headers.items()},
        "body": fields.take("Body"),
        "follow_redirects": not fields.take("DisableRedirects", bool),
        "statuses": ["200-299"],
        "warning_statuses": [429],
        "complete_body": False,
    }
    fields.finish(ignored="OutputMaxSize Shell GRPCUseTLS TCPUseTLS H2PingUseTLS Token")
    if table["ttl"]:
        return table | {"grace": "0s"}
    if not table["interval"]:
        raise Refused(400, "Invalid check: it needs TTL, or Interval with HTTP, TCP or GRPC")
    if table["http"]:
        return table | request | tls_settings
    return table | tls_settings | {"tls": True} if uses_tls else table


def _refuse_mesh(fields: Fields) -> None:
    """Raise Refused if a definition asks for Consul's service mesh.

    Empty fields do not count: clients that serialize a whole structure always send them.
    """
    connect = {_plain(key): value for key, value in fields.take("Connect", dict, {}).items()}
    wishes = {
        "Kind": fields.take("Kind") not in ("", "typical"),
        "Proxy": _has_value(fields.take("Proxy", dict, {})),
        # An empty object asks for a sidecar with all defaults.
        "Connect": _has_value(connect) or connect.get("sidecarservice") is not None,
        "SocketPath": fields.take("SocketPath"),
    }
    for key, is_wanted in wishes.items():
        if is_wanted:
            raise Refused(501, f"{key}: serfd has no service mesh")


def _has_value(given: Mapping[str, Any]) -> bool:
    """Whether an object has anything but empty values, and objects of empty values."""
    return any(
        any(value.values()) if isinstance(value, dict) else value for value in given.values()
    )


def _url(text: str) -> str:
    """Return a URL as Go reads it: the host may be missing, and the path may have any text."""
    found = _URL.fullmatch(text)
    if found is None:
        return text
    return found[1] + _with_host(found[2]) + quote(found[3], safe=punctuation)


def _with_host(address: str) -> str:
    return f"localhost{address}" if address.startswith(":") else address


def _weights(fields: Fields) -> dict[str, int | None]:
    passing = fields.take("Passing", int, 0)
    warning = fields.take("Warning", int, 0)
    return {"weight": passing, "warning_weight": None if warning == passing else warning}


def _plain(key: str) -> str:
    return key.lower().replace("_", "")
