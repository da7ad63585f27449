"""Go's regular expressions, in linear time and bounded memory (spec/serf 11, spec/rpc 4).

Patterns, such as a query's filters on tags, may come from the network. RE2 matches them if it is
installed, and otherwise Rust's engine (`rust_regex`). Only the latter installs everywhere, but its
first pattern adds 9 MiB to a daemon instead of 2.5, and it allows about half as many repetitions.
"""

import re
from collections.abc import Callable, Hashable, Iterator
from contextlib import suppress
from functools import cache, lru_cache
from typing import Any

# The launcher of `run_as` needs no `CompileBudget`, and every node has imported these two.
lazy from serfd.base.bounded import BoundedMap
lazy from serfd.base.limits import Bucket, Rates
lazy from serfd.protocol.serf.rust_regex import compile_rewritten, rewritten

PATTERN_MAX = 1024
"""Bytes of a pattern."""
PRICE_MAX = 0.004
"""Seconds that compiling one pattern may take, by its `price`; a more expensive pattern is refused
without being compiled."""
MEMORY_MAX = 64 << 10
"""Bytes that one compiled pattern may take; RE2 then matches slower, but in linear time."""
KEPT_MAX = 128
"""Patterns that are kept for the next use: compiled, or the reason why they are invalid."""
ASKER_RATE = 0.01
ASKER_BURST = 0.004
"""Seconds of compiling that the patterns of one asker may take, per second and in one moment."""
ALL_RATE = 0.03
ALL_BURST = 0.008
"""The same for all askers together."""

_TOO_LARGE = "pattern too large - compile failed"  # RE2's words
_REPEAT = re.compile(rb"\{([0-9]{1,4}),?([0-9]{0,4})\}")
_SIMPLE = re.compile(r"(?:[\w-]|\\\.|\[(?:\w-\w|[\w./+@])++-?\])++[*+]?", re.ASCII)
"""Matches a simple pattern: ASCII characters and sets, of which only the last may be repeated, as
in `[a-z][a-z0-9-]*`. Such a pattern means the same to Python's `re`, and leaves it nothing to
backtrack into."""
_SIMPLE_MAX = 64
"""Characters of a simple pattern, so that `re` compiles it well within `PRICE_MAX`."""


class PatternTooLong(ValueError):
    """A pattern of more than `PATTERN_MAX` bytes."""


def price(pattern: bytes) -> float:
    """Estimate the seconds that it takes to compile a pattern, or to find that it is invalid.

    Unicode classes and counted repetitions are expensive: a kilobyte of them takes 30 ms. The node
    has no clock with which to measure the time.
    """
    classes = pattern.count(b"\\p") + pattern.count(b"\\P")
    micros = 50 + 2 * len(pattern) + 200 * classes
    for least, most in _REPEAT.findall(pattern):
        micros += 30 + 4 * int(most or least)
    if b"(?" in pattern:
        # Possibly `(?i)`: classes and sets are then folded.
        micros += 100 * (classes + pattern.count(b"["))
    return micros * 1e-6


class CompileBudget:
    """Limits the time that one node spends compiling the patterns of other nodes' queries.

    A pattern costs only once; then it is remembered, even if it was refused. Each node has a memory
    of its own, apart from the cache of the process, so that its decisions depend on its inputs
    alone.
    """

    def __init__(self, *, bursts: int = 1) -> None:
        """Allow this many times the usual burst."""
        self._askers = Rates(ASKER_RATE, ASKER_BURST * bursts)
        self._all = Bucket(ALL_RATE, ALL_BURST * bursts)
        self._paid: BoundedMap[bytes, None] = BoundedMap(KEPT_MAX)

    def pay(self, pattern: bytes, asker: Hashable, now: float) -> bool:
        """Return whether a pattern of `asker` may be compiled at `now` (monotonic seconds)."""
        if pattern in self._paid:
            self._paid.move_to_end(pattern)
            return True
        for cost in _compile_costs(pattern):
            if not (self._askers.of(asker).take(now, cost) and self._all.take(now, cost)):
                return False
        self.allow(pattern)
        return True

    def allow(self, pattern: bytes) -> None:
        """A pattern may be compiled at no cost, because this node's owner uses it."""
        self._paid[pattern] = None


def matcher(pattern: str, *, whole: bool) -> Callable[[str], bool]:
    """Return a function that tests a string: all of it with `whole`, otherwise any part.

    Raises PatternTooLong, and ValueError for a pattern that is invalid or takes too long to
    compile.
    """
    encoded = _checked(pattern)
    if is_word(pattern):
        return pattern.__eq__ if whole else lambda value: pattern in value
    if _is_anchored_word(pattern):
        return pattern[1:-1].__eq__
    # Most patterns of jobs' arguments are simple, and so need no engine either.
    if whole and len(pattern) <= _SIMPLE_MAX and _SIMPLE.fullmatch(pattern):
        with suppress(re.error):  # the engine explains a range such as `z-a`
            simple = re.compile(pattern)
            return lambda value: simple.fullmatch(value) is not None
    return _test(encoded, whole=whole)


def rpc_matcher(pattern: str) -> Callable[[str], bool]:
    """Like `matcher`, for Serf's RPC, which anchors without brackets: `a|b` becomes `^a|b$`."""
    encoded = _checked(pattern)
    if is_word(pattern):
        return pattern.__eq__
    if pattern == ".*":  # every `serfctl query` sends this, so it must need no engine
        return lambda value: "\n" not in value
    try:
        return _test(b"^" + encoded + b"$", whole=False)
    except ValueError as error:
        raise ValueError(str(error).replace(f"^{pattern}$", pattern)) from None


def _checked(pattern: str) -> bytes:
    encoded = pattern.encode("utf-8", "surrogateescape")
    if len(encoded) > PATTERN_MAX:
        raise PatternTooLong(
            f"a regular expression of {len(encoded)} bytes, at most {PATTERN_MAX} are possible"
        )
    if price(encoded) > PRICE_MAX:
        raise ValueError(_TOO_LARGE)
    return encoded


def is_word(pattern: str) -> bool:
    """Whether a pattern is a plain word, as most are. Those need no engine, which takes 3 MB."""
    return pattern.replace("-", "").replace("_", "").isalnum()


def _is_anchored_word(pattern: str) -> bool:
    """Whether a pattern is like `^db$`, which clients make of a query's filter `db`."""
    return pattern[:1] == "^" and pattern[-1:] == "$" and is_word(pattern[1:-1])


def _test(pattern: bytes, *, whole: bool) -> Callable[[str], bool]:
    result = compiled(pattern, whole=whole)
    if isinstance(result, str):
        raise ValueError(result)
    # Bytes, because a name from the network may not be valid UTF-8.
    return lambda value: bool(result(value.encode("utf-8", "surrogateescape")))


def _compile_costs(pattern: bytes) -> Iterator[float]:
    """Yield the seconds that a pattern costs: its `price`, then any more that Rust needs.

    Work over `PRICE_MAX` is not done, so it is free.
    """
    first = price(pattern)
    if first > PRICE_MAX:
        return
    yield first
    text = pattern.decode("utf-8", "replace")
    if not (is_word(text) or _is_anchored_word(text)) and _re2() is None:
        with suppress(ValueError):
            total = rewritten(pattern)[1]
            if first < total <= PRICE_MAX:
                yield total - first


@lru_cache(KEPT_MAX)
def compiled(pattern: bytes, *, whole: bool) -> Callable[[bytes], object] | str:
    """Return a function that tests a value, or as a string why the pattern is invalid.

    Both are kept: to find out again that a pattern is invalid would take as long.
    """
    if (re2 := _re2()) is None:
        try:
            text, cost = rewritten(pattern)
            return compile_rewritten(text, whole=whole) if cost <= PRICE_MAX else _TOO_LARGE
        except ValueError as error:
            return str(error)
    options = re2.Options()
    options.max_mem = MEMORY_MAX
    options.log_errors = False
    options.never_capture = True
    try:
        result: re.Pattern[bytes] = re2.compile(pattern, options)
    except re2.error as error:
        return str(error.args[0], "utf-8", "replace")
    return result.fullmatch if whole else result.search


@cache
def _re2() -> Any:
    """Import RE2, the extra `patterns`; None if it is not installed."""
    try:
        import re2
    except ImportError:
        return None
    return re2
