"""A registered check in `services.json`, in one form for each group of releases that reads it.

Releases up to 0.5.0 set the whole file aside if a check has a key that they do not know, but they
ignore further keys beside the check. So a check is stored up to three times (spec/formats 3).
"""

from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, replace

from serfd.config.checks import has_only_path
from serfd.config.durations import Seconds
from serfd.config.services import ServiceCheck, ServiceSettings
from serfd.errors import CommandError
from serfd.features.services.definitions import NODE, DefinedCheck, Definitions
from serfd.formats import Unknowns
from serfd.wire.portable_text import escaped, unescaped

_FIRST_KINDS = ("http", "tcp", "grpc", "command", "ttl", "dns", "systemd")
_FIRST_KEYS = frozenset(
    {*_FIRST_KINDS, "server", "grace", "method", "headers", "body", "statuses", "warning_statuses",
     "follow_redirects", "expect", "complete_body", "tls", "server_name", "verify", "ca_file",
     "interval", "timeout", "failures", "successes", "id", "name", "notes", "status",
     "deregister_after"}
)  # fmt: skip
"""The keys that a check had in 0.5.0. Never add to them."""

_NOTES = "This check needs a later serfd: upgrade, or register it again."


class StoredCheck(Struct, omit_defaults=True):
    """A check and its instance. Each form is a `ServiceCheck`; one that adds nothing is None."""

    instance: str
    check: Any
    """The form for 0.3.0."""
    exact: Any = None
    """The form for 0.4.0 and 0.5.0."""
    whole: Any = None
    """The check as it was registered."""
    path: str = ""
    """The check's `http`, if that is only a path. All forms then have the full URL, which releases
    up to 0.8.0 need."""


def stored_check(defined: DefinedCheck) -> StoredCheck:
    """Return a check in all its forms."""
    instance, whole, plan = defined
    if path := whole.http if has_only_path(whole) else "":
        whole = replace(whole, http=plan.check.http)
    exact = ServiceCheck(
        **{key: value for key, value in asdict(whole).items() if key in _FIRST_KEYS}
    )
    if not any(getattr(exact, kind) for kind in _FIRST_KINDS):
        exact = _stand_in(instance)
    oldest = replace(exact, complete_body=True)  # the default, so that the key is left out
    if exact.grpc or exact.tls:  # The nearest check that 0.3.0 has is one that only connects.
        server = exact.tcp or exact.grpc.partition("/")[0]
        oldest = replace(oldest, tcp=server, grpc="", tls=False, server_name="")
    return StoredCheck(
        escaped(instance),
        oldest,
        exact=None if exact == oldest else exact,
        whole=None if whole == exact else whole,
        path=path,
    )


def read_check(
    key: str, stored: StoredCheck, instances: Mapping[str, ServiceSettings], unknown: Unknowns
) -> DefinedCheck:
    """Return the newest form of a check that this release can run, or else a stand-in.

    `key` is the check's key in the file. Raises ValueError if that is no valid id of a check.
    """
    check = unescaped(key)
    instance = unescaped(stored.instance)

    def defined(settings: ServiceCheck) -> DefinedCheck:
        found = Definitions(instances).with_checks([(check, instance, settings)], are_stored=True)
        read = found.checks[check]
        if stored.path and settings.http.endswith(stored.path):
            return read._replace(settings=replace(settings, http=stored.path))
        return read

    for form in ("whole", "exact", "check"):
        at = ("checks", key, form)
        value = getattr(stored, form)
        if value is not None:
            try:
                return defined(unknown.read_entry(value, ServiceCheck, at=at))
            except (ValueError, CommandError) as error:
                unknown.leave_out(at, value, str(error))
    return defined(_stand_in(instance))


def _stand_in(instance: str) -> ServiceCheck:
    """Return what a release runs in place of a check whose kind it lacks.

    It makes an instance critical, because nothing tells whether the instance works. A critical
    node would lose all its instances, so a check of the node only gives it a warning.
    """
    if instance == NODE:
        return ServiceCheck(ttl=Seconds(100 * 365 * 86_400), status="warning", notes=_NOTES)
    return ServiceCheck(ttl=Seconds(1), notes=_NOTES)
