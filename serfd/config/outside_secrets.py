"""Hides the secrets of [from_env] and [from_file] in what plugins and checks log and report.

`redaction.redacted` hides all known secrets, but sees mainly errors. Those from variables and files
are also hidden in other texts, such as the output of a program that quotes its arguments.
`redaction.remember_secrets` keeps this module up to date.
"""

import re
from collections.abc import Callable, Collection, Sequence

from serfd.config.outside import outside_texts

HIDDEN = "<hidden>"
LENGTH_MIN = 8
"""Characters of the shortest value that is hidden. Shorter ones occur in texts by chance."""

# A word that may be a piece of a secret. It ends at a space, a quote or an ellipsis, and does not
# include final dots or colons, which may mark a cut or belong to the sentence.
_WORD = r"""[^\s'"…]*[^\s'"….:]"""
_CHOICE = r"""(?:(?:true|false)(?=[^\w\s]*(?:\s|$))|"[a-z_-]+"|'[a-z_-]+')"""
_NO_MODULE = r"No module named '[A-Za-z_.]+\d?'"
_FROM_SOURCE = re.compile(
    rf"({_NO_MODULE}"
    r"|expected one of [a-z_]+(?:, [a-z_]+)+(?=$|[\s.;])"
    rf"|(?:must be|only string is|expected one of|did you mean) {_CHOICE}(?:(?:,| or) {_CHOICE})*)"
)
"""Matches the phrases in which an error quotes source code. A secret may have the same words by
chance, as `redis://…` has the name of its library. Only names of a usual form count."""
_ORDINARY_WORDS = ("services", "instances")
"""serfd logs these words, and Slack's URLs and `aws ec2 describe-instances` have them by chance.
Any other word may be a token, such as the topic in a URL of ntfy."""

_longest_first: list[str] = []
"""The secrets, in an order in which none is replaced before another that contains it."""
_whole_longest_first: list[str] = []
"""Likewise, the `WholeSecret`s."""


class WholeSecret(str):
    """A secret from outside as it was given, or the password in its URL; not just a word of it.

    Only `output_without_secrets` hides these. Other texts keep a URL's host, and lose its words.
    """


def set_outside_secrets(lists: Collection[list[str]]) -> None:
    """Take the `OutsideText`s and `WholeSecret`s in these lists as the secrets of this process."""
    _longest_first[:] = sorted(outside_texts(*lists), key=len, reverse=True)
    whole = (secret for secrets in lists for secret in secrets if isinstance(secret, WholeSecret))
    _whole_longest_first[:] = sorted(whole, key=len, reverse=True)


def without_outside_secrets(text: str) -> str:
    """Return `text` without the secrets, also where it is cut in the middle of one."""
    if not _longest_first:
        return text
    return sparing_source_words(_hide_pieces, without_whole(_longest_first, text))


def output_without_secrets(output: bytes) -> bytes:
    """Return a program's output without the whole secrets, and with all other bytes as they are.

    Pieces stay, because other programs read the output: a secret URL may have the word `staging`.
    """
    if not _whole_longest_first:
        return output
    text = output.decode(errors="surrogateescape")
    return without_whole(_whole_longest_first, text).encode(errors="surrogateescape")


def without_whole(secrets: Sequence[str], text: str) -> str:
    """Hide these secrets in their order, except where one is the name of a missing module."""
    for secret in secrets:
        if secret in text:
            pattern = f"{re.escape(secret)}|({_NO_MODULE})"
            text = re.sub(pattern, lambda found: found[1] or HIDDEN, text)
    return text


def sparing_source_words(hide: Callable[[str], str], text: str) -> str:
    """Apply `hide` to a text, except where that names a missing module or the allowed values."""
    parts = _FROM_SOURCE.split(text)
    parts[::2] = map(hide, parts[::2])
    return "".join(parts)


def _hide_pieces(text: str) -> str:
    return re.sub(_WORD, _unless_part_of_secret, text)


def _unless_part_of_secret(found: re.Match[str]) -> str:
    word = found[0]
    is_part = len(word) >= LENGTH_MIN and any(word in secret for secret in _longest_first)
    return HIDDEN if is_part and word not in _ORDINARY_WORDS else word
