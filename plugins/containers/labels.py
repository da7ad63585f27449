"""Turns a container's labels `serfd.*` into instances: tables with the keys of [services.ID]."""

import re
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, get_origin

import msgspec

from serfd.hooks import ServiceSettings, later_fields

from .engine import Container
from .label_values import (
    TRUTH,
    LabelError,
    boolean,
    number,
    printable,
    service_name,
    split_tags,
    unquoted,
)
from .ports import NO_PORT, Endpoint, Ports
from .traefik import default_port

_LABEL = re.compile(r"serfd\.(?:([0-9]+)\.)?(.*)", re.DOTALL)
_LATER = {field.name: field.type for field in msgspec.structs.fields(later_fields(ServiceSettings))}
"""By name, the type of each of the `later_fields` of an instance. Its label has that name."""
_KEYS = ("service", "port", "id", "address", "tags", "weight", "warning_weight", *_LATER)
_KINDS = ("http", "https", "tcp", "grpc", "ttl")
_FREE_TEXT = ("meta.", "check.headers.", "check.body", "check.expect")
"""How the labels begin whose values are taken as they are, even with quotes or empty."""


class Declared(NamedTuple):
    """An instance that a container declares."""

    id: str
    endpoint: Endpoint
    table: dict[str, Any]


def declared_by_labels(container: Container, ports: Ports) -> list[Declared] | None:
    """Return an instance for `serfd.service`, and one for each `serfd.PORT.service`.

    Returns None if the container has no label of serfd's. A container cannot remove a label of its
    image, so an empty `service` declares nothing.
    """
    groups: dict[str, dict[str, str]] = {}
    for label, value in container.labels.items():
        if found := _LABEL.fullmatch(label):
            port = found[1] or ""
            key = found[2]
            text = value if key.startswith(_FREE_TEXT) else unquoted(value)
            groups.setdefault(port, {})[key] = text
    if not groups:
        return None
    return [
        _instance(container, port, groups[port], ports)
        for port in sorted(groups)
        if groups[port].get("service") != ""
    ]


def _instance(container: Container, port: str, values: Mapping[str, str], ports: Ports) -> Declared:
    """Build one instance from the labels `serfd.KEY` or `serfd.PORT.KEY`, given by KEY."""
    name = container.name
    prefix = f"serfd.{port}." if port else "serfd."
    for key, value in values.items():
        if key not in _KEYS and not key.startswith(("meta.", "check.")):
            raise LabelError(
                f"the label {prefix + key[:80]!r} is unknown, expected {prefix} and one of "
                f"{', '.join(_KEYS)}, meta.KEY, check.KEY"
            )
        printable(prefix + key, value)
    if "service" not in values:
        raise LabelError(f"it has the label {prefix}{min(values)}, but no name in {prefix}service")
    address = values.get("address", "")
    # The container's own port: from the label `port`, else the PORT in the labels' names, else
    # Traefik's labels, else its only port. `NO_PORT` declares an instance that has none.
    inner = values.get("port") or port or default_port(container.labels, ports)
    inner = inner or ports.only(f"{prefix}port")
    if inner.lower() == NO_PORT:
        endpoint = ports.nowhere()
    else:
        endpoint = ports.endpoint(f"{prefix}port", inner, address=address)
    table: dict[str, Any] = {
        "name": service_name(f"{prefix}service", values["service"], "in serfd.PORT.service"),
        "tags": split_tags(values.get("tags", "")),
        "meta": _below("meta.", values),
        "weight": number(f"{prefix}weight", values.get("weight") or "1"),
    }
    if values.get("warning_weight"):
        table["warning_weight"] = number(f"{prefix}warning_weight", values["warning_weight"])
    table |= {key: _later(prefix, key, values[key]) for key in _LATER if values.get(key)}
    if address:
        table["address"] = address
    if check := _check(f"{prefix}check.", _below("check.", values), endpoint):
        if endpoint == ports.nowhere() and check.keys() & {"http", "tcp", "grpc"}:
            raise LabelError(
                f"its check needs a port, but {prefix}port is {NO_PORT}: "
                f"use {prefix}check.ttl or the engine's health check"
            )
        table["check"] = check
    return Declared(values.get("id") or (f"{name}:{port}" if port else name), endpoint, table)


def _later(prefix: str, key: str, text: str) -> object:
    """Return a label's text as the type of its field; a list is separated by commas."""
    kind = _LATER[key]
    try:
        value = split_tags(text) if get_origin(kind) is tuple else text
        return msgspec.to_builtins(msgspec.convert(value, kind, strict=False))
    except msgspec.ValidationError as error:
        raise LabelError(f"{prefix}{key} is {text[:40]!r}: {error}") from None


def _check(prefix: str, values: Mapping[str, str], endpoint: Endpoint) -> dict[str, Any]:
    """Return the check that the labels `check.*` describe; empty if there is none.

    Only the keys that are named here are allowed: no label may run a command or read a file.
    """
    check: dict[str, Any] = {}
    for key, value in values.items():
        # An empty label counts as absent. Only `grpc` and headers are looked at even then.
        if not value and key != "grpc" and not key.startswith("headers."):
            continue
        if key in ("http", "https"):
            if "http" in check:
                raise LabelError(f"it has both {prefix}http and {prefix}https")
            check["http"] = url(prefix + key, key, endpoint, value)
        elif key == "tcp":
            if boolean(prefix + key, value):
                check["tcp"] = str(endpoint)
        elif key == "grpc":
            # The value is either a word such as `true`, or the name of the gRPC service to check.
            if value.lower() not in TRUTH:
                check["grpc"] = f"{endpoint}/{value}"
            elif boolean(prefix + key, value):
                check["grpc"] = str(endpoint)
        elif key.startswith("headers."):
            check["headers"] = _below("headers.", values)
        elif key in _CHECK_KEYS:
            check[key] = _CHECK_KEYS[key](prefix + key, value)
        else:
            raise LabelError(
                f"the label {prefix + key[:80]!r} is not allowed, expected {prefix} and one of "
                f"http, https, tcp, grpc, headers.NAME, {', '.join(_CHECK_KEYS)}"
            )
    # If labels name a kind of check but none yields one, as with `check.tcp=false` or an empty
    # `check.http`, there is no check, and other labels such as `check.interval` are ignored.
    is_declined = values.keys() & _KINDS and not check.keys() & _KINDS
    return {} if is_declined else check


def url(label: str, scheme: str, endpoint: Endpoint, path: str) -> str:
    """Return the URL of a path at the container's port."""
    if not path.startswith("/"):
        raise LabelError(f"{label} is not a path, expected one like '/health'")
    return f"{scheme}://{endpoint}{path}"


def _text(_: str, value: str) -> str:
    return value


def _list(_: str, value: str) -> list[str]:
    return split_tags(value)


def _below(prefix: str, values: Mapping[str, str]) -> dict[str, str]:
    """Return the values whose keys begin with `prefix`, by the rest of the key."""
    return {key[len(prefix) :]: values[key] for key in sorted(values) if key.startswith(prefix)}


# The further labels `check.KEY`, each with a function that converts it, given its name and text.
_CHECK_KEYS: Mapping[str, Callable[[str, str], object]] = {
    "ttl": _text,
    "grace": _text,
    "interval": _text,
    "timeout": _text,
    "failures": number,
    "successes": number,
    "status": _text,
    "method": _text,
    "body": _text,
    "statuses": _list,
    "warning_statuses": _list,
    "follow_redirects": boolean,
    "expect": _text,
    "show_body": boolean,
    "complete_body": boolean,
    "tls": boolean,
    "server_name": _text,
    "verify": boolean,
}
