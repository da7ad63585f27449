"""`Definitions`: instances of this node with their checks, as one validated value."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Self, TypeAlias

import msgspec
from msgspec.structs import replace

from serfd.base.errors import CommandError
from serfd.base.text import is_printable
from serfd.config.checks import has_only_path
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.protocol.wire.portable_text import escaped
lazy from serfd.features.services.checks.plan import CheckPlan

NODE = ""
"""Stands for the whole node where the id of an instance is expected."""

NAME_MAX = 255
"""The most characters in a service's name, or in the id of an instance or a check."""
CHECKS_MAX = 1024
"""The most checks that the instances of one node may have together."""
CHECK_SIZE_MAX = 4096
"""The most bytes that a registered check may take as JSON."""
RATE_MAX = 256.0
"""The most checks of instances that one node may start per second."""

_LOCAL_KEYS = ("command", "systemd", "ca_file")
"""Keys of a check that run a program or read a file, so only the configuration may set them."""
_LONGEST_ORIGIN = f"http://{'a.' * 127}:65535"
"""Completes a check's path while the check is validated. A path that fits with this origin fits
into `CHECK_SIZE_MAX` with any address, so serfd can always read the stored URL again."""


NewCheck: TypeAlias = tuple[str, str, ServiceCheck]
"""A check that is to be added: its id, the id of its instance, and its settings."""


class DefinedCheck(NamedTuple):
    """A health check's settings and plan, with the id of the instance whose health it tests."""

    instance: str
    settings: ServiceCheck
    plan: "CheckPlan"
    """If `settings` has only a path, `Definitions.with_urls` puts the full URL here."""


class Definitions(NamedTuple):
    """A set of instances and their checks.

    The methods return a changed copy, and raise ValueError for an invalid instance or check.
    """

    instances: Mapping[str, ServiceSettings] = {}
    """The instances by id. Each has its `name` filled in; its checks are in `checks`."""
    checks: Mapping[str, DefinedCheck] = {}
    is_configured: bool = False
    """Whether the instances come from the configuration, and not from a program or a plugin."""

    @classmethod
    def configured(cls, tables: Mapping[str, ServiceSettings]) -> Self:
        """Return the instances and checks that the tables [services.ID] declare."""
        instances: dict[str, ServiceSettings] = {}
        checks: dict[str, DefinedCheck] = {}
        found = cls(instances, checks, is_configured=True)
        for instance, settings in tables.items():
            try:
                instances[instance] = _without_checks(instance, settings)
                found._add_checks(checks, _checks_of(instance, settings))
            except (ValueError, CommandError) as error:
                raise ValueError(f"[services.{instance[:NAME_MAX]}]: {error}") from None
        return found

    def with_instance(
        self,
        instance: str,
        settings: ServiceSettings,
        *,
        keep_checks: bool = False,
        take_ids: bool = False,
    ) -> Self:
        """Add or replace an instance with its checks.

        With `keep_checks`, the instance also keeps those of its old checks that `settings` lacks.
        """
        instances = {**self.instances, instance: _without_checks(instance, settings)}
        kept = {k: v for k, v in self.checks.items() if keep_checks or v.instance != instance}
        found = self._replace(instances=instances, checks=kept)
        return found.with_checks(_checks_of(instance, settings), take_ids=take_ids)

    def with_checks(
        self, new: Sequence[NewCheck], *, take_ids: bool = False, are_stored: bool = False
    ) -> Self:
        """Add or replace checks. Raises CommandError if an id is taken, or there are too many.

        With `take_ids`, a new check replaces another instance's check of the same id. With
        `are_stored`, a check is accepted even if the optional package that it needs is no longer
        installed, so that the rest of the state file still loads.
        """
        taken = {check for check, _, _ in new} if take_ids else set()
        checks = {
            check: definition for check, definition in self.checks.items() if check not in taken
        }
        self._add_checks(checks, new, needs_extras=not are_stored)
        return self._replace(checks=checks)

    def yielding_to(self, configured: "Definitions") -> Self:
        """Return these definitions without the instances and checks that `configured` also has.

        The checks of an instance that no longer exists are dropped as well.
        """
        instances = {k: v for k, v in self.instances.items() if k not in configured.instances}
        replaced = self.instances.keys() - instances.keys()
        # These may keep their checks: the node, and each instance that was not replaced.
        checked = {NODE, *instances, *configured.instances} - replaced
        return self._replace(
            instances=instances,
            checks={
                check: definition
                for check, definition in self.checks.items()
                if definition.instance in checked and check not in configured.checks
            },
        )

    def together_with(self, *others: "Definitions") -> Self:
        """Return these definitions merged with the `others`.

        Raises CommandError if together they have too many checks, or start them too often.
        """
        instances = dict(self.instances)
        checks = dict(self.checks)
        for other in others:
            instances |= other.instances
            checks |= other.checks
        _limit_checks(len(checks))
        if plans := [definition.plan for definition in checks.values()]:
            try:
                # This is a static method, called on a plan so that `CheckPlan` need not be
                # imported.
                plans[0].limit_rate(plans, RATE_MAX)
            except ValueError as error:
                raise CommandError(str(error)) from None
        return self._replace(instances=instances, checks=checks)

    def with_urls(self, member_ip: str) -> Self:
        """Point each check that has only a path at its instance's announced address and port.

        A check that has outlasted its instance's port keeps its last URL.
        """
        changed = {}
        for check, (instance, settings, plan) in self.checks.items():
            owner = self.instances.get(instance)
            if has_only_path(settings) and owner and owner.port:
                host = owner.address or member_ip
                url_host = f"[{host}]" if ":" in host else host
                url = f"http://{url_host}:{owner.port}{settings.http}"
                if url != plan.check.http:
                    with_url = plan._replace(check=replace(settings, http=url))
                    changed[check] = DefinedCheck(instance, settings, with_url)
        return self._replace(checks={**self.checks, **changed}) if changed else self

    def _add_checks(
        self, checks: dict[str, DefinedCheck], new: Iterable[NewCheck], *, needs_extras: bool = True
    ) -> None:
        """Validate the `new` checks and add them to `checks` in place, to avoid copying it."""
        for check, instance, settings in new:
            _check_name("the id of a check", check)
            if check not in checks:
                _limit_checks(len(checks) + 1)
            elif checks[check].instance != instance:
                owner = checks[check].instance
                raise CommandError(f"the check {check!r} belongs to {owner or 'the node'}")
            try:
                plan = self._plan(instance, settings, needs_extras=needs_extras)
            except ValueError as error:
                raise ValueError(f"check {check!r}: {error}") from None
            checks[check] = DefinedCheck(instance, settings, plan)

    def _plan(self, instance: str, check: ServiceCheck, *, needs_extras: bool) -> "CheckPlan":
        given = check
        if has_only_path(given):
            check = replace(given, http=_LONGEST_ORIGIN + given.http)
        if not self.is_configured:
            for key in _LOCAL_KEYS:
                if getattr(check, key):
                    raise ValueError(f"{key} is allowed only in serfd's configuration files")
            if len(msgspec.json.encode(check, enc_hook=duration_text)) > CHECK_SIZE_MAX:
                raise ValueError(f"it is longer than {CHECK_SIZE_MAX:,} bytes")
        if check.deregister_after and (self.is_configured or instance not in self.instances):
            raise ValueError("deregister_after is only for an instance that a program registers")
        plan = CheckPlan.of(
            check, interval=10.0, timeout=5.0, failures=3, successes=1, needs_extras=needs_extras
        )
        # Remove the made-up origin again. A timeout that the check sets itself is kept in full,
        # even if it exceeds the interval.
        return plan._replace(check=given, timeout=check.timeout or plan.timeout)


def validate_path(check_id: str, check: ServiceCheck, instance: ServiceSettings | None) -> None:
    """Raise ValueError if a check has only a path, and no URL can be made of that path.

    `instance` is None for a check of the whole node.
    """
    if not has_only_path(check):
        return
    if instance is None or not instance.port:
        raise ValueError(
            f"check {check_id!r}: http is a path alone, which is only for a service with a port; "
            "write http://HOST[:PORT]/PATH"
        )
    if not re.fullmatch("[!-~]+", check.http):
        raise ValueError(
            f"check {check_id!r}: the path in http must be ASCII without spaces, as in '/is%20up'"
        )


def changed_keys(before: Mapping[str, object], after: Mapping[str, object]) -> list[str]:
    """Return the keys that `after` adds to `before`, removes, or maps to a different object."""
    gone = sorted(before.keys() - after.keys())
    return gone + [key for key, value in after.items() if before.get(key) is not value]


def duration_text(seconds: float) -> str:
    """Return seconds as the text that a configuration would have, such as "1.500000s"."""
    return f"{seconds:.6f}s"


def _without_checks(instance: str, settings: ServiceSettings) -> ServiceSettings:
    bare = replace(settings, name=settings.name or instance, check=None, checks=())
    _check_name("id", instance)
    _check_name("name", bare.name)
    return bare


def _checks_of(instance: str, settings: ServiceSettings) -> list[NewCheck]:
    checks = settings.checks_with_ids(instance)
    if len(dict(checks)) < len(checks):
        raise ValueError("two checks have the same id")
    for check, check_settings in checks:
        validate_path(check, check_settings, settings)
    return [(check, instance, check_settings) for check, check_settings in checks]


def _check_name(key: str, name: str) -> None:
    if not (0 < len(name) <= NAME_MAX and is_printable(name)):
        raise ValueError(f"{key} is {name[:80]!r}, expected 1 to {NAME_MAX} printable characters")
    if len(escaped(name)) > NAME_MAX:
        raise ValueError(
            f"{key} is {name[:80]!r}, which is too long: its special spaces, joiners and newer "
            f"characters are sent as escapes, and with them it has over {NAME_MAX} characters"
        )


def _limit_checks(count: int) -> None:
    if count > CHECKS_MAX:
        raise CommandError(f"a node can have at most {CHECKS_MAX:,} checks of services")
