"""The content of `services.json`: what programs have registered, and what is in maintenance.

Every release since 0.3.0 reads the file, and ignores the keys that it does not know. So withdrawals
are stored twice: whole, and as one reason for each instance that they cover (spec/draining 7).
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from serfd.agent.services.definitions import DefinedCheck, Definitions, changed_keys, duration_text
from serfd.agent.services.withdrawals import Withdrawal, WithdrawalSet
from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.wire.portable_text import escaped, unescaped
from serfd.wire.service_messages import pack_warning_weight, unpack_warning_weight

T = TypeVar("T")

FILE = "services.json"

_WITHDRAWALS_VERSION = 1
_DEPLOY_REASON = re.compile(r"deploy ([0-9a-f]{16}) (.*?)(?: \(job (.*)\))?")
"""All that a file without `withdrawals` has to tell a deploy's maintenance from an operator's."""
_DEPLOY_STEPS = {"is under way": "running", "was interrupted": "interrupted"}


class StoredMaintenance(NamedTuple):
    """What is withdrawn on this node."""

    withdrawals: tuple[Withdrawal, ...] = ()
    services: Mapping[str, str] = {}
    """The service of each instance that they cover: a plugin provides its instances only later."""
    is_drained: bool = False
    """Whether the node has given up its resources."""


class _StoredCheck(msgspec.Struct, omit_defaults=True):
    instance: str
    check: ServiceCheck
    """Only with the keys that 0.3.0 knows: one other key would make it drop the whole file."""
    exact: ServiceCheck | None = None
    """The check as it was registered, if that differs. 0.3.0 ignores it."""


class _StoredWithdrawals(msgspec.Struct):
    version: int
    entries: tuple[Withdrawal, ...]
    services: Mapping[str, str]


class _Stored(msgspec.Struct, omit_defaults=True):
    instances: Mapping[str, ServiceSettings]
    checks: Mapping[str, _StoredCheck]
    maintenance: Mapping[str, str]
    plugins: Mapping[str, str] = {}
    """For each instance in maintenance that a plugin provides, the plugin. 0.3.0 ignores it."""
    until_restart: Mapping[str, str] = {}
    """Apart from `maintenance`, which 0.3.0 would never end. It ignores this and `is_drained`."""
    is_drained: bool = False
    withdrawals: Any = None
    """`_StoredWithdrawals`, unless it has another version. 0.4.0 drops it at its first write."""


class _Table(Generic[T]):
    def __init__(self, stored_form: Callable[[T], object]) -> None:
        self._stored_form = stored_form
        self._values: Mapping[str, T] = {}
        self._encoded: dict[str, msgspec.Raw] = {}
        """By the escaped key."""

    def of(self, values: Mapping[str, T]) -> dict[str, msgspec.Raw]:
        encoded = self._encoded.copy()
        for key in changed_keys(self._values, values):
            if key in values:
                plain = msgspec.to_builtins(self._stored_form(values[key]), enc_hook=duration_text)
                encoded[escaped(key)] = msgspec.Raw(msgspec.json.encode(plain))
            else:
                del encoded[escaped(key)]
        self._values, self._encoded = values, encoded
        return encoded


class Converted:
    """The instances and checks as `as_json` last encoded them."""

    def __init__(self) -> None:
        self.instances = _Table(_stored_instance)
        self.checks = _Table(_stored_check)


def as_json(
    registered: Definitions,
    maintenance: StoredMaintenance,
    plugins: Mapping[str, str] = {},
    converted: Converted | None = None,
) -> Any:
    """Return a value for `msgspec.json`. With `converted`, only what has changed is encoded."""
    converted = converted or Converted()
    withdrawals, services, is_drained = maintenance
    whole = _StoredWithdrawals(_WITHDRAWALS_VERSION, withdrawals, services)
    covered = WithdrawalSet(withdrawals, services).by_instance()
    stored = _Stored(
        {},
        {},
        {escaped(k): each.reason for k, each in covered.items() if each.is_lasting},
        {escaped(instance): plugin for instance, plugin in plugins.items()},
        {escaped(k): each.reason for k, each in covered.items() if not each.is_lasting},
        is_drained,
        escaped(msgspec.to_builtins(whole)) if withdrawals else None,
    )
    return msgspec.to_builtins(stored) | {
        "instances": converted.instances.of(registered.instances),
        "checks": converted.checks.of(registered.checks),
    }


def from_json(value: Any) -> tuple[Definitions, StoredMaintenance, dict[str, str]]:
    """Return the arguments of `as_json`. Raises ValueError."""
    stored = convert(value, _Stored)
    instances = {unescaped(k): _instance_of(v) for k, v in stored.instances.items()}
    checks = [
        (unescaped(check), unescaped(each.instance), each.exact or each.check)
        for check, each in stored.checks.items()
    ]
    registered = Definitions(instances).with_checks(checks, are_stored=True)
    plugins = {unescaped(k): name for k, name in stored.plugins.items()}
    return registered, _maintenance_of(stored), plugins


def _maintenance_of(stored: _Stored) -> StoredMaintenance:
    whole = stored.withdrawals
    if isinstance(whole, dict) and whole.get("version") == _WITHDRAWALS_VERSION:
        found = convert(unescaped(whole), _StoredWithdrawals)
        return StoredMaintenance(found.entries, found.services, stored.is_drained)
    withdrawals = [
        replace(read(reason), instance=unescaped(key))
        for read, reasons in ((_lasting, stored.maintenance), (_temporary, stored.until_restart))
        for key, reason in reasons.items()
    ]
    return StoredMaintenance(tuple(withdrawals), {}, stored.is_drained)


def _lasting(reason: str) -> Withdrawal:
    if (parts := _DEPLOY_REASON.fullmatch(reason)) is None:
        return Withdrawal(author="operator", reason=reason)
    step = _DEPLOY_STEPS.get(parts[2], "failed")
    return Withdrawal(author="deploy", reason=reason, run=parts[1], job=parts[3] or "", step=step)


def _temporary(reason: str) -> Withdrawal:
    return Withdrawal(author="shutdown", reason=reason)


def _stored_check(defined: DefinedCheck) -> _StoredCheck:
    """The nearest that 0.3.0 has to a check with gRPC or TLS is one that only connects."""
    instance, check, _ = defined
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
