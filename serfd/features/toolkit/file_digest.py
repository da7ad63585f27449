"""The digest by which a generated file tells its versions apart.

Whatever renders the file writes any word of the digest's form, such as `BLANK`, and `Digests` fills
in the digits.
"""

import re
lazy from hashlib import sha256  # loads OpenSSL, 3.7 MiB, which a small plugin does not need

BLANK = b"serfd-digest-0000000000000000"

_DIGEST = re.compile(rb"serfd-digest-[0-9a-f]{16}")


def digests_in(content: bytes | None) -> list[str]:
    """Return the digests in a file's content, or in a program's answer."""
    return [digest.decode() for digest in _DIGEST.findall(content or b"")]


class Digests:
    """Gives each new version of one file a digest that no earlier version has had."""

    def __init__(self) -> None:
        self._last: tuple[bytes, bytes] = b"", b""
        """The hash of the last new content with a blank digest, and the digest that it got."""

    def filled_in(self, new: bytes, old: bytes | None) -> bytes:
        """Return the content `new` with its digest; `old` is the file's current content.

        The digest covers `old` too. Otherwise, if a file went from A to B and back to A, a program
        that still ran A while it loaded B would seem to be up to date.
        """
        blank = _DIGEST.sub(BLANK, new)
        key = sha256(blank).digest()
        found = None
        # If nothing but the digest would change, the file keeps the digest that it has.
        if old is not None and _DIGEST.sub(BLANK, old) == blank:
            found = _DIGEST.search(old)
        if found:
            self._last = key, found[0]
        elif key != self._last[0]:
            # Only new content gets a new digest. If `new` is the same as last time, `old` may
            # differ merely because a reload command has edited the file.
            digits = sha256(key + (old or b"")).hexdigest()[:16]
            self._last = key, f"serfd-digest-{digits}".encode()
        return _DIGEST.sub(self._last[1], blank)
