"""The names and groups of this host's users, looked up without blocking the daemon."""

import grp
import os
import pwd
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from threading import Thread
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred

from serfd.system.net.threads import for_a_thread
from serfd.system.waiters import Waiters


class Account(NamedTuple):
    """A user of this host."""

    name: str
    """The user's id in digits if the system knows no name."""
    groups: frozenset[str] = frozenset()


def read_account(uid: int) -> Account:
    """Ask the system's user database, which blocks while a directory server is silent."""
    try:
        user = pwd.getpwuid(uid)
    except KeyError:
        return Account(str(uid))
    groups = set()
    for gid in os.getgrouplist(user.pw_name, user.pw_gid):
        with suppress(KeyError):
            groups.add(grp.getgrgid(gid).gr_name)
    return Account(user.pw_name, frozenset(groups))


@dataclass(eq=False, repr=False)
class Accounts:
    """Runs at most one lookup for each user, in a thread of its own, and keeps no result."""

    _reactor: Any
    _read: Callable[[int], Account] = read_account

    def __post_init__(self) -> None:
        self._waiting: dict[int, Waiters[Account]] = {}

    def look_up(self, uid: int) -> Deferred[Account]:
        """Return a user's account. It has no name and no groups if the lookup fails."""
        is_first = uid not in self._waiting
        answer = self._waiting.setdefault(uid, Waiters()).wait()
        if is_first:
            result, work = for_a_thread(self._reactor, lambda: self._read(uid))
            try:
                Thread(target=work, name="account", daemon=True).start()
            except RuntimeError as error:  # the system allows no more threads
                result.errback(error)
            _ = result.addErrback(lambda _: Account(str(uid))).addCallback(self._found, uid)
        return answer

    def _found(self, account: Account, uid: int) -> None:
        self._waiting.pop(uid).fire(account)
