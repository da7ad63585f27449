"""Untrusted strings in a line of output, and suggestions for misspelt names.

An escaped string can neither forge another line nor control a terminal.
"""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

SHOWN_MAX = 128
"""Characters of an untrusted name that the log shows."""


def escape_line(text: str) -> str:
    r"""Escape every character that is not printable: a newline becomes `\n`."""
    if text.isprintable():
        return text
    return "".join([char if char.isprintable() else _escaped(char) for char in text])


def shown(name: str) -> str:
    """Quote an untrusted name for the log, cut to `SHOWN_MAX` characters."""
    return repr(cut(name))


def cut(name: str, length: int = SHOWN_MAX) -> str:
    """Cut an untrusted name to `length` characters."""
    return name if len(name) <= length else name[: length - 1] + "…"


def escape_lines(text: str) -> str:
    """Escape as `escape_line` does, but keep newlines and tabs."""
    return "\n".join(["\t".join(map(escape_line, line.split("\t"))) for line in text.split("\n")])


def readable(text: str) -> str:
    """Return a string from the network with U+FFFD for bytes that are not UTF-8.

    JSON and Prometheus refuse strings with such bytes.
    """
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def nearest(name: str, known: "Iterable[str]", *, cutoff: float = 0.6) -> str:
    """Return the known name that is most similar to `name`, or an empty string.

    `cutoff` is the least similarity, from 0 to 1.
    """
    # Imported here because only a mistake needs it, and the import takes some milliseconds.
    from difflib import get_close_matches

    return next(iter(get_close_matches(name, list(known), 1, cutoff)), "")


def _escaped(char: str) -> str:
    # A byte that was not UTF-8 arrives as a lone surrogate that holds the byte.
    if "\udc80" <= char <= "\udcff":
        return f"\\x{ord(char) - 0xDC00:02x}"
    return char.encode("unicode_escape").decode()
