"""Finds the time zone of a job's `cron`, or says which package this machine lacks."""

import zoneinfo
from contextlib import suppress
from datetime import UTC, tzinfo
from pathlib import Path

_SOURCE = "tzdata.zi"
"""The text from which the zones were compiled. It also has the names that are not installed."""


def time_zone(name: str) -> tzinfo:
    """Return the zone of this name. Raises ValueError if the machine has none."""
    if name == "UTC":  # it works without the package tzdata, which small images lack
        return UTC
    try:
        return zoneinfo.ZoneInfo(name)
    except LookupError, OSError, ValueError:
        unknown = f"there is no time zone {name!r} on this machine"
        raise ValueError(f"timezone: {unknown}; {_remedy(name)}") from None


def _remedy(name: str) -> str:
    if not zoneinfo.available_timezones():
        return "install the package tzdata"
    # Debian 13 has moved the old names, such as US/Eastern, into a package of their own.
    if current := _current_name(name):
        return f"write {current!r}, or install the package tzdata-legacy for the old name"
    return "expected a name like 'Europe/Berlin'"


def _current_name(name: str) -> str:
    """Return the zone for which a name is an alias; empty if it is none, or if that is unknown."""
    for folder in zoneinfo.TZPATH:
        with suppress(OSError):
            for line in Path(folder, _SOURCE).read_text(errors="replace").splitlines():
                match line.split():
                    case ["L", target, alias] if alias == name:
                        return target
    return ""
