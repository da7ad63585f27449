"""A list of which a client reads only the parts that have changed since its last request.

It serves `/v1/services?since=VERSION`.
"""

import os
from collections.abc import Callable, Sequence
from itertools import islice

from serfd.hooks import Member

from .encoding import number_in
from .listings import Listing

REMEMBERED_MAX = 1024
"""Changed members that are remembered; a client that has missed more gets the whole list."""


class ChangeListing(Listing):
    """Knows in which version each part last changed. Its body is only the current version."""

    def __init__(self, encode: Callable[[Member], bytes], *, service: str = "") -> None:
        super().__init__(encode, self._begin_version, service=service)
        self._epoch = os.urandom(4).hex()
        self._latest_parts: dict[str, bytes] = {}
        self._changed_in: dict[str, int] = {}
        """By member, the number of the version in which it last changed; the lowest first."""
        self._oldest = self._latest = 0
        """`changed_since` can answer for the versions from `_oldest` to `_latest`."""

    @property
    def version(self) -> str:
        """What a client passes to `changed_since` in its next request."""
        return f"{self._epoch}-{self._latest}"

    def changed_since(self, version: str) -> list[str] | None:
        """Return the members whose parts have changed or gone; None if that is not known."""
        known = number_in(version, self._epoch)
        if known is None or not self._oldest <= known <= self._latest:
            return None
        return sorted(name for name, number in self._changed_in.items() if number > known)

    def _begin_version(self, _: Sequence[bytes]) -> bytes:
        """Begin a new version with the parts that differ now; return that version as the body."""
        self._latest += 1
        for name in {name for name, _ in self.parts.items() ^ self._latest_parts.items()}:
            self._changed_in.pop(name, None)
            self._changed_in[name] = self._latest
        self._latest_parts = self.parts.copy()
        excess = max(0, len(self._changed_in) - REMEMBERED_MAX)
        for name in list(islice(self._changed_in, excess)):
            self._oldest = self._changed_in.pop(name)
        return self.version.encode()
