"""The kinds of checks, and how each of them runs."""

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import cached_property, partial
from random import Random
from typing import Any, Protocol, TypeAlias
lazy from ssl import SSLContext

from twisted.internet.defer import Deferred, TimeoutError, succeed
from twisted.internet.error import CannotListenError, ConnectError
from twisted.python.failure import Failure

from serfd.base.problems import Report
from serfd.config.checks import CheckSettings
from serfd.features.services.checks import dns
from serfd.features.services.checks.plan import (
    import_grpc,
    parse_address,
    parse_grpc,
    parse_statuses,
    request_of,
)
from serfd.features.services.checks.verdict import Finding, Health, one_line
from serfd.protocol.serf.patterns import matcher
from serfd.system.http.exchange import tls_context
from serfd.system.http.fetch import Request, fetch
from serfd.system.http.response import Response
from serfd.system.net.dial import AnyStream, connected, dial
from serfd.system.subprocesses.command import argv_of
from serfd.system.subprocesses.process import ProcessResult
from serfd.system.waiters import Waiters
lazy from serfd.features.services.checks.grpc import ask

OUTPUT_MAX = 4096
"""Bytes of a command's output to keep, counted from its end."""

TlsContexts: TypeAlias = "dict[tuple[str, bool, bool], _SharedContext]"
"""The TLS contexts that checks share, by `ca_file`, `verify`, and whether they are for gRPC."""


class CheckOwner(Protocol):
    """What checks need of a plugin's `Agent`."""

    logger: logging.Logger

    @property
    def reactor(self) -> Any: ...

    @property
    def metrics(self) -> Any: ...

    @property
    def random(self) -> Random: ...

    @property
    def wall_clock(self) -> Callable[[], float]: ...

    @property
    def later(self) -> Callable[..., Callable[[], None]]: ...

    @property
    def report_problem(self) -> Report: ...

    @property
    def record(self) -> Callable[[str, str], None]: ...

    @property
    def in_thread(self) -> Callable[..., Deferred[Any]]: ...

    def run(
        self, argv: Sequence[str], *, timeout: float, output_max: int
    ) -> Deferred[ProcessResult]: ...


@dataclass(eq=False, repr=False)
class Check:
    """A check that can run again and again.

    `timeout` is in seconds; `contexts` is a cache that checks share.
    """

    _agent: CheckOwner
    _settings: CheckSettings
    _timeout: float
    _contexts: TlsContexts

    def __post_init__(self) -> None:
        self._passing_statuses = parse_statuses(self._settings.statuses)
        self._warning_statuses = parse_statuses(self._settings.warning_statuses)
        self._is_expected_body: Callable[[str], bool] | None = None
        if self._settings.expect:
            self._is_expected_body = matcher(self._settings.expect, whole=False)

    def run(self) -> Deferred[Finding]:
        """Run the check once; whatever goes wrong is a finding, after `timeout` at the latest."""
        bodiless_responses: list[Response] = []
        running = Deferred.fromCoroutine(self._run(bodiless_responses))
        if not running.called:
            _ = running.addTimeout(self._timeout, self._agent.reactor)
        return running.addBoth(self._conclude, bodiless_responses)

    def _conclude(self, outcome: Finding | Failure, bodiless_responses: list[Response]) -> Finding:
        """Turn a run's result, expected error or timeout into a finding; bugs propagate."""
        if not isinstance(outcome, Failure):
            finding = outcome
        elif not outcome.check(TimeoutError):
            _ = outcome.trap(OSError, ValueError, ConnectError, CannotListenError)
            finding = Finding(Health.CRITICAL, str(outcome.value))
        elif bodiless_responses:
            finding = self._judge(bodiless_responses[0])
        else:
            finding = Finding(Health.CRITICAL, f"no answer within {self._timeout:g} s")
        return finding._replace(note=one_line(finding.note))

    async def _run(self, bodiless_responses: list[Response]) -> Finding:
        """Run the check without a time limit.

        If an HTTP check without `complete_body` is cancelled while it reads the body, the
        response's status and headers are appended to `bodiless_responses`, so that the caller can
        still judge them.
        """
        settings = self._settings
        if settings.http:
            return await self._http(bodiless_responses)
        if settings.tcp:
            return await self._tcp()
        if settings.grpc:
            return await self._grpc()
        if settings.dns:
            server = parse_address("server", settings.server)
            return await dns.ask(
                self._agent.reactor, server, settings.dns, self._agent.random.getrandbits(16)
            )
        if settings.systemd:
            result = await self._command(("systemctl", "is-active", "--", settings.systemd))
            return Finding(Health.CRITICAL if result.status else Health.PASSING, output_of(result))
        return judge_command(await self._command(argv_of(settings.command)))

    @cached_property
    def _request(self) -> Request:
        return request_of(self._settings)

    async def _http(self, bodiless_responses: list[Response]) -> Finding:
        response = await fetch(
            self._agent.reactor,
            self._request,
            tls=self._tls,
            follow_redirects=self._settings.follow_redirects,
            without_body=None if self._settings.complete_body else bodiless_responses.append,
            # Until then, the unneeded rest of a body is read, so the server logs no broken pipe.
            discard_until=self._agent.reactor.seconds() + self._timeout,
        )
        return self._judge(response)

    def _judge(self, response: Response) -> Finding:
        """Return an HTTP check's finding; `show_body` adds a bad answer's first line to it."""
        health, note = finding = self._judge_answer(response)
        is_wanted = self._settings.show_body and health is not Health.PASSING
        line = _first_line(response.body) if is_wanted else ""
        return Finding(health, f"{note}: {line}") if line else finding

    def _judge_answer(self, response: Response) -> Finding:
        note = f"{response.status} {response.reason}".strip()
        if any(response.status in statuses for statuses in self._warning_statuses):
            return Finding(Health.WARNING, note)
        if not any(response.status in statuses for statuses in self._passing_statuses):
            return Finding(Health.CRITICAL, note)
        if self._is_expected_body and not self._is_expected_body(
            response.body.decode("utf-8", "replace")
        ):
            return Finding(Health.CRITICAL, f"{note}, but the body is not as expected")
        return Finding(Health.PASSING, note)

    async def _tcp(self) -> Finding:
        if self._settings.tls:
            async with await self._connection(self._settings.tcp):
                pass
        else:
            (await dial(self._agent.reactor, *self._tcp_address)).close()
        return Finding(Health.PASSING, "connected")

    @cached_property
    def _tcp_address(self) -> tuple[str, int]:
        return parse_address("tcp", self._settings.tcp)

    async def _grpc(self) -> Finding:
        import_grpc()
        server, service = parse_grpc(self._settings.grpc)
        async with await self._connection(server) as stream:
            return await ask(stream, self._settings.server_name or server, service)

    async def _connection(self, server: str) -> AbstractAsyncContextManager[AnyStream]:
        tls = await self._tls() if self._settings.tls else None
        host, port = parse_address("server", server)
        return connected(self._agent.reactor, host, port, tls, self._settings.server_name)

    async def _tls(self) -> "SSLContext":
        settings = self._settings
        key = ca_file, verify, is_grpc = settings.ca_file, settings.verify, bool(settings.grpc)
        if key not in self._contexts:
            # In a thread: reading the certificates of all authorities takes many milliseconds.
            load = partial(
                self._agent.in_thread, _tls_context, ca_file, verify=verify, is_grpc=is_grpc
            )
            self._contexts[key] = _SharedContext(load)
        return await self._contexts[key].get()

    async def _command(self, argv: Sequence[str]) -> ProcessResult:
        result = await self._agent.run(argv, timeout=self._timeout, output_max=OUTPUT_MAX)
        if result.timed_out:
            raise TimeoutError
        return result


def _tls_context(ca_file: str, *, verify: bool, is_grpc: bool) -> "SSLContext":
    context = tls_context(ca_file, verify=verify)
    if is_grpc:
        context.set_alpn_protocols(["h2"])  # gRPC servers refuse a client that does not offer it
    return context


type _ContextOrNone = SSLContext | None  # as the type of a field, it would import ssl


@dataclass(eq=False, repr=False)
class _SharedContext:
    """A TLS context that is loaded once, also if many checks ask for it at the same time."""

    _load: "Callable[[], Deferred[SSLContext]]"
    _context: _ContextOrNone = None
    _is_loading: bool = False
    _waiting: "Waiters[SSLContext]" = field(default_factory=Waiters)

    def get(self) -> "Deferred[SSLContext]":
        """Return the context. Cancelling ends only this wait; a load that failed is repeated."""
        if self._context is not None:
            return succeed(self._context)
        result = self._waiting.wait()
        if not self._is_loading:
            self._is_loading = True
            _ = self._load().addBoth(self._loaded)
        return result

    def _loaded(self, outcome: "SSLContext | Failure") -> None:
        self._is_loading = False
        if not isinstance(outcome, Failure):
            self._context = outcome
        self._waiting.fire(outcome)


def judge_command(result: ProcessResult) -> Finding:
    """Return what the exit status of a program means, in the convention of Nagios."""
    note = output_of(result)
    # The values of `Health` are those statuses. A Nagios plugin always prints a line, so a silent 1
    # comes from a program like `test` or `grep -q`, or from a traceback, and means failure.
    if result.status == Health.WARNING and not result.stdout.strip():
        hint = "exit status 1 (a warning needs a line on stdout)"
        return Finding(Health.CRITICAL, f"{hint}: {note}" if note else hint)
    if result.status in (Health.PASSING, Health.WARNING, Health.CRITICAL):
        return Finding(Health(result.status), note)
    return Finding(Health.CRITICAL, f"{result.status_text}: {note}" if note else result.status_text)


def output_of(result: ProcessResult) -> str:
    """Return the first line that a program has written, or of the end of a long output."""
    return _first_line(result.stdout) or _first_line(result.stderr)


def _first_line(output: bytes) -> str:
    """Return the first line that is not blank; bytes that are not UTF-8 become U+FFFD."""
    lines = output.strip().splitlines()
    return lines[0].decode("utf-8", "replace") if lines else ""
