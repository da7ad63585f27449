"""An instance of a service, as a table [services.ID] declares it or a program registers it."""

from collections.abc import Mapping
from typing import Any, Literal

from serfd.base.text import is_printable
from serfd.config.checks import CheckSettings
from serfd.config.durations import Seconds
from serfd.config.instance_fields import InstanceFields, later_values, texts_in
from serfd.config.value_checks import is_service_address

_NO_STATUS: Any = "".join(("crit", "ical"))
"""Equal to "critical", but another object than the one that decoding gives. So a status that is
set can be told from the default, and is stored."""


class ServiceCheck(CheckSettings, frozen=True, kw_only=True, omit_defaults=True):
    """A check of an instance."""

    id: str = ""
    """Unique on this node. The default is `service:ID`, or `service:ID:NAME` for one of several."""

    name: str = ""
    """A title, for people."""

    notes: str = ""
    """A description, for people."""

    status: Literal["passing", "warning", "critical"] = _NO_STATUS
    """The status until the first result. Unless it is set, a restart of serfd keeps the last."""

    deregister_after: Seconds | None = None
    """Remove the registered instance when this check has been critical for so long."""

    report_warnings: bool = True
    """A warning of this check is a problem in `serfctl status`, and so in alerts."""

    @property
    def sets_status(self) -> bool:
        """Whether `status` is given, even if as "critical"."""
        return self.status is not _NO_STATUS


class ServiceSettings(
    InstanceFields, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """An instance of a service."""

    name: str = ""
    """The name of the service; by default the instance's id."""

    check: ServiceCheck | None = None

    checks: Mapping[str, ServiceCheck] | tuple[ServiceCheck, ...] = ()
    """Several checks, by name or as a list."""

    def __post_init__(self) -> None:
        """Check the strings, which other members write into files and DNS answers."""
        for key, value in {"tags": self.tags, "meta": self.meta, **later_values(self)}.items():
            for text in texts_in(value):
                if not is_printable(text):
                    raise ValueError(f"{key} contains {text[:40]!r}, expected printable text")
        if self.address and not is_service_address(self.address):
            raise ValueError(
                f"address is {self.address[:80]!r}, expected an IP address or a host name that "
                "others can connect to, without a port"
            )

    def checks_with_ids(self, instance: str) -> list[tuple[str, ServiceCheck]]:
        """Return all checks; those without a name are numbered as in Consul."""
        named = self.checks if isinstance(self.checks, Mapping) else {}
        listed = [] if self.check is None else [self.check]
        listed += self.checks if isinstance(self.checks, tuple) else ()
        found = [(f":{n}" if len(listed) > 1 else "", check) for n, check in enumerate(listed, 1)]
        found += [(f":{name}", check) for name, check in named.items()]
        return [(check.id or f"service:{instance}{end}", check) for end, check in found]
