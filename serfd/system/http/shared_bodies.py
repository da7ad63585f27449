"""`SharedBodies`: the long answers that wait for their clients, with one copy of equal ones.

When a large service changes, all clients that wait for it get the same answer in the same moment.
"""

from collections.abc import Hashable


class SharedBodies:
    """Knows which client waits for which body."""

    def __init__(self) -> None:
        self._of_clients: dict[Hashable, bytes] = {}
        self._copies: dict[bytes, tuple[bytes, int]] = {}
        """For each body, the one copy of it and the number of its clients."""

    def __len__(self) -> int:
        """Return the number of different bodies."""
        return len(self._copies)

    @property
    def size(self) -> int:
        """The total bytes of the different bodies."""
        return sum(map(len, self._copies))

    def hold(self, client: Hashable, body: bytes) -> bytes:
        """Return the copy of `body` that the client should keep."""
        copy, clients = self._copies.get(body, (body, 0))
        self._copies[copy] = (copy, clients + 1)
        self._of_clients[client] = copy
        return copy

    def release(self, client: Hashable) -> None:
        """Undo a client's `hold`, if there was one."""
        copy = self._of_clients.pop(client, None)
        if copy is not None:
            if clients := self._copies[copy][1] - 1:
                self._copies[copy] = copy, clients
            else:
                del self._copies[copy]

    def share(self, client: Hashable) -> float:
        """Return a client's part of `size`. The server cuts off the clients that cost the most."""
        copy = self._of_clients.get(client)
        return 0 if copy is None else len(copy) / self._copies[copy][1]
