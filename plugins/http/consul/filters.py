"""Consul's `filter` expressions: `Service.Port == 80 and not "old" in Service.Tags`."""

import json
import re
from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

from serfd.hooks import matcher

from ..router import Call, Refused

TOKENS_MAX = 256
"""Words and signs in one expression."""
PATTERNS_MAX = 4
"""Uses of `matches` in one expression."""
FILTER = {"filter": "an expression in Consul's syntax, such as `Service.Port == 80`"}
"""The option, as a route describes it."""

Test: TypeAlias = Callable[[Any], bool]

_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|`[^`]*`|[=!]=|[\w.-]+|\S')
_WORD = re.compile(r"[\w.-]+")
_MAPS = ("Meta", "TaggedAddresses")
"""The ends of the names of fields that may have any key."""


def filter_of(call: Call, example: Any) -> Test:
    """Return the test that a request asks for, of entries like `example`. Raises Refused."""
    try:
        return Filter(call.option("filter"), example).matches
    except ValueError as error:
        raise Refused(400, f"filter: {error}") from None


class Filter:
    """A parsed expression; `matches(entry)` evaluates it."""

    def __init__(self, text: str, example: Any) -> None:
        """`example` is an entry that has all fields. Raises ValueError."""
        # The tokens are reversed, so that `pop` takes the next one.
        self._tokens: list[str] = _TOKEN.findall(text)[::-1]
        if len(self._tokens) > TOKENS_MAX or self._tokens.count("matches") > PATTERNS_MAX:
            raise ValueError(f"expected at most {TOKENS_MAX} words and {PATTERNS_MAX} patterns")
        self._example = example
        self.matches = self._expression() if self._tokens else lambda entry: True
        if self._tokens:
            raise self._unexpected("`and` or `or`")

    def _expression(self) -> Test:
        # `and` binds more tightly than `or`: each choice is a list of tests that must all hold.
        choices = [[self._term()]]
        while word := self._take("and", "or"):
            if word == "or":
                choices.append([])
            choices[-1].append(self._term())
        return lambda entry: any(all(test(entry) for test in tests) for tests in choices)

    def _term(self) -> Test:
        if self._take("not"):
            inner = self._term()
            return lambda entry: not inner(entry)
        if self._take("("):
            inner = self._expression()
            self._expect(")")
            return inner
        path = self._operand()
        if self._take("is"):
            is_negated = bool(self._take("not"))
            operator = self._expect("empty")
            value = []
        else:
            is_negated = bool(self._take("not"))
            comparisons = () if is_negated else ("==", "!=")
            operator = self._expect("in", "contains", "matches", *comparisons)
            is_negated = is_negated or operator == "!="
            value = self._operand()
        # `VALUE in FIELD` is the only comparison that has the field on its right.
        if operator == "in":
            path, value = value, path
        try:
            test = _test(operator, ".".join(value), _values(self._example, path)[0])
        except KeyError, TypeError:
            raise ValueError(f"there is no field {'.'.join(path)!r}") from None

        def holds(found: Any) -> bool:
            # The map lacks the key. As in Consul, `is empty` then holds, and so does every negated
            # comparison but `is not empty`; a pattern matches whether negated or not.
            if found is None:
                return operator == "matches" or (operator == "empty") != is_negated
            return test(found) != is_negated

        return lambda entry: any(map(holds, _values(entry, path)))

    def _operand(self) -> list[str]:
        """Return a string, or the parts of `Node.Meta["a"]`."""
        token = self._tokens[-1] if self._tokens else ""
        if len(token) > 1 and token[0] in '"`':
            self._tokens.pop()
            return [token[1:-1] if token[0] == "`" else json.loads(token)]
        if not _WORD.fullmatch(token):
            raise self._unexpected("a field or a value")
        parts = self._tokens.pop().split(".")
        while self._take("["):
            parts += self._operand()
            self._expect("]")
        return parts

    def _take(self, *words: str) -> str:
        return self._tokens.pop() if self._tokens and self._tokens[-1] in words else ""

    def _expect(self, *words: str) -> str:
        word = self._take(*words)
        if not word:
            raise self._unexpected(" or ".join(f"`{expected}`" for expected in words))
        return word

    def _unexpected(self, wanted: str) -> ValueError:
        found = repr(self._tokens[-1]) if self._tokens else "the end"
        return ValueError(f"found {found}, expected {wanted}")


def _values(entry: Any, path: Sequence[str]) -> list[Any]:
    """Return the values of a field: one for each element of a list on the way."""
    if not path:
        return [entry]
    if isinstance(entry, list):
        return [value for element in entry for value in _values(element, path)]
    if len(path) == 2 and path[0].endswith(_MAPS):
        return [entry[path[0]].get(path[1])]
    return _values(entry[path[0]], path[1:])


def _test(operator: str, text: str, example: Any) -> Test:
    """Return the test of one comparison; `example`, a value of the field, gives its type."""
    # An `example` of None is a key that the example's map lacks; its values are strings. Lists of
    # strings, such as a service's tags, are tuples in an entry. The caller negates `!=`.
    match operator, example:
        case "==" | "!=", bool() if text.lower() in ("true", "false"):
            return lambda found: found is (text.lower() == "true")
        case "==" | "!=", int() if re.fullmatch("-?[0-9]{1,18}", text):
            return int(text).__eq__
        case "==" | "!=", str() | None:
            return text.__eq__
        case "matches", str() | None:
            return matcher(text, whole=False)
        case "in" | "contains", str() | None | tuple() | dict():
            return lambda found: text in found
        case "empty", str() | None | tuple() | list() | dict():
            return lambda found: not found
        case _:
            raise ValueError(f"`{operator}` with {text!r} does not fit the type of the field")
