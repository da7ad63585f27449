"""What a client has sent and no command has read yet, taken out as whole MessagePack objects.

Until an object is complete, its bytes are only measured; then it is decoded in one piece. So a
client that never completes an object costs its bytes and nothing more, and the decoder never gets
an object that is truncated, deeply nested, or has too many entries.
"""

from typing import Final

import msgpack

from serfd.base.errors import SerfdError
from serfd.client.protocol import LIST_ENTRIES_MAX

UNREAD_MAX: Final = 1 << 20
"""Bytes from a client that no command has read yet, and therefore also the size of a request."""

UNREAD_BEFORE_AUTH_MAX: Final = 64 << 10
"""The same before the client has authenticated, or shaken hands if no key is set."""

NESTING_MAX: Final = 4
"""Levels of nested lists and maps. A request has two: its body, and a list or map in it."""

ITEMS_MAX: Final = LIST_ENTRIES_MAX
"""Entries of one list or map."""

VALUES_MAX: Final = 4096
"""Values in one object, including its lists, maps and their keys."""


class Undecodable(SerfdError):
    """The client sent bytes that are not MessagePack, or exceeded a limit."""


class IncompleteObject(Exception):
    """The next object has not arrived completely."""


class RequestBuffer:
    """The unread bytes of one client."""

    def __init__(self) -> None:
        self.unread_max = UNREAD_BEFORE_AUTH_MAX
        """The connection raises it when the client is trusted."""
        self._data = bytearray()
        self._next_value_at = 0
        """Beyond the data while a string is still arriving."""
        self._values_measured = 0
        self._values_left: list[int] = []
        """For each list and map around the next value, outermost first. A map's keys count too."""
        self._is_map_by_level: list[bool] = []

    @property
    def is_empty(self) -> bool:
        """Whether all bytes have been taken."""
        return not self._data

    def feed(self, data: bytes) -> None:
        """Add bytes from the client. Raises Undecodable if there are too many."""
        self._data += data
        self._check_size(len(self._data))

    def take(self) -> object:
        """Remove and return the next object.

        Raises Unfinished, or Undecodable, after which the buffer is useless.
        """
        if not self._measure():
            raise IncompleteObject
        whole = bytes(self._data[: self._next_value_at])
        del self._data[: self._next_value_at]
        self._next_value_at = self._values_measured = 0
        try:
            return msgpack.unpackb(
                whole, raw=False, unicode_errors="surrogateescape", strict_map_key=False
            )
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise Undecodable(f"not MessagePack: {error}") from None

    def _measure(self) -> bool:
        """Measure the next object as far as it has arrived; return whether it is complete.

        It goes on where the last call stopped, so that no byte is looked at twice.
        """
        data = self._data
        values_left = self._values_left
        forms = _FORMS
        at = self._next_value_at
        values = self._values_measured
        arrived = len(self._data)
        while (not values or values_left) and at < arrived:
            first = data[at]
            size, length_size, values_per_entry = forms[first]
            if length_size:
                if at + 1 + length_size > arrived:
                    break
                count = int.from_bytes(data[at + 1 : at + 1 + length_size])
                size += length_size if values_per_entry else length_size + count
            elif not size:
                raise Undecodable(f"not MessagePack: no value starts with the byte {first:#x}")
            else:
                count = first & 0x0F
            values += 1
            at += size
            if values_per_entry:
                self._enter(count, is_map=values_per_entry == 2)
            elif values_left:
                values_left[-1] -= 1
            while values_left and not values_left[-1]:
                values_left.pop()
                self._is_map_by_level.pop()
            if values > VALUES_MAX:
                raise Undecodable(f"more than {VALUES_MAX} values in one object")
        self._next_value_at = at
        self._values_measured = values
        self._check_size(at)
        return values > 0 and not values_left and at <= arrived

    def _enter(self, count: int, *, is_map: bool) -> None:
        """Go into a list or map of `count` entries."""
        values_left = self._values_left
        if count > ITEMS_MAX:
            raise Undecodable(f"a list or map of {count} entries: the limit is {ITEMS_MAX}")
        if len(values_left) == NESTING_MAX:
            raise Undecodable(f"lists or maps nested more than {NESTING_MAX} deep")
        if values_left:
            if self._is_map_by_level[-1] and not values_left[-1] % 2:
                raise Undecodable("not MessagePack: a list or map as the key of a map")
            values_left[-1] -= 1
        values_left.append(2 * count if is_map else count)
        self._is_map_by_level.append(is_map)

    def _check_size(self, size: int) -> None:
        if size > self.unread_max:
            raise Undecodable(f"a request of more than {self.unread_max} bytes")


def _forms() -> list[tuple[int, int, int]]:
    """Return how to measure a value, by its first byte.

    A row is: the size in bytes, without a length field and what it counts (0: no value starts with
    this byte); the size of the length field; and the values per entry, which are 1 for a list, 2
    for a map, and 0 for everything else.
    """
    forms = [(1, 0, 0)] * 0x80 + [(1, 0, 2)] * 0x10 + [(1, 0, 1)] * 0x10
    forms += [(1 + size, 0, 0) for size in range(0x20)]
    forms += [(1, 0, 0), (0, 0, 0), (1, 0, 0), (1, 0, 0)]  # nil, unused, false, true
    forms += [(1, 1, 0), (1, 2, 0), (1, 4, 0)]  # bytes
    forms += [(2, 1, 0), (2, 2, 0), (2, 4, 0)]  # ext, with a byte for its type
    forms += [(1 + size, 0, 0) for size in (4, 8)]  # floats
    forms += [(1 + size, 0, 0) for size in (1, 2, 4, 8)] * 2  # integers
    forms += [(2 + size, 0, 0) for size in (1, 2, 4, 8, 16)]  # ext of fixed sizes
    forms += [(1, 1, 0), (1, 2, 0), (1, 4, 0)]  # strings
    forms += [(1, 2, 1), (1, 4, 1), (1, 2, 2), (1, 4, 2)]  # lists, maps
    return forms + [(1, 0, 0)] * 0x20


_FORMS: Final = _forms()
assert len(_FORMS) == 0x100
