"""Durations in Go's syntax."""

_UNITS = {
    "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0,
}  # fmt: skip
"""Seconds. As in Go, both characters for micro are allowed: the sign µ and the Greek letter μ."""
_DURATION_MAX = 2**63 / 1e9
"""Seconds. Go counts nanoseconds in 64 bits."""
_LENGTH_MAX = 10_000
"""Characters. The time to parse a duration grows with the square of its length."""


class Seconds(float):
    """A duration. In files it is written `"500ms"`, `"10s"`, `"1h30m"`."""

    __slots__ = ()


class SignedSeconds(Seconds):
    """A duration that may have a sign, `"-1s"`, as in Serf; for settings that have a minimum."""

    __slots__ = ()


class DefaultSeconds(Seconds):
    """The default of a setting that does more if it is written out, even with the same value."""

    __slots__ = ()


class SecondsOrAuto(Seconds):
    """A duration, or `"auto"` for a setting whose default is more than a time."""

    __slots__ = ()


AUTO_SECONDS = SecondsOrAuto(-1.0)
"""What `"auto"` becomes. No written duration equals it."""


def decode_duration(kind: type, value: object) -> Seconds:
    """Return a duration of a table as `kind`; this is msgspec's `dec_hook`. Raises ValueError."""
    assert issubclass(kind, Seconds), kind
    if isinstance(value, Seconds):
        return kind(value)
    if kind is SecondsOrAuto and value == "auto":
        return AUTO_SECONDS
    if not isinstance(value, str):
        raise ValueError('must be a duration, such as "5s"')
    return kind(parse_duration(value, signed=kind is SignedSeconds))


def parse_duration(text: str, *, signed: bool = False) -> Seconds:
    """Parse a duration in Go's syntax: `"1h30m"` is 5400.0. Only a `signed` one may have a sign.

    Raises ValueError, which says what was expected.
    """
    if len(text) > _LENGTH_MAX:
        raise ValueError(f"{text[:20]!r} is too long for a duration, with {len(text)} characters")
    # Without regular expressions: serfctl uses this, and importing re would take 4 ms.
    rest = text[1:] if signed and text.startswith(("-", "+")) else text
    if rest == "0":
        return Seconds(0.0)
    total = 0.0
    while True:
        number, rest = _split_prefix(rest, "0123456789.")
        unit, rest = _split_prefix(rest, "nuµμmsh")
        try:
            total += float(number) * _UNITS[unit]
        except KeyError, ValueError:
            raise ValueError(
                f"{text!r} is not a duration like '500ms', '10s', '5m' or '24h'"
            ) from None
        if not rest:
            break
    if total >= _DURATION_MAX:
        raise ValueError(f"{text[:20]!r} is too long for a duration, at most 2562047h is allowed")
    return Seconds(-total if text.startswith("-") else total)


def _split_prefix(text: str, chars: str) -> tuple[str, str]:
    rest = text.lstrip(chars)
    return text[: len(text) - len(rest)], rest
