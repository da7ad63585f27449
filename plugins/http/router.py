"""The table of paths, which answers requests and describes itself in `/openapi.json`."""

import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, NamedTuple, TypeAlias
from urllib.parse import unquote_to_bytes

import msgspec

from serfd.hooks import Agent, HttpAnswer, HttpRequest, parse_duration, problem

from .access import Caller, Right

JSON = "application/json"
BODY_TYPES = (JSON, "application/merge-patch+json")


class Refused(Exception):
    """A request that is refused, with the answer for its client."""

    def __init__(
        self, code: int, why: str, *, hint: str = "", headers: Mapping[str, str] = {}
    ) -> None:
        super().__init__(why)
        self.answer = problem(code, why, hint=hint, headers=headers)


class Call(NamedTuple):
    """A request for one of the paths."""

    agent: Agent
    request: HttpRequest
    caller: Caller
    values: Sequence[str]
    """The parts of the path in place of each `{name}`."""
    options: Mapping[str, Sequence[str]]
    """The options after the `?`: the values of each name."""

    def option(self, name: str, default: str = "") -> str:
        """Return an option that has one value. Raises Refused if it has several."""
        values = self.options.get(name, ())
        if len(values) > 1:
            raise Refused(400, f"{name} is given {len(values)} times, expected once")
        return values[0] if values else default

    def number(self, name: str, default: int, *, digits: int = 9) -> int:
        """Return an option that is a number of at most so many digits. Raises Refused."""
        text = self.option(name, str(default))
        if not (text.isascii() and text.isdigit() and len(text) <= digits):
            raise Refused(400, f"{name} is {text!r}, expected a number of up to {digits} digits")
        return int(text)

    def body[T](self, kind: type[T]) -> T:
        """Return the body, JSON. Raises Refused."""
        try:
            return msgspec.json.decode(self.request.body or b"{}", type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise Refused(400, f"the body is not valid: {error}") from None


Handler: TypeAlias = Callable[[Call], HttpAnswer | Awaitable[HttpAnswer]]


class Route(NamedTuple):
    """One method of one path."""

    method: str
    path: str
    """`{name}` stands for one part of it, `{id}` for all the rest."""
    right: Right
    answer: Handler
    summary: str
    options: Mapping[str, str] = {}
    """The options that may follow the `?`, each with a description."""
    body: Any = None
    """The type of the body."""
    returns: Any = None
    """The type of the answer; None for a stream."""
    code: int = 200
    """The status of a successful answer."""
    media: Sequence[str] = (JSON,)
    """The content types of its answers."""
    name_has_slashes: bool = False
    """Whether a `{name}` at the end of the path stands for all the rest too."""


class Found(NamedTuple):
    """The routes for a path, by method."""

    routes: Mapping[str, Route]
    values: Sequence[str] = ()

    @property
    def path(self) -> str:
        """The path that they share, with its `{name}`."""
        return next(iter(self.routes.values())).path


class Router:
    """Finds the route for a request."""

    def __init__(self, routes: Sequence[Route]) -> None:
        self._plain: dict[str, dict[str, Route]] = {}
        self._patterns: dict[str, dict[str, Route]] = {}
        """By regular expression. These are compiled at their first use, to keep the start fast."""
        # Longer paths first, because `{id}` in a shorter one matches them too.
        for route in sorted(routes, key=lambda route: -route.path.count("/")):
            if "{" in route.path:
                self._patterns.setdefault(_pattern(route), {})[route.method] = route
            else:
                self._plain.setdefault(route.path, {})[route.method] = route

    def find(self, path: str) -> Found | None:
        """Return the routes of a path, or None."""
        routes = self._plain.get(path)
        if routes is not None:
            return Found(routes)
        for pattern, routes in self._patterns.items():
            if found := re.fullmatch(pattern, path):
                return Found(routes, list(map(decoded, found.groups())))
        return None


def _pattern(route: Route) -> str:
    """Return a regular expression for a route's path, with a group for each part like `{name}`."""
    parts = ["([^/]*)" if "{" in part else re.escape(part) for part in route.path.split("/")]
    if route.path.endswith("{id}") or route.name_has_slashes:
        parts[-1] = "((?s:.*))"
    return "/".join(parts)


def options_of(request: HttpRequest, known: Mapping[str, str]) -> Mapping[str, Sequence[str]]:
    """Return the options of a request. Raises Refused if one is unknown."""
    if not request.query:
        return {}
    found: dict[str, list[str]] = {}
    for part in request.query.split("&"):
        name, _, value = part.partition("=")
        if name not in known:
            if not name and not value:
                continue
            near = get_close_matches(name, known, 1)
            there = (
                f"did you mean {near[0]!r}?" if near else f"there are: {', '.join(known) or '-'}"
            )
            raise Refused(400, f"unknown option {decoded(name)!r}", hint=there)
        found.setdefault(name, []).append(decoded(value.replace("+", " ")))
    return found


def decoded(part: str) -> str:
    """Decode a part of a URL; bytes that are not UTF-8 are represented as in members' names."""
    if part.isascii() and "%" not in part:
        return part
    return unquote_to_bytes(part.encode("latin-1")).decode("utf-8", "surrogateescape")


def seconds_of(text: str, most: float) -> float:
    """Parse a duration like `30s`, at most `most` seconds. Raises Refused."""
    try:
        return min(parse_duration(text), most)
    except ValueError as error:
        raise Refused(400, str(error)) from None
