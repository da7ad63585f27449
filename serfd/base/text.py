"""Checks, escapes and shortens untrusted text for output, and suggests names for typos.

An escaped string can neither forge another line nor control a terminal.
"""

import codecs
lazy from collections.abc import Iterable, Sequence
lazy from difflib import get_close_matches

SHOWN_MAX = 128
"""Characters of an untrusted name that the log shows."""

NAMES_SHOWN = 5
"""Names of a list that a message shows by default."""

ANY_TEXT = "serfd.any_text"
"""An error handler for encoding UTF-8: `surrogateescape`, with U+FFFD for half a character."""

_HALF_CHARACTERS = dict.fromkeys([*range(0xD800, 0xDC80), *range(0xDD00, 0xE000)], "\ufffd")
"""A table for `str.translate`: the surrogates, but not those in which `surrogateescape` keeps
bytes."""
_NOT_PRINTABLE = (
    (0x0000, 0x001F),  # control characters
    (0x007F, 0x009F),  # more of them
    (0x2028, 0x202E),  # line and paragraph separators; embeddings and overrides of direction
    (0x2066, 0x206F),  # isolates of direction; deprecated controls
    (0xD800, 0xDFFF),  # surrogates, which stand for bytes that were not UTF-8
    (0xFDD0, 0xFDEF),  # noncharacters, like the last two code points of each plane
    (0xFEFF, 0xFEFF),  # the byte order mark
    (0xFFF9, 0xFFFB),  # controls for annotations
)


def is_printable(text: str) -> bool:
    """Whether text can neither break nor reorder a line, nor control a terminal.

    Unlike `str.isprintable`, this is the same in every version of Python. It admits all spaces,
    joiners, and the characters of future versions of Unicode.
    """
    # Only a shortcut: no version of Python admits a character that the rule refuses.
    return text.isprintable() or all(map(_is_printable_character, set(text)))


def escape_line(text: str) -> str:
    r"""Escape every character that is not printable: a newline becomes `\n`."""
    if is_printable(text):
        return text
    return "".join([char if is_printable(char) else _escaped(char) for char in text])


def shown(name: str) -> str:
    """Quote an untrusted name for the log, cut to `SHOWN_MAX` characters."""
    return repr(cut(name))


def cut(name: str, length: int = SHOWN_MAX) -> str:
    """Cut an untrusted name to `length` characters."""
    return name if len(name) <= length else name[: length - 1] + "…"


def some_names(names: "Sequence[str]", most: int = NAMES_SHOWN) -> str:
    """Return the first names of a list and how many follow, as in `n1, n2, n3 and 7 more`."""
    more = f" and {len(names) - most} more" if len(names) > most else ""
    return ", ".join(names[:most]) + more


def escape_lines(text: str) -> str:
    """Escape as `escape_line` does, but keep newlines and tabs."""
    return "\n".join(["\t".join(map(escape_line, line.split("\t"))) for line in text.split("\n")])


def readable(text: str) -> str:
    """Return a string with U+FFFD for bytes that are not UTF-8, and for halves of characters.

    JSON and Prometheus refuse strings with either.
    """
    return text.encode("utf-8", ANY_TEXT).decode("utf-8", "replace")


def without_half_characters(text: str) -> str:
    r"""Return a string with U+FFFD for each lone surrogate that does not hold a byte.

    `json.loads` makes one of `"\ud83d"`, which JavaScript writes when it cuts an emoji in half.
    Even `surrogateescape` cannot encode it.
    """
    return text if text.isascii() else text.translate(_HALF_CHARACTERS)


def error_message(error: object) -> str:
    """Return an exception's message. A plugin's `__str__` may raise; this function does not."""
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - the caller is reporting another error
        return "str() has failed"


def error_text(error: BaseException) -> str:
    """Return an exception's type and message, as in "OSError: no route"."""
    return f"{type(error).__name__}: {error_message(error)}"


def nearest(name: str, known: "Iterable[str]", *, cutoff: float = 0.6) -> str:
    """Return the known name that is most similar to `name`, or an empty string.

    `cutoff` is the least similarity, from 0 to 1.
    """
    return next(iter(get_close_matches(name, list(known), 1, cutoff)), "")


def _is_printable_character(char: str) -> bool:
    code = ord(char)
    for first, last in _NOT_PRINTABLE:
        if code <= last:
            return code < first
    return code & 0xFFFF < 0xFFFE


def _escaped(char: str) -> str:
    # A byte that was not UTF-8 arrives as a lone surrogate that holds the byte.
    if "\udc80" <= char <= "\udcff":
        return f"\\x{ord(char) - 0xDC00:02x}"
    # Not with the codec `unicode_escape`, whose module an upgrade of Python may have taken away.
    return ascii(char)[1:-1]


def _encode_rest(error: UnicodeError) -> tuple[bytes, int]:
    """Return the bytes of a string from its first lone surrogate on, and the string's length.

    One call for each surrogate would take quadratic time.
    """
    assert isinstance(error, UnicodeEncodeError)
    rest = without_half_characters(error.object[error.start :])
    return rest.encode("utf-8", "surrogateescape"), len(error.object)


codecs.register_error(ANY_TEXT, _encode_rest)


def function_name(function: object) -> str:
    """Return a callable's name for the log. Its repr could show a secret among its arguments."""
    unbound = getattr(function, "func", function)  # of a `partial`
    return getattr(function, "__name__", "") or getattr(unbound, "__name__", type(unbound).__name__)
