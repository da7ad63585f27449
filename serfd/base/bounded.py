"""`BoundedMap`, which cannot outgrow its limit, and `Sizes`, which lists a node's limited state."""

from collections import OrderedDict
from collections.abc import Callable, Sized


class BoundedMap[K, V](OrderedDict[K, V]):
    """A mapping of at most `limit` entries. One more entry pushes out the oldest.

    As in any dict, a key that gets a new value keeps its place; `renew` makes it the newest. To
    refuse new entries instead of losing old ones, check `is_full` first.
    """

    def __init__(self, limit: int) -> None:
        super().__init__()
        self.limit = limit

    @property
    def is_full(self) -> bool:
        """Whether a new key would push out the oldest."""
        return len(self) >= self.limit

    def __setitem__(self, key: K, value: V) -> None:
        """Set the value, and drop the oldest entry if there are too many now."""
        super().__setitem__(key, value)
        if len(self) > self.limit:
            self.popitem(last=False)

    def renew(self, key: K, value: V) -> None:
        """Set the value, and make its entry the last to be pushed out."""
        self.pop(key, None)
        self[key] = value


class Sizes:
    """The collections of one node that input from the network can make grow, with their limits.

    The simulator checks that no size exceeds its limit.
    """

    __slots__ = ("_gauges",)

    def __init__(self) -> None:
        self._gauges: dict[str, tuple[Sized | Callable[[], int], int | Callable[[], int]]] = {}

    def mapping[K, V](self, what: str, limit: int) -> BoundedMap[K, V]:
        """Return a new `BoundedMap` whose size is reported under the name `what`."""
        mapping: BoundedMap[K, V] = BoundedMap(limit)
        self.add(what, mapping, limit)
        return mapping

    def add(
        self, what: str, size: Sized | Callable[[], int], limit: int | Callable[[], int]
    ) -> None:
        """Report a size whose limit the caller enforces.

        `size` is a collection that is never replaced by another, or a function that measures.
        """
        assert what not in self._gauges, what
        self._gauges[what] = size, limit

    def read(self) -> dict[str, tuple[int, int]]:
        """Return each size and its limit, by name."""
        return {
            what: (size() if callable(size) else len(size), limit() if callable(limit) else limit)
            for what, (size, limit) in self._gauges.items()
        }
