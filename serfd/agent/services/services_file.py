"""The content of `services.json`: what programs have registered, and what is in maintenance.

serfd 0.3.0 reads the same format.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from serfd.agent.services.definitions import Definitions, duration_text
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.wire.portable_text import escaped, unescaped
from serfd.wire.service_messages import pack_warning_weight, unpack_warning_weight

FILE = "services.json"


class StoredMaintenance(NamedTuple):
    """The reasons by the id of the instance; the node's is empty."""

    lasting: Mapping[str, str] = {}
    until_restart: Mapping[str, str] = {}
    is_drained: bool = False
    """Whether the node has given up its resources."""


class _StoredCheck(msgspec.Struct, omit_defaults=True):
    instance: str
    check: ServiceCheck
    """Only with the keys that 0.3.0 knows: one other key would make it drop the whole file."""
    exact: ServiceCheck | None = None
    """The check as it was registered, if that differs. 0.3.0 ignores it."""


class _Stored(msgspec.Struct, omit_defaults=True):
    instances: Mapping[str, ServiceSettings]
    checks: Mapping[str, _StoredCheck]
    maintenance: Mapping[str, str]
    plugins: Mapping[str, str] = {}
    """For each instance in maintenance that a plugin provides, the plugin. 0.3.0 ignores it."""
    until_restart: Mapping[str, str] = {}
    """Apart from `maintenance`, which 0.3.0 would never end. It ignores this and `is_drained`."""
    is_drained: bool = False


def as_json(
    registered: Definitions, maintenance: StoredMaintenance, plugins: Mapping[str, str] = {}
) -> Any:
    """Return plain values."""
    stored = _Stored(
        {escaped(k): _stored_instance(v) for k, v in registered.instances.items()},
        {
            escaped(check): _stored_check(each.instance, each.settings)
            for check, each in registered.checks.items()
        },
        {escaped(instance): reason for instance, reason in maintenance.lasting.items()},
        {escaped(instance): plugin for instance, plugin in plugins.items()},
        {escaped(instance): reason for instance, reason in maintenance.until_restart.items()},
        maintenance.is_drained,
    )
    return msgspec.to_builtins(stored, enc_hook=duration_text)


def from_json(value: Any) -> tuple[Definitions, StoredMaintenance, dict[str, str]]:
    """Return the arguments of `as_json`. Raises ValueError."""
    stored = convert(value, _Stored)
    instances = {unescaped(k): _instance_of(v) for k, v in stored.instances.items()}
    checks = [
        (unescaped(check), unescaped(each.instance), each.exact or each.check)
        for check, each in stored.checks.items()
    ]
    registered = Definitions(instances).with_checks(checks, are_stored=True)
    maintenance = StoredMaintenance(
        {unescaped(k): reason for k, reason in stored.maintenance.items()},
        {unescaped(k): reason for k, reason in stored.until_restart.items()},
        stored.is_drained,
    )
    return registered, maintenance, {unescaped(k): name for k, name in stored.plugins.items()}


def _stored_check(instance: str, check: ServiceCheck) -> _StoredCheck:
    """The nearest that 0.3.0 has to a check with gRPC or TLS is one that only connects."""
    older = replace(check, complete_body=True)
    if check.grpc or check.tls:
        server = check.tcp or check.grpc.partition("/")[0]
        older = replace(older, tcp=server, grpc="", tls=False, server_name="")
    return _StoredCheck(escaped(instance), older, None if older == check else check)


def _stored_instance(settings: ServiceSettings) -> ServiceSettings:
    meta = pack_warning_weight(settings.meta, settings.warning_weight)
    name, tags, meta = escaped((settings.name, settings.tags, meta))
    return replace(settings, name=name, tags=tags, meta=meta, warning_weight=None)


def _instance_of(stored: ServiceSettings) -> ServiceSettings:
    name, tags, meta = unescaped((stored.name, stored.tags, stored.meta))
    meta, with_warning = unpack_warning_weight(meta)
    return replace(stored, name=name, tags=tags, meta=meta, warning_weight=with_warning)
