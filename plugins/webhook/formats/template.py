"""`BodyTemplate`: a body that the user has written, with variables such as `$name`.

A JSON template is parsed first, and its variables are replaced within the parsed strings. So no
value can end a string, whatever the template looks like.
"""

import json
import re
import string
import sys
from collections.abc import Callable, Mapping
from typing import Any, Literal, NoReturn, TypeAlias
from urllib.parse import quote_plus, unquote_plus

from serfd.hooks import UserEvent, readable

from ..reports import EventReport
from .own import Format, encode, fields_of
from .sentences import SHORT_TEXT_MAX, Quote, as_code, length_of, lines_of, plain, without_markup

ContentType: TypeAlias = Literal[
    "application/json", "application/x-www-form-urlencoded", "text/plain"
]

STATES = ("firing", "resolved")

LISTS = ("members", "changes", "problems")
OF_ANY_POST = ("id", "time", "node", "event", "summary", "markdown", *LISTS)
OF_A_USER_EVENT = ("ltime", "payload", "text")
OF_ONE_MEMBER = ("name", "ip", "port", "status", "tags")
"""The template variables that describe one member. A user event has a `name` too, and
`${tags.role}` gives a single tag."""

OF_ONE_CHANGE = ("service", "instance", "health", "output")
OF_ONE_PROBLEM = ("key", "state", "severity", "kind", "subject", "cause", "remedy")

_IN_WORDS = {"summary": plain, "markdown": as_code}
"""The variables that describe a post in sentences, each with its function that quotes names."""

_BARE_TAG = re.compile(r"\$tags\.\w+")


class _Text(string.Template):
    braceidpattern = r"[a-z]+|tags\.[^{}]+"


class BodyTemplate(Format):
    """Builds a post's body from the user's template; a variable that an event lacks is empty."""

    def __init__(
        self,
        node: str,
        source: str,
        content_type: ContentType,
        text_max: int | None = None,
        states: Mapping[str, str] = {},
    ) -> None:
        """Parse the template `source`, and raise ValueError if it or `states` is invalid.

        The error does not quote the template, which may contain a secret.
        """
        super().__init__(node)
        self._content_type = content_type
        self._text_max = text_max
        # The receiver's own words for `firing` and `resolved`, which `$state` then gives.
        self._states = states
        if unknown := sorted(states.keys() - set(STATES)):
            raise ValueError(f"states has the key {unknown[0]!r}, expected firing or resolved")
        self._parsed = _parse(source) if content_type == "application/json" else source
        self._variables: set[str] = set()
        _with_strings(self._parsed, self._check)
        variables = self._variables
        self.is_per_member = not variables.isdisjoint((*OF_ONE_MEMBER, *OF_ONE_CHANGE))
        self.is_per_problem = self.is_per_member or not variables.isdisjoint(OF_ONE_PROBLEM)
        self.is_for_people = not variables.isdisjoint(_IN_WORDS) and "problems" not in variables
        self.has_keys = not variables.isdisjoint(("key", "problems"))

    def body(self, report: EventReport) -> bytes:
        """Return the body, in which each value is encoded as the content type requires."""
        return self._body(report, self._text_max or sys.maxsize)

    def shorter_body(self, report: EventReport) -> bytes | None:
        """Return the body with texts of `SHORT_TEXT_MAX`, unless `text_max` is set or they fit."""
        shorter = self._body(report, self._text_max or SHORT_TEXT_MAX)
        return None if shorter == self.body(report) else shorter

    def bare_body(self, report: EventReport) -> bytes | None:
        """Return the body with short texts that have no markup, not even the template's own.

        A text is a JSON string, a form's field or a plain body with `$summary` or `$markdown`.
        """
        if not self.is_for_people:
            return None
        known = self._values(report)
        text_max = min(self._text_max or SHORT_TEXT_MAX, SHORT_TEXT_MAX)

        def values(source: str) -> dict[str, Any]:
            return known | _in_words(report, source, known, text_max, quote=plain)

        def string(source: str) -> Any:
            if not _words_in(source):
                return _json_value(source, known)
            return without_markup(_filled(source, values(source), str))

        def field(source: str) -> str:
            filled = _filled(source, values(source), quote_plus)
            name, equals, value = filled.partition("=")
            bare = name + equals + quote_plus(without_markup(unquote_plus(value)))
            return bare if _words_in(source) else filled

        match self._content_type:
            case "application/json":
                return encode(_with_strings(self._parsed, string))
            case "application/x-www-form-urlencoded":
                return "&".join(map(field, self._parsed.strip().split("&"))).encode()
            case "text/plain":
                return str(string(self._parsed)).encode()

    def _body(self, report: EventReport, text_max: int) -> bytes:
        known = self._values(report)

        def values(source: str) -> dict[str, Any]:
            return known | _in_words(report, source, known, text_max)

        match self._content_type:
            case "application/json":
                return encode(
                    _with_strings(self._parsed, lambda source: _json_value(source, values(source)))
                )
            case "application/x-www-form-urlencoded":
                return _filled(self._parsed.strip(), values(self._parsed), quote_plus).encode()
            case "text/plain":
                return _filled(self._parsed, values(self._parsed), str).encode()

    def _check(self, source: str) -> None:
        """Note the variables of one template string; raise ValueError if one is invalid."""
        text = _Text(source)
        if not text.is_valid():
            raise ValueError("body has a $ that begins no variable: write $$ for a dollar sign")
        if found := _BARE_TAG.search(source.replace("$$", "")):
            raise ValueError(f"body has {found[0]}: write ${{{found[0][1:]}}}")
        known = (*OF_ANY_POST, *OF_ONE_MEMBER, *OF_ONE_CHANGE, *OF_A_USER_EVENT, *OF_ONE_PROBLEM)
        for variable in text.get_identifiers():
            name = variable.partition(".")[0]
            if name not in known:
                raise ValueError(
                    f"body has the unknown variable ${name[:12]}, expected {', '.join(known)}"
                )
            self._variables.add(name)

    def _values(self, report: EventReport) -> dict[str, Any]:
        """Return the values of the variables for a report, except `$summary` and `$markdown`."""
        values = fields_of(report, self.node)
        # The variables for one problem, change or member describe the first in the report.
        if problems := values.setdefault("problems", []):
            labels = report.alerts[0].labels
            values |= {"changes": [], "tags": {}, "name": labels.get("member")}
            values |= {name: labels.get(name) for name in ("service", "instance")}
            values |= {name: problems[0][name] for name in (*OF_ONE_PROBLEM, "output")}
            # A pager knows only two states. It would refuse a third, and keep its incident open.
            state = "firing" if report.alerts[0].ended is None else "resolved"
            return values | {"state": self._states.get(state, state)}
        for change in values.setdefault("changes", [])[:1]:
            values |= {"service": change["service"], "instance": change["id"]}
            values |= {"health": change["after"] or "gone", "output": change["output"]}
        if isinstance(report.what, UserEvent):
            return values | {"members": [], "tags": {}}
        first: dict[str, Any] = values["members"][0]
        return values | first | {f"tags.{tag}": value for tag, value in first["tags"].items()}


def _in_words(
    report: EventReport,
    source: str,
    known: Mapping[str, Any],
    text_max: int,
    quote: Quote | None = None,
) -> dict[str, str]:
    """Return the values of `$summary` and `$markdown` for the template string `source`.

    They are shortened so that the filled-in string has at most `text_max` characters. `quote`
    replaces the way in which each of the two shows names.
    """
    names = _words_in(source)
    if not names:
        return {}
    # The variables share the room that the rest of the string leaves. If there is none, as with a
    # long `$members`, the string is no chat message, and they share all of `text_max`.
    room = text_max - length_of(_filled(source, known, str))
    length_max = (room if room > 0 else text_max) // len(names)
    return {
        name: "\n".join(lines_of(report, quote or _IN_WORDS[name], length_max)) for name in names
    }


def _words_in(source: str) -> list[str]:
    """Return `summary` or `markdown` for each time that a template string has that variable."""
    found = (match["named"] or match["braced"] for match in _Text.pattern.finditer(source))
    return [name for name in found if name in _IN_WORDS]


def _parse(source: str) -> Any:
    def refuse(constant: str) -> NoReturn:
        raise ValueError(f"body is not JSON: it has {constant}")

    try:
        return json.loads(source, parse_constant=refuse)
    except json.JSONDecodeError as error:
        raise ValueError(
            f"body is not JSON: {error.msg.removesuffix(' at').lower()} in its line "
            f'{error.lineno}, column {error.colno}. Variables belong inside strings: "$name"'
        ) from None


def _with_strings(value: Any, change: Callable[[str], object]) -> Any:
    """Return a copy of a JSON value with `change` applied to every string except object keys."""
    match value:
        case str():
            return change(value)
        case list():
            return [_with_strings(element, change) for element in value]
        case dict():
            return {key: _with_strings(field, change) for key, field in value.items()}
        case _:
            return value


def _json_value(source: str, values: Mapping[str, Any]) -> object:
    """Return a string of a JSON template with its variables filled in.

    A string that is only `$tags` or one of the `LISTS` becomes that object or list instead.
    """
    for name in (*LISTS, "tags"):
        if source in (f"${name}", f"${{{name}}}"):
            return values[name]
    return _filled(source, values, str)


def _filled(source: str, values: Mapping[str, Any], quote: Callable[[str], str]) -> str:
    text = _Text(source)
    return text.substitute(
        {name: quote(_text(values.get(name))) for name in text.get_identifiers()}
    )


def _text(value: object) -> str:
    if value is None:
        return ""
    return readable(value) if isinstance(value, str) else encode(value).decode()
