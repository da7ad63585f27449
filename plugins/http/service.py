"""Answers requests: checks the client's right, and finds the route."""

from collections.abc import Awaitable, Container, Mapping
from dataclasses import dataclass

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.hooks import Agent, CommandError, HttpAnswer, HttpRequest, problem

from .access import READING, Access, Caller, Right
from .assets import not_modified_or
from .guarded_stream import guarded
from .precedence import plugin_comes_first, plugin_name
from .router import BODY_TYPES, Call, Found, Refused, Route, Router, decoded, options_of
from .withheld import plugin_answer_for

OPEN = ("/health", "/ready")
"""Paths of health checks, which need not name this server in the header `Host`."""

_ASK_TOKEN = {"WWW-Authenticate": "Bearer"}
_NOTHING = problem(404, "there is nothing at this path", hint="/openapi.json lists all paths")


@dataclass(eq=False, repr=False)
class HttpService:
    """Answers each request with a file of the dashboard, a route, or another plugin's answer."""

    agent: Agent
    access: Access
    router: Router
    files: Mapping[str, HttpAnswer]
    """Those of the dashboard, by path."""
    consul_families: Container[str] = ()
    """The names after `/v1/` that belong to Consul's API. A path there without a route gets the
    status 501 instead of 404, unless a plugin has that name."""

    def answer(self, request: HttpRequest) -> HttpAnswer | Awaitable[HttpAnswer]:
        """Answer a request, immediately or later."""
        session = self._caller(request) if self.access.has_session(request) else None
        try:
            answer = self._answer(request)
        except (Refused, CommandError) as error:
            answer = _refusal(error)
        cors_headers = self.access.cors(request)
        if isinstance(answer, HttpAnswer):
            return _with(self._guarded(answer, request, session), cors_headers)
        later = answer if isinstance(answer, Deferred) else Deferred.fromCoroutine(answer)  # type: ignore[arg-type]
        later = later.addCallback(self._guarded, request, session)
        return later.addErrback(_caught).addCallback(_with, cors_headers)

    def _guarded(
        self, answer: HttpAnswer, request: HttpRequest, session: Caller | None
    ) -> HttpAnswer:
        """Let a client read an answer only while it is still the user of its `session`.

        A stream, or a request that waits for a change, may outlast the session. Comparing rights
        is not enough, because an answer may depend on the user too.
        """
        if session is None:
            return answer

        def is_allowed() -> bool:
            return self._caller(request) == session

        if request.method in READING and answer.stream is None and not is_allowed():
            return problem(401, "the session has ended", headers=_ASK_TOKEN)
        return guarded(self.agent, answer, is_allowed)

    def _caller(self, request: HttpRequest) -> Caller | None:
        return self.access.caller(request, self.agent.reactor.seconds())

    def _answer(self, request: HttpRequest) -> HttpAnswer | Awaitable[HttpAnswer]:
        if request.path not in OPEN:
            refusal = self.access.refusal(request)
            if refusal is not None:
                return refusal
        file = self.files.get(request.path)
        if file is not None and request.method in ("GET", "HEAD"):
            return not_modified_or(request, file)
        found = self.router.find(request.path)
        if found is None:
            return self._without_route(request)
        route = _route(request, found)
        if route is not None and "token" in route.options and "token=" in request.query:
            request = _with_token(request)
        if plugin_comes_first(self.agent, request, found.path):
            return self._by_plugin_or_route(request, found)
        return self._by_route(request, found)

    def _by_route(self, request: HttpRequest, found: Found) -> HttpAnswer | Awaitable[HttpAnswer]:
        route = _route(request, found)
        if route is None:
            allowed = {"Allow": ", ".join(sorted({*found.routes, "OPTIONS"}))}
            if request.method == "OPTIONS":
                return HttpAnswer(204, "", b"", allowed)
            return problem(405, f"only {allowed['Allow']} can be used here", headers=allowed)
        caller = self._authorized_caller(request, route.right)
        asked = request._replace(user=caller.user)
        return route.answer(
            Call(self.agent, asked, caller, found.values, options_of(request, route.options))
        )

    async def _by_plugin_or_route(self, request: HttpRequest, found: Found) -> HttpAnswer:
        own = await self._ask_plugin(request)
        if own is not None:
            return own
        answer = self._by_route(request, found)
        return answer if isinstance(answer, HttpAnswer) else await answer

    def _without_route(self, request: HttpRequest) -> HttpAnswer | Awaitable[HttpAnswer]:
        name = plugin_name(request)
        if not name:
            return _NOTHING
        if name in self.consul_families and all(
            plugin.name != name for plugin in self.agent.plugins()
        ):
            raise Refused(
                501, "serfd lacks this part of Consul", hint="/openapi.json lists all paths"
            )
        if request.method == "OPTIONS":
            # A browser asks this before it lets a page of `origins` send its request.
            return HttpAnswer(204, "", b"")
        return self._ask_plugin(request).addCallback(lambda answer: answer or _NOTHING)

    def _ask_plugin(self, request: HttpRequest) -> Deferred[HttpAnswer | None]:
        """Pass a request for `/v1/NAME/...` to the plugin of that name. Raises Refused."""
        caller = self._authorized_caller(
            request, Right.READ if request.method in READING else Right.WRITE
        )
        name = decoded(plugin_name(request))
        asked = self.agent.ask_plugin(name, request._replace(user=caller.user))
        return asked.addCallback(lambda answer: plugin_answer_for(caller, request.path, answer))

    def _authorized_caller(self, request: HttpRequest, needed: Right) -> Caller:
        """Return the client. Raises Refused if it lacks the right, or the body has another type."""
        caller = self._caller(request)
        if caller is None:
            raise Refused(401, "the token is not valid", headers=_ASK_TOKEN)
        if caller.right < needed:
            if caller.user:
                has = f"{caller.user} has {caller.right.text!r}"
                raise Refused(403, f"this needs the right {needed.text!r}, {has}")
            why = f"this needs a token with the right {needed.text!r}"
            raise Refused(401, why, headers=_ASK_TOKEN)
        headers = request.headers
        media = headers.get("content-type", "").partition(";")[0].strip().lower()
        # This guards against requests from foreign web pages. A browser sends a JSON type, or any
        # PUT, only after a preflight request that this server can refuse. So a PUT needs no type,
        # and Consul's clients name none. A POST without type and body needs no preflight. It is
        # refused if it comes from a browser that does not say from which site (`Sec-Fetch-Site`),
        # since `Origin` alone does not tell a proxy of this server from another port of its host.
        may_be_foreign = "origin" in headers and "sec-fetch-site" not in headers
        if (
            request.method not in (*READING, "PUT")
            and (media or request.body or (request.method == "POST" and may_be_foreign))
            and media not in BODY_TYPES
        ):
            raise Refused(415, "the header Content-Type must be application/json")
        return caller


def _route(request: HttpRequest, found: Found) -> Route | None:
    return found.routes.get("GET" if request.method == "HEAD" else request.method)


def _with_token(request: HttpRequest) -> HttpRequest:
    """Copy the option `token` into its header; other options may be a plugin's, and unknown."""
    for option in request.query.split("&"):
        name, _, token = option.partition("=")
        if name == "token" and token:
            headers = {**request.headers, "x-consul-token": decoded(token.replace("+", " "))}
            request = request._replace(headers=headers)
    return request


def _refusal(error: BaseException | None) -> HttpAnswer:
    return error.answer if isinstance(error, Refused) else problem(409, str(error))


def _caught(failure: Failure) -> HttpAnswer:
    failure.trap(Refused, CommandError)
    return _refusal(failure.value)


def _with(answer: HttpAnswer, headers: Mapping[str, str]) -> HttpAnswer:
    return answer._replace(headers={**answer.headers, **headers}) if headers else answer
