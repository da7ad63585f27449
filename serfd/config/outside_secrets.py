"""Hides the secrets of [from_env] and [from_file] in what plugins and checks log and report.

`redaction.redacted` hides all known secrets, but sees mainly errors. Those from variables and files
are also hidden in other texts, such as the output of a program that quotes its arguments.
`redaction.remember_secrets` keeps this module up to date.
"""

import re
from collections.abc import Iterable

from serfd.config.outside import outside_texts

HIDDEN = "<hidden>"
LENGTH_MIN = 8
"""Characters of the shortest value that is hidden. Shorter ones occur in texts by chance."""

# A word that may be a piece of a secret. It ends at a space, a quote or an ellipsis, and does not
# include final dots or colons, which may mark a cut or belong to the sentence.
_WORD = r"""[^\s'"…]*[^\s'"….:]"""

_longest_first: list[str] = []
"""The secrets, in an order in which none is replaced before another that contains it."""


def set_outside_secrets(lists: Iterable[list[str]]) -> None:
    """Take the `OutsideText`s in these lists as the secrets of this process."""
    _longest_first[:] = sorted(outside_texts(*lists), key=len, reverse=True)


def without_outside_secrets(text: str) -> str:
    """Return `text` without the secrets, also where it is cut in the middle of one."""
    if not _longest_first:
        return text
    for secret in _longest_first:
        text = text.replace(secret, HIDDEN)
    return re.sub(_WORD, _unless_part_of_secret, text)


def _unless_part_of_secret(found: re.Match[str]) -> str:
    word = found[0]
    is_part = len(word) >= LENGTH_MIN and any(word in secret for secret in _longest_first)
    return HIDDEN if is_part else word
