"""The rights of clients, and protection against requests that foreign web pages cause."""

import os
import re
from collections.abc import Collection, Mapping
from enum import IntEnum
from hashlib import sha256
from typing import NamedTuple
from zlib import crc32

from serfd.hooks import BoundedMap, HttpAnswer, HttpPeer, HttpRequest, problem

SESSION_TIME = 12 * 3600
"""Seconds after which a browser has to log in again."""
SESSIONS_MAX = 256
"""Sessions at the same time; one more ends the oldest."""

_HOST = re.compile(r"\[[^]]*\]|[^:]*")
_IP = re.compile(r"[0-9]+(\.[0-9]+){3}|\[[0-9a-f:.]+\]")
READING = ("GET", "HEAD", "OPTIONS")
"""Methods that change nothing."""

_HEADERS_ALLOWED = "authorization, content-type, last-event-id, x-serfd-builtin"
"""The headers that a page of `origins` may send."""


class Right(IntEnum):
    """A client's right; each includes those before it."""

    NONE = 0
    READ = 1
    WRITE = 2
    ADMIN = 3

    @property
    def text(self) -> str:
        """`read`, `write` …, as in the settings."""
        return self.name.lower()


RIGHTS = {right.text: right for right in Right}


class Caller(NamedTuple):
    """A client and what it may do."""

    user: str
    """The name of a token, a user of this machine, or a certificate; empty if unknown."""
    right: Right

    @property
    def sees_payloads(self) -> bool:
        """Whether the operator has named this client, or lets every local user write."""
        return bool(self.user) or self.right >= Right.WRITE


class HttpAccessRules(NamedTuple):
    """The settings for access."""

    tokens: Mapping[str, Caller]
    """By the token's SHA-256, in hex."""
    users: Mapping[int, Caller]
    """By the number of the user on this machine."""
    groups: Mapping[int, Caller]
    certificates: Mapping[str, Caller]
    """By common name."""
    anonymous: Right
    """For programs on this machine that do not identify themselves."""
    hosts: Collection[str]
    """Names of this server, in lower case."""
    origins: Collection[str]
    """Origins of other web pages that may use the API."""
    is_encrypted: bool
    """Whether browsers reach this server by TLS only."""


class Access:
    """Decides about requests, and keeps the sessions of browsers."""

    def __init__(self, plugin: str, name: str, rules: HttpAccessRules) -> None:
        """`plugin` is its name in the configuration, `name` that of this node."""
        self._key = f"[plugins.{plugin}]"
        self._rules = rules
        self._hosts = {"localhost", name.lower(), *rules.hosts}
        # Browsers send a cookie to every port of a host, so the cookie's name depends on the node.
        self._cookie = f"serfd_{crc32(name.encode('utf-8', 'surrogateescape')):08x}"
        self._sessions: BoundedMap[str, tuple[float, Caller]] = BoundedMap(SESSIONS_MAX)
        """The clients that are logged in, by the secret in their cookie, each with the time at
        which the session ends; the oldest session comes first."""

    # Identity.

    def caller(self, request: HttpRequest, now: float) -> Caller | None:
        """Return the client that sent the request; None if its token is invalid."""
        if request.headers.get("x-consul-token"):  # the header that Consul's clients send
            return self.owner_of(request.headers["x-consul-token"])
        # Other schemes, such as Basic, are meant for a proxy in front of this server.
        kind, _, token = request.headers.get("authorization", "").partition(" ")
        if kind.lower() == "bearer":
            return self.owner_of(token)
        if "cookie" in request.headers:
            end, caller = self._sessions.get(self._secret(request), (now, None))
            if caller is not None and now < end:
                return caller
        return self._without_token(request.peer)

    def owner_of(self, token: str) -> Caller | None:
        """Return the owner of a token, or None. Blanks around it, as from pasting, are ignored."""
        digest = sha256(token.strip().encode("latin-1", "replace")).hexdigest()
        # The time that this takes may reveal something about the digest, but not about the token.
        return self._rules.tokens.get(digest)

    def _without_token(self, peer: HttpPeer) -> Caller:
        """Return the client as the system or its certificate identifies it, with its best right."""
        rules = self._rules
        found = [Caller("", rules.anonymous if is_local(peer) else Right.NONE)]
        if peer.uid is not None:
            found += [rules.groups[group] for group in peer.groups if group in rules.groups]
            found += [rules.users[peer.uid]] if peer.uid in rules.users else []
        if peer.certificate in rules.certificates:
            found.append(rules.certificates[peer.certificate])
        return max(found, key=lambda caller: caller.right)

    # Sessions.

    def log_in(self, caller: Caller, now: float) -> str:
        """Start a session; return the header that lets the browser keep it."""
        secret = os.urandom(32).hex()
        self._sessions[secret] = now + SESSION_TIME, caller
        return self._set_cookie(secret, SESSION_TIME)

    def has_session(self, request: HttpRequest) -> bool:
        """Whether a request names a session, so that its client's right can end at any time."""
        return "cookie" in request.headers and self._secret(request) in self._sessions

    def log_out(self, request: HttpRequest) -> str:
        """End the session; return the header that lets the browser forget it."""
        self._sessions.pop(self._secret(request), None)
        return self._set_cookie("", 0)

    def _secret(self, request: HttpRequest) -> str:
        for part in request.headers.get("cookie", "").split(";"):
            name, _, value = part.strip().partition("=")
            if name == self._cookie:
                return value
        return ""

    def _set_cookie(self, value: str, seconds: int) -> str:
        options = f"Path=/; Max-Age={seconds}; HttpOnly; SameSite=Strict"
        secure = "; Secure" if self._rules.is_encrypted else ""
        return f"{self._cookie}={value}; {options}{secure}"

    # Foreign web pages.

    def refusal(self, request: HttpRequest) -> HttpAnswer | None:
        """Return an error if a foreign web page may have sent the request."""
        headers = request.headers
        if "host" not in headers:
            return problem(400, "the header Host is missing")
        host = _without_port(headers["host"])
        if not (host in self._hosts or _IP.fullmatch(host)):
            # A page may give its own name the address of this server (DNS rebinding).
            return problem(
                421,
                f"{host!r} is not a known name of this server",
                hint=f"to allow this name, set hosts = [{_toml(host)}] in {self._key}",
            )
        if request.method in READING or headers.get("origin") in self._rules.origins:
            return None
        site = headers.get("sec-fetch-site")
        origin = headers.get("origin")
        if site is not None:
            is_own = site in ("same-origin", "none")
        else:
            # A proxy may have replaced the header Host by the address of this server.
            is_own = origin is None or self._is_own(origin, headers["host"])
        if not is_own:
            return problem(
                403,
                f"a web page of another origin, {origin or 'unknown'}, must not change anything",
                hint=f"to allow this page, add its origin to `origins` in {self._key}; if the page "
                "is from this server, add the server's name to `hosts`",
            )
        return None

    def _is_own(self, origin: str, host: str) -> bool:
        place = origin.partition("://")[2]
        return place.lower() == host.lower() or _without_port(place) in self._rules.hosts

    def cors(self, request: HttpRequest) -> Mapping[str, str]:
        """Return the headers that let a page of another origin read the answer, if it may."""
        origin = request.headers.get("origin", "")
        if origin not in self._rules.origins:
            return {}
        allowed = {"Access-Control-Allow-Origin": origin, "Vary": "Origin"}
        if request.method == "OPTIONS":
            allowed |= {
                "Access-Control-Allow-Methods": "GET, POST, PUT, PATCH, DELETE",
                "Access-Control-Allow-Headers": _HEADERS_ALLOWED,
                "Access-Control-Max-Age": "600",
            }
        return allowed


def is_local(peer: HttpPeer) -> bool:
    """Whether the client runs on this machine."""
    host = peer.host.removeprefix("::ffff:")
    # The host is empty for a client on a unix socket.
    return not host or host == "::1" or host.startswith("127.")


def _without_port(text: str) -> str:
    found = _HOST.match(text)
    assert found is not None
    return found[0].lower().removesuffix(".")


def _toml(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
