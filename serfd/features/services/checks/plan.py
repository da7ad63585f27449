"""`CheckPlan`: the settings of a check, validated and with their defaults filled in."""

import os
import re
from collections.abc import Iterable
from functools import lru_cache
from importlib import import_module
from math import fsum
from typing import NamedTuple, Self

from serfd.base.text import is_printable
from serfd.config.checks import CheckSettings, has_only_path
from serfd.protocol.serf.patterns import matcher
from serfd.system.http.exchange import Url, tls_context
from serfd.system.http.fetch import Request
lazy from serfd.base.installation import install_command

INTERVAL_MIN = 1.0
"""Seconds: the shortest interval."""
CA_FILES_MAX = 1024
"""Files of certificate authorities that are remembered as valid, and not parsed for each check."""
GRPC_SERVICE_MAX = 255
"""Characters of the service that a gRPC check asks for."""

KINDS = ("http", "tcp", "grpc", "command", "ttl", "dns", "systemd")

_ONLY_FOR = {
    "http": (
        "expect", "method", "headers", "body", "statuses", "warning_statuses", "follow_redirects",
        "complete_body", "show_body",
    ),
    "ttl": ("grace",),
}  # fmt: skip
"""By kind of check, the settings that no other kind may have."""
_DEFAULT = CheckSettings()
_ADDRESS = re.compile(r"(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9._-]+)):([0-9]{1,5})", re.ASCII)
_UNIT = re.compile(r"[A-Za-z0-9:_.\\@][A-Za-z0-9:_.\\@-]*", re.ASCII)
_NAME = re.compile(r"(?=.{1,253}\.?$)[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*\.?", re.ASCII)
_STATUSES = re.compile("([2-9][0-9]{2})(?:-([2-9][0-9]{2}))?")


class CheckPlan(NamedTuple):
    """A valid check; times are in seconds."""

    check: CheckSettings
    interval: float
    timeout: float
    failures: int
    successes: int

    @property
    def kind(self) -> str:
        """One of `KINDS`."""
        return next(kind for kind in KINDS if getattr(self.check, kind))

    @classmethod
    def of(
        cls,
        check: CheckSettings,
        *,
        interval: float,
        timeout: float,
        failures: int,
        successes: int,
        needs_extras: bool = True,
    ) -> Self:
        """Use the other arguments where the check has no value of its own. Raises ValueError.

        Without `needs_extras`, a check whose library is missing is valid, and fails when it runs.
        """
        _validate(check)
        if check.grpc and needs_extras:
            import_grpc()
        interval = interval if check.interval is None else check.interval
        timeout = timeout if check.timeout is None else check.timeout
        for key, seconds in (("interval", interval), ("ttl", check.ttl)):
            if seconds is not None and seconds < INTERVAL_MIN:
                raise ValueError(f"{key} is {seconds:g} s, expected at least {INTERVAL_MIN:g} s")
        if timeout <= 0:
            raise ValueError("timeout must be longer than 0")
        thresholds = check.failures or failures, check.successes or successes
        return cls(check, interval, min(interval, timeout), *thresholds)

    @staticmethod
    def limit_rate(plans: Iterable[CheckPlan], rate_max: float) -> None:
        """Raise ValueError if more than `rate_max` of these checks would start per second."""
        rate = fsum(1 / plan.interval for plan in plans if plan.check.ttl is None)
        if rate > rate_max:
            raise ValueError(
                f"the checks would start {rate:.1f} times a second, at most {rate_max:g} are "
                "possible: choose longer intervals"
            )


def target_of(check: CheckSettings) -> tuple[str, int] | None:
    """Return the host and the port to which an HTTP, TCP or gRPC check connects; else None."""
    if check.http:
        url = Url.parse(check.http)
        return url.host, url.port
    server = check.tcp or check.grpc.partition("/")[0]
    return parse_address("server", server) if server else None


def request_of(check: CheckSettings) -> Request:
    """Return the request of an HTTP check. Raises ValueError."""
    try:
        url = Url.parse(check.http)
    except ValueError:
        shown = re.sub(r"[^/]*@|\?.*", "", check.http[:200])  # without password and token
        hint = "; a path alone is only for a service with a port" if has_only_path(check) else ""
        raise ValueError(
            f"http is {shown!r}, expected http://HOST[:PORT]/PATH or https://{hint}"
        ) from None
    return Request(url, check.method, check.headers, check.body.encode(), check.server_name)


def parse_statuses(items: Iterable[int | str]) -> list[range]:
    """Return the ranges that `[204, "300-399"]` stands for. Raises ValueError."""
    ranges = []
    for item in items:
        found = _STATUSES.fullmatch(str(item))
        if found is None or (found[2] or found[1]) < found[1]:
            raise ValueError(f"found the status {item!r}, expected one like 204 or '200-299'")
        ranges.append(range(int(found[1]), int(found[2] or found[1]) + 1))
    return ranges


def parse_address(key: str, text: str) -> tuple[str, int]:
    """Return host and port. Raises ValueError, which names the key."""
    found = _ADDRESS.fullmatch(text)
    if found is None or not 0 < int(found[3]) < 65_536:
        raise ValueError(f"{key} is {text!r}, expected an address and port like '127.0.0.1:5432'")
    return found[1] or found[2], int(found[3])


def parse_grpc(text: str) -> tuple[str, str]:
    """Return the server and the service of a gRPC check. Raises ValueError."""
    server, _, service = text.partition("/")
    parse_address("grpc", server)
    if len(service) > GRPC_SERVICE_MAX or not is_printable(service):
        raise ValueError(
            f"grpc names the service {service[:80]!r}, expected at most {GRPC_SERVICE_MAX} "
            "printable characters"
        )
    return server, service


def import_grpc() -> None:
    """Import what gRPC checks need. Raises ValueError, which says how to install it."""
    try:
        import_module("serfd.features.services.checks.grpc")
    except ImportError as error:
        command = install_command("h2")
        raise ValueError(f"grpc needs serfd's extra `grpc` ({error}): {command}") from None


def _validate(check: CheckSettings) -> None:
    kinds = [kind for kind in KINDS if getattr(check, kind)]
    if len(kinds) != 1:
        found = " and ".join(kinds) or "none of them"
        raise ValueError(f"expected one of the keys {', '.join(KINDS)}, found {found}")
    for kind, keys in _ONLY_FOR.items():
        for key in keys:
            if kind not in kinds and getattr(check, key) != getattr(_DEFAULT, key):
                raise ValueError(f"{key} is only for {kind}")
    if check.tls and not (check.grpc or check.tcp):
        raise ValueError("tls is only for grpc and tcp; for http, write https://")
    if check.server_name and not (check.http or check.tls):
        raise ValueError("server_name is only for http, and for grpc and tcp with tls")
    for key, name in (("dns", check.dns), ("server_name", check.server_name)):
        if name and not _NAME.fullmatch(name):
            raise ValueError(f"{key} is {name!r}, expected a name like 'db.example.org'")
    if check.http:
        _validate_http(check)
    if check.tcp:
        parse_address("tcp", check.tcp)
    if check.grpc:
        parse_grpc(check.grpc)
    if check.dns and not re.fullmatch("[0-9.]+|.*:.*", parse_address("server", check.server)[0]):
        raise ValueError(f"server is {check.server!r}, expected an IP address and port")
    if check.systemd and not _UNIT.fullmatch(check.systemd):
        raise ValueError(f"systemd is {check.systemd!r}, expected a unit like 'nginx.service'")
    if check.ca_file:
        _validate_authorities(check.ca_file, _version_of(check.ca_file))


@lru_cache(CA_FILES_MAX)
def _validate_authorities(ca_file: str, version: object) -> None:
    """Raise an error unless `ca_file` has usable certificates of authorities.

    Parsing takes milliseconds, and hundreds of checks may name the same file. So a success is
    cached, and `version` is there only as a part of the cache's key.
    """
    tls_context(ca_file, verify=True)


def _version_of(file: str) -> object:
    """Return a value that changes when the file is replaced, written to or made unreadable."""
    try:
        found = os.stat(file)
    except OSError:
        return None
    return found.st_dev, found.st_ino, found.st_size, found.st_ctime_ns


def _validate_http(check: CheckSettings) -> None:
    for name in check.headers:
        if name.lower() in ("content-length", "transfer-encoding"):
            raise ValueError(f"headers: {name!r} is not allowed, it follows from the body")
    request_of(check).exchange()  # only to raise for an invalid URL, method or header
    if not check.statuses:
        raise ValueError("statuses is empty, so the check could never pass")
    parse_statuses((*check.statuses, *check.warning_statuses))
    if check.expect:
        if not check.complete_body:
            raise ValueError("expect needs the body, so complete_body must be true")
        try:
            matcher(check.expect, whole=False)
        except ValueError as error:
            raise ValueError(f"expect: {error}") from None
