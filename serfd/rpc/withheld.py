"""Hides the errors that may quote a payload from clients that may see no payloads."""

from collections.abc import Iterable
from typing import Any, Final

from serfd.base.problems import PRINTED

WITHHELD: Final = "the error is shown to root, and to users with the right 'read'"

_KINDS_WITHOUT_PAYLOADS: Final = frozenset({
    "access", "address", "bug", "catalog", "check", "clock", "container", "delay", "disk", "engine",
    "expected", "fail_after", "file", "flapping", "format", "instance", "isolated", "join", "key",
    "label", "left", "loopback", "loss", "member", "mtu", "owner", "packages", "quorum", "recursor",
    "reload", "restart", "return", "seed", "service", "settings", "silent", "slow", "stall",
    "suspected", "tags", "tcp", "udp", "unreachable", "view",
})  # fmt: skip
"""The kinds of problems that no handler of events reports. A plugin may invent any other kind."""


def withhold_errors(problems: Iterable[dict[str, Any]], remedy: str = WITHHELD) -> None:
    """Hide handlers' errors and programs' output in problems; each is a map of its fields."""
    for problem in problems:
        problem["cause"] = problem["cause"].partition(PRINTED)[0]
        if problem["kind"] not in _KINDS_WITHOUT_PAYLOADS:
            name = f"{problem['kind']} {problem['subject']}".strip()
            problem["cause"] = f"{name} has a problem"
            problem["remedy"] = remedy
