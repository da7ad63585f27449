"""Reads instances from the labels and variables `SERVICE_*` of Gliderlabs' registrator.

It follows the rules of registrator's Consul backend, so that existing containers work unchanged.
"""

import re
from collections.abc import Mapping
from typing import Any

from .engine import Container
from .label_values import TRUTH, LabelError, printable, service_name, split_tags, unquoted
from .labels import Declared, url
from .ports import Endpoint, Ports

_NAME = re.compile("SERVICE_(?:([0-9]+)_)?(.+)", re.DOTALL)
_OWN_KEYS = ("name", "id", "tags")


def declared_for_registrator(container: Container, ports: Ports) -> list[Declared]:
    """Return an instance for each published port that has a name, an id, tags or a check."""
    by_port = _values_by_port(container)
    shared = by_port.get("", {})
    found = []
    for port in ports.known:
        number, _, protocol = port.partition("/")
        own = by_port.get(number, {})
        values = {key: value for key, value in (shared | own).items() if value}
        if "ignore" in values or not any(map(_is_declaration, values)):
            continue
        name = values.get("name") or _base_of(container.image)
        name = service_name("SERVICE_NAME", name, "in SERVICE_PORT_NAME")
        if len(ports.known) > 1 and not own.get("name"):
            name = f"{name}-{number}"
        endpoint = ports.endpoint("its port", port)
        is_udp = protocol == "udp"
        tags = split_tags(printable("SERVICE_TAGS", values.get("tags", "")))
        table: dict[str, Any] = {
            "name": name,
            "tags": [*tags, "udp"] if is_udp else tags,
            "meta": {
                key: printable(f"SERVICE_{key.upper()}", values[key])
                for key in sorted(values)
                if not _is_declaration(key)
            },
        }
        if check := _check(values, endpoint):
            table["check"] = check
        default_id = f"{container.name}:{number}:udp" if is_udp else f"{container.name}:{number}"
        found.append(Declared(values.get("id", default_id), endpoint, table))
    return found


def ignored_variables(container: Container) -> list[str]:
    """Return the names of the variables that registrator would have made meta."""
    matches = filter(None, map(_NAME.fullmatch, container.variables))
    return sorted(found[0] for found in matches if not _is_read_from_variables(found[2].lower()))


def _values_by_port(container: Container) -> dict[str, dict[str, str]]:
    """Return the values by port, empty for all ports, and key; a label replaces a variable."""
    by_port: dict[str, dict[str, str]] = {}
    for source in (container.variables, container.labels):
        for name, value in source.items():
            found = _NAME.fullmatch(name)
            if found is None:
                continue
            key = found[2].lower()
            if source is container.labels or _is_read_from_variables(key):
                text = unquoted(value) if _is_declaration(key) else value
                by_port.setdefault(found[1] or "", {})[key] = text
    return by_port


def _is_read_from_variables(key: str) -> bool:
    # Programs have variables like SERVICE_DATABASE, and all members can read meta.
    return _is_declaration(key) or key == "ignore"


def _is_declaration(key: str) -> bool:
    return key in _OWN_KEYS or key.startswith("check_")


def _base_of(image: str) -> str:
    """Return `nginx` for `docker.io/library/nginx:1.27`."""
    return image.partition("@")[0].rpartition("/")[2].partition(":")[0]


def _check(values: Mapping[str, str], endpoint: Endpoint) -> dict[str, Any]:
    """Return the check that the values `check_*` describe; empty if there is none."""
    for key in ("check_script", "check_cmd"):
        if key in values:
            raise LabelError(
                f"SERVICE_{key.upper()} is not allowed, because labels never run a command: "
                "give the container a health check instead"
            )
    check: dict[str, Any]
    verify = not _is_set(values, "check_tls_skip_verify")
    if scheme := next((kind for kind in ("http", "https") if f"check_{kind}" in values), ""):
        key = f"check_{scheme}"
        check = {
            "http": url(f"SERVICE_{key.upper()}", scheme, endpoint, values[key]),
            "method": values.get(f"{key}_method", "GET"),
            "verify": verify,
            "statuses": ["200-299"],
            "warning_statuses": [429],
            "follow_redirects": True,
            "complete_body": False,
        }
    elif "check_ttl" in values:
        check = {"ttl": values["check_ttl"], "grace": "0s"}
    elif "check_tcp" in values:
        check = {"tcp": str(endpoint)}
    elif "check_grpc" in values:
        uses_tls = _is_set(values, "check_grpc_use_tls")
        check = {"grpc": str(endpoint), "tls": uses_tls, "verify": verify}
    else:
        return {}
    for key in ("interval", "timeout"):
        if f"check_{key}" in values:
            check[key] = values[f"check_{key}"]
    if "check_initial_status" in values:  # only if given: it also counts after a restart of serfd
        check["status"] = values["check_initial_status"]
    return check | {"failures": 1}


def _is_set(values: Mapping[str, str], key: str) -> bool:
    return TRUTH.get(values.get(key, "false").lower(), True)
