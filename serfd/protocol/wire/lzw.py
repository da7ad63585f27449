"""Go's LZW: least significant bit first, 8 bit literals, codes of 9 to 12 bits.

Real agents compress every stream and most gossip with it (spec/gossip 3.2). No library writes this
variant, so it is implemented here, with few Python operations per code: codes are cut in batches
out of a large integer, and the table contains complete strings.
"""

from collections.abc import Iterator

from serfd.base.errors import WireError

_CLEAR = 256
_END = 257
_WIDTH_MIN = 9
_WIDTH_MAX = 12
_TABLE_MAX = 1 << _WIDTH_MAX
_NOTHING = -1
"""Instead of a code: no byte has been read since the last clear."""

_BATCH = 64
"""Codes decompressed between two checks of the limit; up to 250 kB may be produced beyond it."""

_BLOCK = 512
"""Compressed bytes in one integer; shifting longer integers costs more than the loop saves."""

_FIRST = slice(1)
"""Selects the first byte of a string, as bytes."""

_START = [bytes((literal,)) for literal in range(256)] + [b"", b""]
"""The table after a clear, with empty strings at the two codes that are not data."""

_WRITER_MAX = 4095
"""The writer clears its table once it has assigned the code below this one."""

_RUNS = ((9, 0, 255), (10, 255, 767), (11, 767, 1791), (12, 1791, 3839))
"""Widths of the codes between two clears, each with the range of positions that have it; the clear
or end code counts too."""


def compress(data: bytes) -> bytes:
    """Compress `data` into exactly the bytes that Go's writer makes (spec/gossip 3.2)."""
    packed = bytearray()
    bits = count = 0
    for codes in _matches(data):
        for width, start, stop in _RUNS:
            run = codes[start:stop]
            for block in range(0, len(run), _BATCH):
                for code in run[block : block + _BATCH]:
                    bits |= code << count
                    count += width
                whole = count >> 3
                packed += (bits & (1 << 8 * whole) - 1).to_bytes(whole, "little")
                bits >>= 8 * whole
                count &= 7
    if count:
        packed.append(bits)
    return bytes(packed)


def _matches(data: bytes) -> Iterator[list[int]]:
    """Yield the codes for `data` in lists, each of which ends with a clear or the end code."""
    yield [_CLEAR]
    codes: list[int] = []
    table: dict[int, int] = {}
    newest = _END
    code = _NOTHING
    for byte in data:
        if code == _NOTHING:
            code = byte
            continue
        # A string is identified by the code of all its bytes but the last, and the last byte.
        string = code << 8 | byte
        longer = table.get(string)
        if longer is not None:
            code = longer
            continue
        codes.append(code)
        code = byte
        newest += 1
        if newest < _WRITER_MAX:
            table[string] = newest
            continue
        codes.append(_CLEAR)
        yield codes
        codes = []
        table = {}
        newest = _END
    if code != _NOTHING:
        codes.append(code)
        # The last code counts like any other: it can widen the end code, or cause a clear.
        if newest + 1 == _WRITER_MAX:
            codes.append(_CLEAR)
            yield codes
            codes = []
    codes.append(_END)
    yield codes


def decompress(data: bytes, *, limit: int) -> bytes:
    """Decompress `data`, which contains the end code; bytes after that are ignored.

    Raises WireError if the result has more than `limit` bytes, or `data` an invalid code or no end.
    """
    decompressor = Decompressor(limit)
    result = decompressor.feed(data)
    if not decompressor.finished:
        raise WireError("compressed data without an end code")
    return result


class Decompressor:
    """Decompresses bytes that arrive in pieces of any size, to at most `limit` bytes in all."""

    __slots__ = ("_bits", "_count", "_last", "_limit", "_room", "_table", "_width", "finished")

    def __init__(self, limit: int) -> None:
        self.finished = False
        """Whether the end code has been read; later bytes are ignored."""
        self._limit = limit
        self._room = limit
        self._bits = 0
        self._count = 0
        """How many bits of input wait in the integer `_bits`, the earliest lowest."""
        self._clear()

    def feed(self, data: bytes) -> bytes:
        """Add `data` and decompress all complete codes.

        Raises WireError over the limit or for an invalid code; do not feed any more after that.
        """
        result = []
        for start in range(0, len(data), _BLOCK):
            block = data[start : start + _BLOCK]
            self._bits |= int.from_bytes(block, "little") << self._count
            self._count += 8 * len(block)
            while not self.finished:
                codes = self._next_codes()
                if not codes:
                    break
                result.append(self._strings(codes))
        return b"".join(result)

    def _clear(self) -> None:
        self._table = _START.copy()
        self._width = _WIDTH_MIN
        self._last = b""

    def _next_codes(self) -> list[int]:
        """Return the next complete codes, all of the current width; none if bits are missing."""
        width = self._width
        count = min(self._count // width, _BATCH)
        if not self._last:
            count = min(count, 1)
        elif len(self._table) < _TABLE_MAX:
            # From the second code after a clear, each code adds an entry to the table. The width
            # grows as soon as there is an entry that no code of this width can name.
            count = min(count, (1 << width) - len(self._table))
        chunk = self._bits & (1 << count * width) - 1
        mask = (1 << width) - 1
        return [chunk >> shift & mask for shift in range(0, count * width, width)]

    def _strings(self, codes: list[int]) -> bytes:
        """Return the bytes of `codes` up to the first clear or end, and remove those codes."""
        table = self._table
        last = self._last
        strings = []
        for code in codes:
            try:
                string = table[code]
            except IndexError:
                # The next code is the only one that may be used before its entry is complete.
                if code != len(table) or not last:
                    raise WireError(f"compressed data with the invalid code {code}") from None
                string = last + last[_FIRST]
            if not string:
                break
            strings.append(string)
            if last and len(table) < _TABLE_MAX:
                table.append(last + string[_FIRST])
            last = string
        self._last = last
        self._take(len(strings))
        if len(strings) < len(codes):
            self._take(1)
            if codes[len(strings)] == _END:
                self.finished = True
            else:
                self._clear()
        elif len(table) == 1 << self._width and self._width < _WIDTH_MAX:
            self._width += 1
        result = b"".join(strings)
        self._room -= len(result)
        if self._room < 0:
            raise WireError(f"compressed data of more than {self._limit} bytes")
        return result

    def _take(self, codes: int) -> None:
        bits = codes * self._width
        self._bits >>= bits
        self._count -= bits
