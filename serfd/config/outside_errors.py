"""Keeps the values of [from_env] and [from_file] out of errors, and names their lines instead.

The checks of serfd, of libraries and of plugins quote a value in many ways: whole, shortened,
escaped, or one entry of it. So this module relies on no particular message. It takes an error apart
at its quotes and ellipses, and hides each piece that occurs in a value.
"""

import re
from collections.abc import Iterable, Iterator, Set
from contextlib import contextmanager, suppress

from serfd.base.errors import ConfigError, InvalidTable, SerfdError
from serfd.config.files import with_line
from serfd.config.instance_fields import texts_in
from serfd.config.outside import OUTSIDE_TABLES, OutsideText, outside_texts
from serfd.config.outside_secrets import sparing_source_words
from serfd.config.redaction import HIDDEN, LENGTH_MIN

LINES_MAX = 8
"""The most lines that an error names. Each costs another reading of its file."""

_PIECE = rf"""{HIDDEN}|(?:(?!{HIDDEN})[^'"`…])+"""
"""Matches what is hidden already, or the text up to that, a quote or an ellipsis."""
_BARE_WORD = r"(?<=, not )[\w.+-]*\w|[^\s,;()[\]$]*[^\s,;()[\]$.:]"
"""Matches the number in `at most 5, not 9`, or any other word without its punctuation."""
_SURROUNDED = r"""(?P<quotes>"[^"]*"|'[^']*')|(?P<spaces>\s[^,]*|[^,]*\s)"""
"""Matches a value in quotes, as `docker run --env-file` leaves it, or one with a space at either
end that is no list."""


@contextmanager
def hiding_outside_values(*tables: object) -> Iterator[None]:
    """Apply `hide_outside_values` to a ConfigError that the block raises."""
    try:
        yield
    except ConfigError as error:
        hide_outside_values(error, *tables)
        raise


def hide_outside_values(error: ConfigError, *tables: object) -> bool:
    """Change an error so that it quotes no secret from outside that the tables have.

    If the error quotes such a value or names its setting, it then ends with the file and the line
    of that setting. Returns whether it does.
    """
    texts = list(outside_texts(*tables))
    if not texts:
        return False
    message = str(error)
    # Find the settings to blame: those whose value the error quotes, or else those that it names.
    suspects = [text for text in texts if _is_within(text, error)]
    public = {text for text in texts_in(tables) if not isinstance(text, OutsideText)}
    quoted = [text for text in suspects if without_values(message, [text], public) != message]
    blamed = quoted or [text for text in suspects if _is_named(text, message)]
    if not blamed and HIDDEN in message:  # a value was hidden earlier, and may be any of them
        blamed = suspects
    # Booleans, ports and `IP:PORT` from variables are no secrets, and stay visible.
    secrets = [text for text in texts if text.may_be_secret]
    message = without_values(message, secrets, public)
    message = ". ".join([message, *stray_characters(blamed[:LINES_MAX])])
    lines = _lines_of(blamed)
    if lines:
        message += f" ({' + '.join(lines)})"
    error.args = (message, *error.args[1:])
    return bool(lines)


@contextmanager
def naming_outside_lines(*tables: object) -> Iterator[None]:
    """Append `FILE:LINE` to the block's error for each setting from outside that it mentions.

    This covers serfd's own settings, not those of plugins and services. Such an error comes when a
    value is used, as for an address that cannot be resolved.
    """
    try:
        yield
    except SerfdError as error:
        message = str(error)
        blamed = []
        for text in outside_texts(*tables):
            is_named = _has_word(message.lower(), text.keys[0]) or _has_word(message, text)
            if is_named and text.keys[0] not in ("plugins", "services"):
                blamed.append(text)
        lines = _lines_of(blamed)
        if lines and not any(f"[{table}]" in message for table in OUTSIDE_TABLES):
            error.args = (f"{message} ({' + '.join(lines)})", *error.args[1:])
        raise


def without_values(
    message: str, values: Iterable[OutsideText], public: Set[str] = frozenset()
) -> str:
    """Return a message without what it quotes of some values.

    Their keys and the `public` texts stay, even if one of the values contains them.
    """
    public = set(public)
    # A check may quote a value as it is, escaped, or converted to a number.
    forms = []
    for value in values:
        public.update(value.keys)
        forms += [value, repr(value)[1:-1]]
        with suppress(ValueError):
            forms.append(repr(float(value)))
    known = "\0".join(forms).lower()

    def shown_piece(found: re.Match[str]) -> str:
        piece = found[0]
        if piece == HIDDEN or piece in public:
            return piece
        return HIDDEN if _occurs(piece, known) else re.sub(_BARE_WORD, shown_word, piece)

    def shown_word(found: re.Match[str]) -> str:
        word = found[0]
        # A short word may occur in a value by chance, so it is hidden only after ", not ".
        is_value = len(word) >= LENGTH_MIN or found.string.endswith(", not ", 0, found.start())
        return HIDDEN if is_value and word not in public and _occurs(word, known) else word

    def hide(part: str) -> str:
        # Hide the whole values first, and then the pieces that remain of shortened or split ones.
        for form in sorted(forms, key=len, reverse=True):
            if len(form) >= LENGTH_MIN and form not in public:
                part = part.replace(form, HIDDEN)
        return re.sub(_PIECE, shown_piece, part)

    return sparing_source_words(hide, message)


def stray_characters(texts: Iterable[OutsideText]) -> Iterator[str]:
    """Yield a sentence for each value with quotes or spaces around it; it quotes none."""
    for text in texts:
        if found := re.fullmatch(_SURROUNDED, text):
            setting = ".".join(text.keys)
            yield f"The {found.lastgroup} around the value of {setting} are part of it; remove them"


def _lines_of(texts: Iterable[OutsideText]) -> list[str]:
    """Return `FILE:LINE` for the first `LINES_MAX` settings of these texts."""
    places = list(dict.fromkeys((text.source, ".".join(text.keys)) for text in texts))
    lines = list(dict.fromkeys(with_line(source, place) for source, place in places[:LINES_MAX]))
    if len(places) > LINES_MAX:
        lines.append(f"{len(places) - LINES_MAX} more")
    return lines


def _is_within(text: OutsideText, error: ConfigError) -> bool:
    """Whether a text is in that part of a plugin's table which an error is about, if it has one."""
    if not (isinstance(error, InvalidTable) and error.key):
        return True
    place_in_plugin = re.sub(r"\[\d+\]", "", error.key)
    # The first two keys are "plugins" and the plugin's name.
    return f"{'.'.join(text.keys[2:])}.".startswith(f"{place_in_plugin}.")


def _is_named(text: OutsideText, message: str) -> bool:
    """Whether an error has the key of a text's setting, and the name of its plugin or service."""
    keys = (*text.keys[1:2], *text.keys[-1:])
    return all(_has_word(message, key) for key in keys)


def _occurs(piece: str, known: str) -> bool:
    """Whether a piece of a message is part of the values. A short one must be whole words there."""
    if len(piece) >= LENGTH_MIN:
        return piece.lower() in known
    return any(map(str.isalnum, piece)) and _has_word(known, piece.lower())


def _has_word(text: str, word: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text) is not None
