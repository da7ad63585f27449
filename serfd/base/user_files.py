"""Reads the text files that users supply, in the encodings that editors and shells use."""

import codecs
import os
lazy import pwd
lazy import unicodedata

SIZE_MAX = 1 << 20
"""The most bytes of a tags, keyring or secret file."""
VALUES_MAX = 2_000_000
"""The most values in a configuration file: more than the addresses that fit into the largest
one."""

# `json.detect_encoding` would guess if there is no mark, and its import takes serfctl 10 ms.
# UTF-32 comes first, because its little-endian mark starts with that of UTF-16.
_MARKS = {
    codecs.BOM_UTF32_LE: "UTF-32-LE",
    codecs.BOM_UTF32_BE: "UTF-32-BE",
    codecs.BOM_UTF16_LE: "UTF-16-LE",
    codecs.BOM_UTF16_BE: "UTF-16-BE",
    codecs.BOM_UTF8: "UTF-8",
    b"": "UTF-8",
}
_LITTER = ("._", ".#", ".~lock.", "~$")
"""How the names of macOS's attribute files and of editors' lock files start."""


def read_text(
    path: str | os.PathLike[str], *, size_max: int = SIZE_MAX, errors: str = "strict"
) -> str:
    """Read a file in UTF-8, or in the encoding that its byte order mark names.

    Raises OSError, and ValueError with the cause, which shows nothing of the content.
    """
    with open(path, "rb") as file:
        return decode(file.read(size_max + 1), size_max=size_max, errors=errors)


def decode(content: bytes, *, size_max: int = SIZE_MAX, errors: str = "strict") -> str:
    """Decode the content of a file as `read_text` does. `errors` is that of `bytes.decode`."""
    if len(content) > size_max:
        raise ValueError(f"longer than {size_max} bytes")
    mark = next(filter(content.startswith, _MARKS))
    content = content[len(mark) :]
    encoding = _MARKS[mark]
    if not mark and b"\0" in content[:4]:
        raise ValueError("not UTF-8 text: it is binary, or UTF-16 without a byte order mark")
    try:
        return content.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(
            f"not {encoding} text: line {line} has another encoding; save the file as UTF-8"
        ) from None


def check_value_count(count: int) -> None:
    """Raise ValueError if a configuration file has too many values to be parsed."""
    if count > VALUES_MAX:
        raise ValueError(f"not a configuration: it has more than {VALUES_MAX:,} values")


def why_unreadable(error: Exception) -> str:
    """Return the cause of an error in reading a file, without the file's name."""
    if not isinstance(error, OSError):
        return str(error)
    if isinstance(error, FileNotFoundError) and os.path.islink(error.filename or ""):
        return f"it is a link to {os.path.realpath(error.filename)}, which does not exist"
    if isinstance(error, PermissionError) and isinstance(error.filename, str | os.PathLike):
        closed = _closed_part(os.fspath(error.filename))
        user = user_name(os.geteuid())
        return f"{error.strerror} for the user {user}; check the group and mode of {closed}"
    return str(error.strerror)


def user_name(user: int) -> str:
    """Return the name of a user, or its number if it has no name."""
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)


def _closed_part(path: str) -> str:
    """Return the directory that keeps this process from a path, or else the path or its target."""
    path = os.path.realpath(path)
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    return path


def syntax_hint(text: str, at: int) -> str:
    """Name a common slip at the position of a JSON or TOML syntax error; empty if there is none."""
    before = text[:at].rstrip()
    rest = text[at:]
    if not rest[:1].isascii():
        return f" (found {unicodedata.name(rest[0], ascii(rest[0]))})"
    if rest.startswith(("//", "/*", "#")):
        return " (found a comment)"
    # A parser may point at the comma or behind it.
    if "," in (before[-1:], rest[:1]) and rest.removeprefix(",").lstrip().startswith(("]", "}")):
        return " (found a trailing comma)"
    return ""


def trimmed(value: str) -> str:
    """Return a value that was copied from a file without its byte order mark and final line end."""
    return value.removeprefix("\ufeff").rstrip("\r\n")


def is_litter(name: str) -> bool:
    """Whether an editor or macOS has left a file of this name beside the user's own."""
    return name.startswith(_LITTER)
