"""Health checks, against real programs and servers on loopback."""

import ssl
import struct
import threading
from contextlib import ExitStack
from datetime import timedelta
from itertools import pairwise
from random import Random
from socket import AF_INET, SOCK_DGRAM, SOCK_STREAM, socket
from time import monotonic

import pytest
from twisted.internet.task import deferLater
from twisted.internet.testing import MemoryReactorClock, StringTransport

from serfd.config.checks import CheckSettings
from serfd.features.services.checks.check import Check
from serfd.features.services.checks.pace import Pace
from serfd.features.services.checks.verdict import Finding, Health, Verdict
from serfd.protocol.effects import Address
from serfd.system.http.client import HttpTarget
from tests.certificates import Authority
from tests.features.services.checks.targets import OK, Machine, run, server, site

__all__ = ["run"]


PASSING, WARNING, CRITICAL = Health


# HTTP


@pytest.mark.parametrize(
    ("answer", "expect", "finding"),
    [
        (OK, "", (PASSING, "200 OK")),
        (OK, "fine", (PASSING, "200 OK")),
        (OK, "^ready$", (CRITICAL, "200 OK, but the body is not as expected")),
        (b"HTTP/1.0 200\r\n\r\nit is fine", "fine", (PASSING, "200")),
        (b"HTTP/1.1 302 Found\r\nContent-Length: 0\r\n\r\n", "", (PASSING, "302 Found")),
        (b"HTTP/1.1 503 Busy\x1b[0m\r\n\r\n", "", (CRITICAL, "503 Busy [0m")),
        (b"SSH-2.0-OpenSSH_9.2\r\n\r\n", "", (CRITICAL, "no answer: it is not HTTP")),
        (b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + OK, "fine", (PASSING, "200 OK")),
        (OK.replace(b"\r", b""), "^fine$", (PASSING, "200 OK")),
        (OK[:-1], "", (CRITICAL, "status 200, but the body is truncated")),
        (b"", "", (CRITICAL, "no answer: the connection was closed")),
    ],
)
def test_an_answer_is_judged_by_its_status_and_body(run, answer, expect, finding):
    with server(answer) as address:
        assert run(http=f"http://{address}/health?full", expect=expect) == finding


def test_each_run_of_a_check_reads_its_own_answer():
    reactor = MemoryReactorClock()
    check = Check(Machine(reactor), CheckSettings(http="http://127.0.0.1/health"), 1, {})
    found: list[Finding] = []
    for answer in (OK, b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n"):
        _ = check.run().addBoth(found.append)
        stream, transport = reactor.tcpClients.pop()[2].buildProtocol(None), StringTransport()
        transport.dataBuffer = b""
        stream.makeConnection(transport)
        reactor.advance(0)
        assert transport.value().startswith(b"GET /health ")
        stream.dataReceived(answer)
    assert found == [(PASSING, "200 OK"), (CRITICAL, "503 Busy")]


def test_a_check_chooses_its_request_and_the_statuses_that_pass(run):
    with site() as (url, requests):
        sent = {"method": "POST", "headers": {"host": "shop"}, "body": "ü"}
        assert run(http=f"{url}/401", statuses=(200, "401-403"), **sent).health is PASSING
        ((method, headers, body),) = requests
        assert (method, headers.get_all("Host"), body) == ("POST", ["shop"], "ü".encode())
        assert run(http=f"{url}/204", statuses=(200,)).health is CRITICAL
        assert run(http=f"{url}/429", warning_statuses=(429,)).health is WARNING


def test_redirects_are_followed_without_giving_headers_to_another_server(run):
    sent = {"method": "POST", "headers": {"Key": "k"}, "body": "b", "follow_redirects": True}
    with site() as (url, requests), site() as (other, more):
        assert run(http=f"{url}/307?/303?{other}/500", **sent).note == "500 Internal Server Error"
        assert [(method, headers["Key"], body) for method, headers, body in requests + more] == [
            ("POST", "k", b"b"), ("POST", "k", b"b"), ("GET", None, b""),
        ]  # fmt: skip
        assert run(http=f"{url}/302", **sent) == (CRITICAL, "more than 10 redirects")
        assert "invalid Location" in run(http=f"{url}/302?mailto:x", **sent).note


def resolve_to(addresses, monkeypatch):
    def resolve(reactor, *_, **__):
        return deferLater(reactor, 0, list, addresses)

    monkeypatch.setattr("serfd.system.net.dial.resolve", resolve)


@pytest.mark.slow
def test_a_name_is_reached_behind_an_address_that_refuses_and_one_that_is_silent(run, monkeypatch):
    with site() as (url, _), socket() as full, socket() as filling:
        port = int(url.rpartition(":")[2])
        full.bind(("127.0.0.2", port))
        full.listen(0)
        filling.connect(full.getsockname())
        addresses = [Address(f"127.0.0.{number}", port) for number in (3, 2, 1)]
        resolve_to(addresses, monkeypatch)
        found = [(AF_INET, SOCK_STREAM, 0, "", each) for each in addresses]
        monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: found)
        assert run(http=f"http://localhost:{port}/200") == (PASSING, "200 OK")
        assert HttpTarget(f"http://localhost:{port}/200").post(1.5).run(b"").status == 200


@pytest.mark.slow
def test_a_name_whose_addresses_all_refuse_at_once_is_reported_like_one_address(run, monkeypatch):
    with socket() as stopped:
        stopped.bind(("127.0.0.1", 0))
        port = stopped.getsockname()[1]
        addresses = [Address(ip, port) for ip in ("127.0.0.1", "::1")]
        resolve_to(addresses, monkeypatch)
        for kind, target, more in [
            ("tcp", "{}", {}),
            ("tcp", "{}", {"tls": True}),
            ("http", "http://{}/", {}),
            ("http", "https://{}/", {}),
            ("grpc", "{}", {}),
        ]:
            finding = run(**{kind: target.format(f"localhost:{port}")}, **more)
            assert finding == run(**{kind: target.format(f"127.0.0.1:{port}")}, **more)
            assert "refused" in finding.note


@pytest.mark.slow
def test_a_server_that_answers_byte_by_byte_or_not_at_all_has_failed_in_time(run):
    for answers in ([b"%c" % byte for byte in OK * 20], []):
        with server(*answers) as address:
            started = monotonic()
            finding = run(timeout=0.5, http=f"http://{address}/")
            assert finding == (CRITICAL, "no answer within 0.5 s")
            assert monotonic() - started < 10


@pytest.mark.parametrize(
    ("answer", "finding"),
    [
        (OK[:-1], (PASSING, "200 OK")),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", (PASSING, "200 OK")),
        (OK[:-1].replace(b"200 OK", b"503 Busy"), (CRITICAL, "503 Busy")),
        (b"", (CRITICAL, "no answer: the connection was closed")),
    ],
)
def test_without_complete_body_the_status_decides(run, answer, finding):
    with server(answer) as address:
        assert run(http=f"http://{address}/", complete_body=False) == finding


@pytest.mark.parametrize(
    ("status", "body", "settings", "finding"),
    [
        (503, b"\r\nno database\r\nat db.py:7", {}, (CRITICAL, "503 S: no database")),
        (503, b"no database", {"show_body": False}, (CRITICAL, "503 S")),
        (503, b" \n", {}, (CRITICAL, "503 S")),
        (429, b"busy", {"warning_statuses": (429,)}, (WARNING, "429 S: busy")),
        (200, b"<html>", {}, (PASSING, "200 S")),
        (200, b"no", {"expect": "ok"}, (CRITICAL, "200 S, but the body is not as expected: no")),
        (503, b"a\x1b[2J\0\xff\xe2\x80\xae*b*", {}, (CRITICAL, "503 S: a [2J \ufffd *b*")),
        (503, b"x" * 5000, {}, (CRITICAL, f"503 S: {'x' * 192}…")),
    ],
)
def test_show_body_adds_one_printable_line_unless_the_check_passes(
    run, status, body, settings, finding
):
    answer = b"HTTP/1.1 %d S\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)
    with server(answer) as address:
        assert run(http=f"http://{address}/", **{"show_body": True, **settings}) == finding


@pytest.mark.parametrize(
    ("status", "complete_body", "finding"),
    [
        (b"200 OK", False, (PASSING, "200 OK")),
        (b"200 OK", True, (CRITICAL, "no answer within 5 s")),
        (b"302 Found\r\nLocation: /a", False, (CRITICAL, "302 Found")),
    ],
)
def test_without_complete_body_the_body_need_not_end_in_time(status, complete_body, finding):
    reactor = MemoryReactorClock()
    settings = CheckSettings(
        http="http://127.0.0.1/",
        statuses=(200,),
        follow_redirects=True,
        complete_body=complete_body,
    )
    running = Check(Machine(reactor), settings, 5.0, {}).run()
    transport = StringTransport()
    transport.dataBuffer = b""
    stream = reactor.tcpClients[0][2].buildProtocol(None)
    stream.makeConnection(transport)
    reactor.advance(0)
    stream.dataReceived(OK[:-1].replace(b"200 OK", status))
    reactor.advance(5)
    assert (running.result, transport.disconnecting) == (finding, True)


def test_a_server_must_have_a_valid_certificate(run, tmp_path):
    authority = Authority(tmp_path)

    def ask(*name, valid=timedelta(days=1), **settings):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*authority.sign("server", *name, valid=valid))
        with server(OK, tls=context) as address:
            settings = {"ca_file": str(authority.file), **settings}
            return run(http=f"https://{address}/", **settings)

    assert ask("127.0.0.1") == (PASSING, "200 OK")
    assert "certificate has expired" in ask("127.0.0.1", valid=timedelta(days=-1)).note
    assert "IP address mismatch" in ask("10.0.0.1").note
    assert "unable to get local issuer" in ask("127.0.0.1", ca_file="").note
    assert ask("shop.example", server_name="shop.example") == (PASSING, "200 OK")
    assert ask("shop.example", server_name="shop.example.") == (PASSING, "200 OK")
    assert "Hostname mismatch" in ask("127.0.0.1", server_name="shop.example").note
    assert ask("10.0.0.1", verify=False) == (PASSING, "200 OK")
    with server(OK) as address:
        assert run(http=f"https://{address}/").health is CRITICAL


# TCP and DNS


def test_a_port_must_accept_connections(run, port):
    with server(OK) as address:
        assert run(tcp=address) == (PASSING, "connected")
    finding = run(tcp=f"127.0.0.1:{port}")
    assert finding.health is CRITICAL
    assert "refused" in finding.note


def test_a_port_with_tls_must_complete_the_handshake(run, tmp_path):
    authority, context = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    with server(OK, tls=context) as address:
        assert run(tcp=address, tls=True, ca_file=str(authority.file)) == (PASSING, "connected")
    with server(OK, tls=context) as address:
        assert "unable to get local issuer" in run(tcp=address, tls=True).note


@pytest.mark.slow
def test_a_server_that_accepts_no_more_connections_has_failed_in_time(run):
    with ExitStack() as sockets:
        listener = sockets.enter_context(socket(AF_INET, SOCK_STREAM))
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        for _ in range(4):  # more than the system keeps waiting
            waiting = sockets.enter_context(socket(AF_INET, SOCK_STREAM))
            waiting.setblocking(False)
            waiting.connect_ex(listener.getsockname())
        finding = run(timeout=0.5, tcp=f"127.0.0.1:{listener.getsockname()[1]}")
        assert finding == (CRITICAL, "no answer within 0.5 s")


def test_a_dns_server_must_know_the_name(run, port):
    def answer(code: int) -> None:
        question, client = dns.recvfrom(512)
        assert question[12:] == b"\x02db\x07example\x00\x00\x01\x00\x01"
        dns.sendto(b"?", client)
        dns.sendto(struct.pack("!6H", 0, 0x8180, 1, 9, 0, 0), client)  # of another question
        dns.sendto(question[:2] + struct.pack("!5H", 0x8180 | code, 1, 1, 0, 0), client)

    with socket(AF_INET, SOCK_DGRAM) as dns:
        dns.bind(("127.0.0.1", 0))
        where = f"127.0.0.1:{dns.getsockname()[1]}"
        for code, finding in ((0, (PASSING, "1 records")), (3, (CRITICAL, "NXDOMAIN"))):
            thread = threading.Thread(target=answer, args=[code])
            thread.start()
            assert run(dns="db.example", server=where) == finding
            thread.join()
    assert run(dns="db.example", server=f"127.0.0.1:{port}") == (CRITICAL, "connection refused")


# Programs


@pytest.mark.parametrize(
    ("command", "finding"),
    [
        ("echo OK - 3 users; echo more", (PASSING, "OK - 3 users")),
        (("sh", "-c", "echo full; exit 1"), (WARNING, "full")),
        ("test -e /no/such/file", (CRITICAL, "exit status 1 (a warning needs a line on stdout)")),
        ("echo Traceback >&2; exit 1", (CRITICAL, "exit status 1 (a warning needs a line on st")),
        ("exit 2", (CRITICAL, "")),
        ("echo lost; exit 3", (CRITICAL, "exit status 3: lost")),
        ("kill -9 $$", (CRITICAL, "signal: killed")),
        ("/no/such/program", (CRITICAL, "exit status 127: ")),
        (("/no/such/program",), (CRITICAL, "[Errno 2] No such file or directory: '/no/such")),
        ("sleep 5 & echo started", (PASSING, "started")),
        ("yes | head -c 10000000", (PASSING, "y")),
        ("printf 'a%.0s' $(seq 300)", (PASSING, "a" * 199 + "…")),
    ],
)
def test_the_exit_status_of_a_program_is_its_health(run, command, finding):
    health, note = run(command=command)
    assert health is finding[0]
    assert note.startswith(finding[1])


@pytest.mark.slow
def test_a_program_that_hangs_and_ignores_signals_has_failed_in_time(run):
    started = monotonic()
    finding = run(timeout=0.5, command="trap '' TERM; sleep 5")
    assert finding == (CRITICAL, "no answer within 0.5 s")
    assert monotonic() - started < 4  # it is killed later


def test_a_unit_must_be_active(run, tmp_path, monkeypatch):
    systemctl = tmp_path / "systemctl"
    systemctl.write_text(
        "#!/bin/sh\n"
        '[ "$*" = "is-active -- nginx.service" ] && echo active && exit\n'
        "echo inactive; exit 3\n"
    )
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    assert run(systemd="nginx.service") == (PASSING, "active")
    assert run(systemd="other.service") == (CRITICAL, "inactive")


# Status and pace


@pytest.mark.parametrize(
    ("results", "statuses"),
    [
        # With failures = 3 and successes = 2; the first result decides alone.
        ("pccpccc", "ppppppc"),
        ("cpcppcp", "ccccppp"),
        ("pwcww", "pppww"),
        ("wppcccc", "wwpppcc"),
    ],
)
def test_a_status_changes_after_results_that_agree(results, statuses):
    kinds = {"p": PASSING, "w": WARNING, "c": CRITICAL}
    verdict, found = Verdict(), ""
    for each in results:
        verdict.add(Finding(kinds[each]), failures=3, successes=2)
        assert verdict.health is not None
        found += verdict.health.text[0]
    assert found == statuses


def test_fifty_checks_never_start_together_and_always_within_their_interval():
    pace = Pace(Random(7), 5)
    starts: list[float] = []
    waiting = [(pace.first(0.0), number) for number in range(50)]
    last = dict.fromkeys(range(50), 0.0)
    while len(starts) < 5_000:
        now, number = min(waiting)
        waiting.remove((now, number))
        assert now - last[number] <= 10.0 + 1e-6
        starts.append(now)
        last[number] = now
        waiting.append((pace.next(now, now, 10.0), number))
    assert min(later - earlier for earlier, later in pairwise(starts)) >= 0.109
    assert starts[-1] / 100 >= 8.0


@pytest.mark.parametrize(
    ("framing", "end"),
    [
        (b"Content-Length: 300000\r\n\r\n", "the last byte"),
        (b"Content-Length: 400000\r\n\r\n", "the timeout"),
        (b"Transfer-Encoding: chunked\r\n\r\nfffff\r\n", "the server closes"),
        (b"\r\n", "the server closes"),
        (b"\r\n", "the timeout"),
    ],
)
def test_a_large_page_is_judged_at_once_and_then_read_to_its_end(framing, end):
    reactor = MemoryReactorClock()
    check = Check(Machine(reactor), CheckSettings(http="http://127.0.0.1/"), 5, {})
    found: list[Finding] = []
    _ = check.run().addBoth(found.append)
    stream, transport = reactor.tcpClients.pop()[2].buildProtocol(None), StringTransport()
    transport.dataBuffer = b""
    stream.makeConnection(transport)
    reactor.advance(0)
    stream.dataReceived(b"HTTP/1.1 200 OK\r\n" + framing + bytes(100_000))
    assert found == [(PASSING, "200 OK")]
    reactor.advance(4)
    stream.dataReceived(bytes(199_999))
    assert not transport.disconnecting
    stream.dataReceived(bytes(1))
    if end == "the timeout":
        reactor.advance(1)
    elif end == "the server closes":
        stream.connectionLost()
    assert transport.disconnecting
    assert reactor.getDelayedCalls() == []
