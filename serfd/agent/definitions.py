"""`Definitions`: instances of this node with their checks, as one validated value."""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Self

import msgspec
from msgspec.structs import replace

from serfd.config.load import convert
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.errors import CommandError
from serfd.text import is_printable
from serfd.wire.portable_text import escaped, unescaped

if TYPE_CHECKING:
    from serfd.checks.plan import CheckPlan

NODE = ""
"""Stands for the whole node where the id of an instance is expected."""

NAME_MAX = 255
"""Characters of a service's name, and of the id of an instance or a check."""
CHECKS_MAX = 1024
"""Checks of all instances."""
CHECK_SIZE_MAX = 4096
"""Bytes of a registered check, as JSON."""
RATE_MAX = 256.0
"""Checks that may start per second."""

_LOCAL_KEYS = ("command", "systemd", "ca_file")
"""Keys of a check that run a program or read a file."""


class DefinedCheck(NamedTuple):
    """A check and the instance that it judges."""

    instance: str
    settings: ServiceCheck
    plan: "CheckPlan"


class _StoredCheck(msgspec.Struct):
    instance: str
    check: ServiceCheck


class _Stored(msgspec.Struct):
    instances: Mapping[str, ServiceSettings]
    checks: Mapping[str, _StoredCheck]
    maintenance: Mapping[str, str]


class Definitions(NamedTuple):
    """Methods return a changed copy; they raise ValueError for what is invalid."""

    instances: Mapping[str, ServiceSettings] = {}
    """By id, with a name and without their checks."""
    checks: Mapping[str, DefinedCheck] = {}
    maintenance: Mapping[str, str] = {}
    """The reason for each instance that is withdrawn."""
    is_configured: bool = False
    """Whether they come from the configuration, and not from the network."""

    @classmethod
    def configured(cls, tables: Mapping[str, ServiceSettings]) -> Self:
        """Return those of the configuration."""
        found = cls(is_configured=True)
        for instance, settings in tables.items():
            try:
                found = found.with_instance(instance, settings)
            except (ValueError, CommandError) as error:
                raise ValueError(f"[services.{instance[:NAME_MAX]}]: {error}") from None
        return found

    @classmethod
    def from_json(cls, value: Any) -> Self:
        """Return what `as_json` has stored."""
        stored = convert(value, _Stored)
        instances = {
            unescaped(instance): _with_text(settings, unescaped)
            for instance, settings in stored.instances.items()
        }
        found = cls(instances, maintenance={unescaped(k): v for k, v in stored.maintenance.items()})
        for check, each in stored.checks.items():
            found = found.with_check(unescaped(check), unescaped(each.instance), each.check)
        return found

    def as_json(self) -> Any:
        """Return plain values, which serfd 0.3.0 can read too."""
        stored = _Stored(
            {escaped(k): _with_text(v, escaped) for k, v in self.instances.items()},
            {
                escaped(check): _StoredCheck(escaped(each.instance), each.settings)
                for check, each in self.checks.items()
            },
            {escaped(k): v for k, v in self.maintenance.items()},
        )
        return msgspec.to_builtins(stored, enc_hook=_duration)

    def with_instance(
        self, instance: str, settings: ServiceSettings, *, keep_checks: bool = False
    ) -> Self:
        """Add or replace an instance; with `keep_checks`, its other checks stay."""
        bare = replace(settings, name=settings.name or instance, check=None, checks=())
        _check_name("id", instance)
        _check_name("name", bare.name)
        kept = {k: v for k, v in self.checks.items() if keep_checks or v.instance != instance}
        found = self._replace(instances={**self.instances, instance: bare}, checks=kept)
        checks = settings.checks_with_ids(instance)
        if len(dict(checks)) < len(checks):
            raise ValueError("two checks have the same id")
        for check, each in checks:
            found = found.with_check(check, instance, each)
        return found

    def with_check(self, check: str, instance: str, settings: ServiceCheck) -> Self:
        """Add or replace a check. Raises CommandError if its id is taken, or there is no room."""
        _check_name("the id of a check", check)
        if check not in self.checks:
            _limit_checks(len(self.checks) + 1)
        elif (owner := self.checks[check].instance) != instance:
            raise CommandError(f"the check {check!r} belongs to {owner or 'the node'}")
        try:
            defined = DefinedCheck(instance, settings, self._plan(instance, settings))
        except ValueError as error:
            raise ValueError(f"check {check!r}: {error}") from None
        return self._replace(checks={**self.checks, check: defined})

    def beside(self, configured: "Definitions") -> Self:
        """Drop what the configuration replaces, and what belongs to an instance that is gone."""
        instances = {k: v for k, v in self.instances.items() if k not in configured.instances}
        known = {NODE, *instances, *configured.instances}
        checked = known - (self.instances.keys() - instances.keys())
        return self._replace(
            instances=instances,
            checks={
                check: each
                for check, each in self.checks.items()
                if each.instance in checked and check not in configured.checks
            },
            maintenance={k: v for k, v in self.maintenance.items() if k in known},
        )

    def together_with(self, configured: "Definitions") -> Self:
        """Return both. Raises CommandError if their checks are too many or too frequent."""
        checks = {**self.checks, **configured.checks}
        _limit_checks(len(checks))
        if plans := [each.plan for each in checks.values()]:
            try:
                plans[0].limit_rate(plans, RATE_MAX)
            except ValueError as error:
                raise CommandError(str(error)) from None
        return self._replace(instances={**self.instances, **configured.instances}, checks=checks)

    def _plan(self, instance: str, check: ServiceCheck) -> "CheckPlan":
        from serfd.checks.plan import CheckPlan  # a node without checks needs no HTTP client

        if not self.is_configured:
            for key in _LOCAL_KEYS:
                if getattr(check, key):
                    raise ValueError(f"{key} is allowed only in serfd's configuration files")
            if len(msgspec.json.encode(check, enc_hook=_duration)) > CHECK_SIZE_MAX:
                raise ValueError(f"it is longer than {CHECK_SIZE_MAX:,} bytes")
        if check.deregister_after and (self.is_configured or instance not in self.instances):
            raise ValueError("deregister_after is only for an instance that a program registers")
        plan = CheckPlan.of(check, interval=10.0, timeout=5.0, failures=3, successes=1)
        return plan._replace(timeout=check.timeout or plan.timeout)


def _check_name(key: str, name: str) -> None:
    if not (0 < len(name) <= NAME_MAX and is_printable(name)):
        raise ValueError(f"{key} is {name[:80]!r}, expected 1 to {NAME_MAX} printable characters")
    if len(escaped(name)) > NAME_MAX:
        raise ValueError(
            f"{key} is {name[:80]!r}, which is too long: its special spaces, joiners and newer "
            f"characters are sent as escapes, and with them it has over {NAME_MAX} characters"
        )


def _with_text(settings: ServiceSettings, change: Callable[[Any], Any]) -> ServiceSettings:
    name, tags, meta = change((settings.name, settings.tags, settings.meta))
    return replace(settings, name=name, tags=tags, meta=meta)


def _limit_checks(count: int) -> None:
    if count > CHECKS_MAX:
        raise CommandError(f"a node can have at most {CHECKS_MAX:,} checks of services")


def _duration(seconds: float) -> str:
    return f"{seconds:.6f}s"
