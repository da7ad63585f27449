"""Escapes the texts in a script's lines, so that none can pass for an address or another line.

Scripts split these lines with `read`, `awk`, `cut` or `xargs`. An escape has the form `%20`, since
`read` would drop a backslash, and `echo` would turn `\\t` into a tab again.
"""

import re

from serfd.system.handlers.script_event import ChangeLine, MemberLine

_ABSENT = "none"
_IN_TEXT = re.compile(r"[^ -~]|\\|%(?=[0-9A-Fa-f]{2})")
"""A `%` that looks like an escape gets one, so that a script can undo them all."""
_IN_NAME = re.compile(rf"""{_IN_TEXT.pattern}|[ '"*?\[]|\A[-+]""")
"""Names precede the address, so each must also stay one word, which `echo` and `set` do not take
for an option."""


def member_line(member: MemberLine) -> MemberLine:
    """Return a member's line with its texts escaped."""
    tags = {_text(key): _text(value) for key, value in member.tags.items()}
    return member._replace(name=_name(member.name), tags=tags)


def change_line(change: ChangeLine) -> ChangeLine:
    """Return an instance's line with its texts escaped."""
    return change._replace(
        service=_name(change.service),
        id=_name(change.id),
        member=_name(change.member),
        # An instance can be registered with such a host name, which programs take for an option.
        address=_ABSENT if change.address.startswith("-") else change.address,
        tags=[_text(tag) for tag in change.tags],
    )


def _name(name: str) -> str:
    return _IN_NAME.sub(_escaped, name) or _ABSENT


def _text(text: str) -> str:
    return _IN_TEXT.sub(_escaped, text)


def _escaped(found: re.Match[str]) -> str:
    char = found[0]
    if char.isprintable() and not char.isascii():
        return char
    return "".join(f"%{byte:02X}" for byte in char.encode("utf-8", "surrogateescape"))
