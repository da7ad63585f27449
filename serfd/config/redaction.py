"""`redacted`: the text of an exception without secrets, fit for the log, RPC and alerts.

Libraries quote URLs, headers and commands in their exceptions. So whoever turns an exception of a
plugin into text passes that text through `redacted`, before anything shortens it. Likewise,
`public_command` returns what may be shown of a configured command line.

The known secrets are global to the process, because the log has no reference to a daemon.
`outside_secrets` gets a copy of those from outside, and hides them in other texts than exceptions
too.
"""

import re
from collections.abc import Iterable, Mapping
from urllib.parse import quote, quote_plus

from serfd.config.outside_secrets import HIDDEN as HIDDEN
from serfd.config.outside_secrets import LENGTH_MIN as LENGTH_MIN
from serfd.config.outside_secrets import (
    WholeSecret,
    set_outside_secrets,
    without_outside_secrets,
    without_whole,
)

URL = re.compile(r"://([^\s/?#]*@)?([^\s/?#]*)(\S*)")
"""Matches a URL from the end of its scheme; the groups are the user, the host and the rest."""
SECRET_NAME = re.compile(r"token|secret|passw|key|auth(?!ority)", re.IGNORECASE)
"""What the name of a setting or an option contains if its value is probably a secret."""
FORMER_MAX = 4096
"""The most secrets of earlier configurations that stay hidden after a reload."""

_PUNCTUATION = "\"'`)],.:;"
"""What may follow a URL in a sentence."""
_SUBSTITUTION = r"`[^`]*`|\$\((?:[^()]|\([^()]*\))*\)|\$\{[^}]*\}"
_PREPARATION = r"cd[ \t]+(?:-[-LP][ \t]+)*|\d*[<>]+[&\s]*|\|\|\s*(?:exit[ \t]+|(?=exit\b))"
"""What makes the next word a directory for `cd`, a redirection's target, or part of `|| exit`."""
_WORD = re.compile(
    rf"(?:{_PREPARATION})?"
    rf"""(?:'[^']*'|"(?:{_SUBSTITUTION}|\\.|[^"\\])*+"|{_SUBSTITUTION}|\\.|\w+|[^\s;&|()<>])+"""
)
"""One word of a shell's command line. Unlike `shlex`, this keeps `$(a command)` together."""
_SYSTEM_PATH = r"/(?:etc|home|opt|run|srv|tmp|usr|var)/"
_LOGIN_OPTION = re.compile(
    rf"""[\s'"]-(?:u['"]?\s*(?:[^\s:]*[:,]|\S.*\s-P)|(?:a[\s=]+|p\s*)(?!{_SYSTEM_PATH})[^\s-])"""
)
"""An option with a password, as in `redis-cli -a WORD`, `mysql -pWORD` and `curl -u NAME:WORD`.
A user's name is no secret, unless a password follows after `:`, `,` or `-P`. Nor is a path."""
_HARMLESS_OPTION = re.compile(
    r"(^|[;&|])\s*((timeout \w+|sudo -n|sudo -u \w+|sudo|nice|exec) )*([\w/]*/s?bin/)?"
    r"(cp|date|journalctl|logger|mkdir|rsync|runuser|ssh|tee)\s+-[apu]\s"
)
"""A common program for which such an option takes no password, as in `mkdir -p PATH`. It counts
only at the start of a command, since an argument may have its name: `mysql -h logger -p WORD`."""

_secrets: dict[str, list[str]] = {}
"""The secrets by node name, since the testing kit runs several daemons in one process."""


class HandlerText(str):
    """A handler, or a piece of one without a sign of a secret. Only `logged_command` shows it."""


def redacted(text: str) -> str:
    """Return `text` without the known secrets, and with only the scheme, host and port of URLs."""
    return URL.sub(_host_in_sentence, without_secrets(text))


def logged_command(command: str) -> str:
    """Return a handler's command line as `redacted` does, but with the words that tell it apart."""
    return URL.sub(_host_in_sentence, _without_known(command, spared=(WholeSecret, HandlerText)))


def without_secrets(text: str) -> str:
    """Return `text` without the known secrets, but with its URLs, which may be examples."""
    return _without_known(text, spared=(WholeSecret,))


def _without_known(text: str, spared: tuple[type[str], ...]) -> str:
    quoted = [secret for secrets in _secrets.values() for secret in secrets if secret in text]
    found = {secret for secret in quoted if not isinstance(secret, spared)}
    return without_whole(sorted(found, key=lambda known: (-len(known), known)), text)


def logged_output(command: str, text: str) -> str:
    """Return a handler's output without what `logged_command` hides. Other URLs stay whole."""

    def shown(url: re.Match[str]) -> str:
        return _host_in_sentence(url) if url[0].rstrip(_PUNCTUATION) in command else url[0]

    return URL.sub(shown, _without_known(text, spared=(WholeSecret, HandlerText)))


def program_of(command: str) -> str:
    """Return the first word of a command line after any `NAME=value`, `cd DIR` or redirection.

    The other words may be secret.
    """
    words: list[str] = _WORD.findall(command)
    rest = (word for word in words if not re.match(rf"\w+\+?=|cd$|{_PREPARATION}", word))
    return next(rest, HIDDEN).strip("\"'")


def public_command(command: str) -> str:
    """Return a command line; if it shows a sign of a secret, only its program."""
    # In `sh /opt/rotate-keys.sh`, no value follows the word that suggests a secret.
    without_last_path = re.sub(r"\s\.?/[\w./-]+$", "", command)
    has_login = _LOGIN_OPTION.search(_HARMLESS_OPTION.sub(" ", command))
    has_outside_secret = without_outside_secrets(command) != command
    if "://" in command or SECRET_NAME.search(without_last_path) or has_login or has_outside_secret:
        return URL.sub(_host_in_sentence, program_of(command))
    return command


def remember_secrets(node: str, values: Iterable[str], *, is_reload: bool = False) -> None:
    """Make `redacted` hide these values, also where they are escaped for a URL or by `repr`.

    A reload keeps the earlier values, which plugins use until they have been replaced. An
    `OutsideText` among the values is hidden by `without_outside_secrets` too.
    """
    # One text may be a secret of several types.
    forms = dict.fromkeys(
        (type(value), form)
        for value in values
        if len(value) >= LENGTH_MIN
        for form in _forms_of(value)
    )
    earlier = _secrets.get(node, []) if is_reload else []
    former = [secret for secret in earlier if (type(secret), secret) not in forms]
    _secrets[node] = [*former[-FORMER_MAX:], *(kind(form) for kind, form in forms)]
    set_outside_secrets(_secrets.values())


def _forms_of(value: str) -> list[str]:
    # A command line, or a file of Serf's, may have bytes that are not UTF-8.
    try:
        raw = value.encode(errors="surrogateescape")
    except UnicodeEncodeError:  # half of a surrogate pair, from JSON
        raw = value.encode(errors="surrogatepass")
    return [value, quote(raw), quote_plus(raw), repr(value)[1:-1]]


def known_secrets() -> Mapping[str, list[str]]:
    """Return what `adopt_secrets` needs in a plugin's own process."""
    return _secrets


def adopt_secrets(secrets: Mapping[str, list[str]]) -> None:
    """Make `redacted` hide what it hides in the daemon, given the daemon's `known_secrets`."""
    _secrets.update(secrets)
    set_outside_secrets(_secrets.values())


def host_only(user: str | None, host: str, rest: str) -> str:
    """Return what may be shown of a match of `URL`. The path is the secret of many webhooks."""
    if "@" in rest:  # the host may be the start of a password that is not escaped
        return f"://{HIDDEN}"
    return f"://{f'{HIDDEN}@' if user else ''}{host}{f'/{HIDDEN}' if rest.strip('/') else rest}"


def _host_in_sentence(url: re.Match[str]) -> str:
    """Return `host_only` of a URL, and the punctuation that follows the URL."""
    user, host, rest = url.groups()
    path = rest.rstrip(_PUNCTUATION)
    return host_only(user, host, path) + rest[len(path) :]
