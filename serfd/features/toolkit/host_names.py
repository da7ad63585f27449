"""`HostNames`: the addresses of names, for a rendering that must not wait long for any of them."""

import socket
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import ip_address
from threading import Lock, Thread
from typing import Any

FIRST_LOOKUP_TIME_MAX = 1.0
"""Seconds that a rendering waits for names that it sees for the first time."""
NAMES_MAX = 256
"""Host names of instances that one generated file looks up; further ones count as unknown."""
JUDGED_MAX = 8192
"""Addresses for which the result of `is_reachable_ip` is cached."""
KEPT_FOR = 30.0
"""Seconds after which a name that has an address is looked up again."""


@dataclass(eq=False, repr=False)
class HostNames:
    """Caches the addresses of the host names in one generated file.

    A rendering calls `begin` and `addresses`. The reactor calls `refresh`, which never waits. Each
    lookup has a thread of its own, because the system's resolver blocks for ten seconds or more
    while its servers are silent.
    """

    _getaddrinfo: Callable[..., Any] = socket.getaddrinfo
    _now: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._lock = Lock()
        self._addresses: dict[str, str] = {}
        """The names in use, each with its address; empty if it has none."""
        self._next_lookup_at: dict[str, float] = {}
        """A name is missing while its lookup is under way."""
        self._given_addresses: dict[str, str] = {}
        self._unanswered: set[str] = set()
        """The names in use for which no name server has given an address, or denied one."""
        self.lacks_answers = False
        """Whether the current or last rendering has asked for such a name."""

    def begin(self) -> None:
        """A rendering begins: forget the names that the last one did not need."""
        with self._lock:
            for name in self._next_lookup_at.keys() - self._given_addresses.keys():
                del self._addresses[name], self._next_lookup_at[name]
                self._unanswered.discard(name)
            self._given_addresses = {}
            self.lacks_answers = False

    def addresses(self, names: Iterable[str]) -> dict[str, str]:
        """Return an IP address for each name, or an empty string. Blocks if a name is new."""
        names = sorted(set(names))
        if not names:
            return {}
        with self._lock:
            room = NAMES_MAX - len(self._addresses)
            new = [name for name in names if name not in self._addresses][:room]
            self._addresses |= dict.fromkeys(new, "")
            self._unanswered.update(new)
        deadline = time.monotonic() + FIRST_LOOKUP_TIME_MAX
        for thread in [self._start(name) for name in new]:
            thread.join(max(0.0, deadline - time.monotonic()))
        with self._lock:
            found = {name: self._addresses.get(name, "") for name in names}
            self._given_addresses |= found
            self.lacks_answers |= not self._unanswered.isdisjoint(names)
        return found

    def refresh(self) -> bool:
        """Begin the lookups that are due; return whether the last rendering is outdated."""
        with self._lock:
            due = [
                name
                for name in self._given_addresses
                if self._next_lookup_at.get(name, float("inf")) <= self._now()
            ]
            for name in due:
                del self._next_lookup_at[name]
            is_outdated = any(
                self._addresses.get(k, "") != ip for k, ip in self._given_addresses.items()
            )
            if len(self._given_addresses) <= NAMES_MAX:  # names that found no room can have it now
                is_outdated |= any(name not in self._addresses for name in self._given_addresses)
        for name in due:
            self._start(name)
        return is_outdated

    def _start(self, name: str) -> Thread:
        thread = Thread(target=self._look_up, args=(name,), name=f"lookup of {name}", daemon=True)
        thread.start()
        return thread

    def _look_up(self, name: str) -> None:
        ips: list[str] | None
        try:
            ips = [
                address_info[4][0]
                for address_info in self._getaddrinfo(name, None, type=socket.SOCK_STREAM)
            ]
        except (OSError, UnicodeError) as error:
            # An outage of the name servers must not take all instances out of the file.
            is_nonexistent = getattr(error, "errno", None) in (socket.EAI_NONAME, socket.EAI_NODATA)
            ips = [] if is_nonexistent else None
        with self._lock:
            if ips is not None:
                self._unanswered.discard(name)
            if ips is not None and self._addresses[name] not in ips:
                # The same choice whatever the order of the answer, or each lookup would reload.
                usable = filter(is_reachable_ip, ips)
                self._addresses[name] = min(usable, key=lambda ip: (":" in ip, ip), default="")
            self._next_lookup_at[name] = self._now() + (KEPT_FOR if self._addresses[name] else 0.0)


@lru_cache(JUDGED_MAX)
def is_reachable_ip(text: str) -> bool:
    """Whether this is an IP address that a configuration file can name as a server."""
    try:
        return not ip_address(text).is_unspecified and "%" not in text
    except ValueError:
        return False
