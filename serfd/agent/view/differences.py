"""What an update has changed about a member."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile
from operator import is_
from typing import Literal

from msgspec import Struct

from serfd.events import SERVICES_TAG, Member, Service


class Difference(Struct):
    """One changed value, None where it does not exist. The value of an instance is its health."""

    member: str
    kind: Literal["address", "tag", "instance"]
    name: str
    before: str | None
    after: str | None


def differences(old: Member, new: Member) -> Iterator[Difference]:
    """Yield each address, tag and service instance that differs between two states of a member.

    If an instance has the same health in both, its definition has changed.
    """
    # The first test is cheap. The second ignores a change between two forms of one IPv4 address.
    if (old.addr, old.port) != (new.addr, new.port) and old.address != new.address:
        yield Difference(new.name, "address", "", old.address, new.address)
    for tag in _changed(old.tags, new.tags):
        # That tag encodes the instances, which are compared below.
        if tag != SERVICES_TAG:
            yield Difference(new.name, "tag", tag, old.tags.get(tag), new.tags.get(tag))
    had, has = (
        {service.id: service for service in part} for part in _trimmed(old.services, new.services)
    )
    for instance in _changed(had, has):
        before = had[instance].health if instance in had else None
        after = has[instance].health if instance in has else None
        yield Difference(new.name, "instance", instance, before, after)


def _trimmed(old: Sequence[Service], new: Sequence[Service]) -> list[Sequence[Service]]:
    """Return both without the objects that they share at their start and at their end."""
    # This only saves time: what is the same object in both cannot differ.
    start = sum(takewhile(bool, map(is_, old, new, strict=False)))
    old, new = old[start:], new[start:]
    end = sum(takewhile(bool, map(is_, reversed(old), reversed(new), strict=False)))
    return [old[: len(old) - end], new[: len(new) - end]]


def _changed(old: Mapping[str, object], new: Mapping[str, object]) -> list[str]:
    if old is new:
        return []
    return [key for key in {**old, **new} if old.get(key) != new.get(key)]
