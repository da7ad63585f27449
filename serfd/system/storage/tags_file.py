"""This node's tags on disk, in Serf's format: a JSON object of strings (spec/agent 9)."""

import json
import logging
import re
from collections.abc import Mapping

from serfd.base.errors import ConfigError
from serfd.base.user_files import read_text, syntax_hint

_SHOWN_MAX = 60
"""Characters of a tag's name that an error shows."""

_SPECIAL = re.compile('["\\\\\x00-\x1f<>&\u2028\u2029\ud800-\udfff]')
"""Matches the characters that Go's JSON encoder escapes, and bytes that were not UTF-8."""
_SURROGATE = re.compile("[\ud800-\udfff]")
_SHORT = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t"}

_log = logging.getLogger("serfd.agent")


def load_tags(file: str) -> dict[str, str]:
    """Read the tags from the file; without a file there are none. Raises ConfigError."""
    try:
        tags = _decode(read_text(file, errors="replace"))
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise ConfigError(f"tags_file {file}: {error.strerror}") from None
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"tags_file {file}: Failed to decode tags file: {error}") from None
    if "\ufffd" in str(tags):
        _log.warning("tags_file %s has bytes that are not UTF-8, which were replaced", file)
    _log.info("Restored %d tag(s) from %s", len(tags), file)
    return tags


def encode_tags_file(tags: Mapping[str, str]) -> bytes:
    """Return the content of the file, byte for byte as Serf writes it."""
    lines = ",\n".join(f"  {_quoted(key)}: {_quoted(tags[key])}" for key in sorted(tags))
    return f"{{\n{lines}\n}}".encode() if tags else b"{}"


def _decode(text: str) -> dict[str, str]:
    try:
        found = json.loads(text) if text.strip() else None
    except json.JSONDecodeError as error:
        raise ValueError(f"{error}{syntax_hint(text, error.pos)}") from None
    if found is None:
        return {}
    if not isinstance(found, dict):
        raise ValueError("expected a JSON object of strings")
    return {_unicode(key): _unicode(value, of=key) for key, value in found.items()}


def _unicode(text: object, *, of: str = "") -> str:
    if text is None:
        return ""
    if not isinstance(text, str):
        raise ValueError(f"expected a string for the tag {of[:_SHOWN_MAX]!r}")
    return _SURROGATE.sub("\ufffd", text)


def _quoted(text: str) -> str:
    """Quote a string as Go does; bytes that are not UTF-8 are replaced."""
    return f'"{_SPECIAL.sub(_escape, text)}"'


def _escape(special: re.Match[str]) -> str:
    char = special[0]
    return _SHORT.get(char) or f"\\u{0xFFFD if _SURROGATE.match(char) else ord(char):04x}"
