"""One join: the addresses to try, and their outcomes."""

from collections.abc import Callable, Hashable, Sequence

from serfd.protocol.effects import Address

PARALLEL_MAX = 8
"""Addresses of one join that are tried at the same time."""


class JoinRun:
    """A join of several addresses: which are waiting, which answered, which failed."""

    __slots__ = ("_active", "_waiting", "contacted", "failures", "handle")

    def __init__(
        self,
        addresses: Sequence[Address],
        handle: Hashable,
        *,
        refusal: Callable[[str], str | None] = lambda _: None,
    ) -> None:
        """`refusal(host)`: why a host must not be asked, or None."""
        refusals = {address: refusal(address.host) for address in addresses}
        self._waiting = [address for address in addresses if refusals[address] is None][::-1]
        self._active = 0
        self.failures = tuple(
            f"Failed to join {address.host}: {why}" for address, why in refusals.items() if why
        )
        """One error message for each address that did not answer."""
        self.contacted = 0
        self.handle = handle

    @property
    def is_over(self) -> bool:
        """Every address has answered or failed."""
        return not self._waiting and not self._active

    def next_addresses(self) -> list[Address]:
        """The addresses to contact now."""
        due: list[Address] = []
        while self._waiting and self._active < PARALLEL_MAX:
            due.append(self._waiting.pop())
            self._active += 1
        return due

    def answered(self) -> None:
        """An address answered, and its answer was merged."""
        self._active -= 1
        self.contacted += 1

    def failed(self, error: str) -> None:
        """An address did not answer."""
        self._active -= 1
        self.failures += (error,)
