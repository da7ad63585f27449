import base64
import hashlib
import logging
import re
import ssl
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from serfd.base.errors import ConfigError
from serfd.config.durations import Seconds
from serfd.events import Status
from serfd.system.http import client as http_post
from tests.certificates import DAY, Authority
from tests.plugins.agents import built
from tests.plugins.values import member
from tests.plugins.webhook.webhook_host import PAGE, Hosted, webhook

MEMBER_EVENTS = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")


@pytest.fixture
def host(serf_cluster):
    return lambda url, **settings: Hosted(serf_cluster(1), url, **settings)


@pytest.fixture
def hosted(host, receiver) -> Hosted:
    return host(f"http://{receiver.address}/serf")


# What is posted


def test_a_change_of_members_is_posted(hosted, receiver):
    three = member("n3", 9, {"role": "web"}, Status.FAILED)
    hosted.happens("member-failed", member("n2", 8, status=Status.FAILED), three)
    (request,) = receiver.requests
    post = request.json
    time = datetime.fromisoformat(post.pop("time")).timestamp()
    assert time == pytest.approx(hosted.agent.wall_clock(), abs=0.002)
    assert re.fullmatch("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", post["id"])
    assert request.headers["Idempotency-Key"] == post.pop("id")
    assert post == {
        "node": "n1",
        "event": "member-failed",
        "members": [
            {"name": "n2", "ip": "10.0.0.8", "port": 7946, "tags": {}, "status": "failed"},
            {
                "name": "n3", "ip": "10.0.0.9", "port": 7946, "tags": {"role": "web"},
                "status": "failed",
            },
        ],
    }  # fmt: skip
    assert request.path == "/serf"
    assert request.headers["Content-Type"] == "application/json"
    assert "X-Serfd-Signature" not in request.headers
    assert hosted.counters() == {"posted": 1}
    assert hosted.cluster.metrics.samples["plugins.webhook.seconds"].count == 1


@pytest.mark.parametrize(
    ("payload", "text"),
    [(b"v 1.2", "v 1.2"), ("grüße\n".encode(), "grüße\n"), (b"", ""), (b"\xff\0", None)],
)
def test_a_user_event_is_posted_with_its_payload(payload, text, host, receiver):
    hosted = host(f"http://{receiver.address}", events=("user",))
    hosted.user("deploy", payload, ltime=12)
    post = receiver.post()
    assert base64.b64decode(post["payload"]) == payload
    assert (post["event"], post["name"], post["ltime"]) == ("user", "deploy", 12)
    assert post["text"] == text


def test_invalid_utf8_in_names_and_tags_is_replaced(hosted, receiver):
    hosted.happens("member-join", member("n\udcff", 8, {"\udc80": "\udc80ä"}))
    (posted,) = receiver.post()["members"]
    assert (posted["name"], posted["tags"]) == ("n\ufffd", {"\ufffd": "\ufffdä"})


@pytest.mark.parametrize(
    ("events", "posted"),
    [
        (None, MEMBER_EVENTS),
        (("*",), (*MEMBER_EVENTS, "a", "b")),
        (("member-failed", "user:a"), ("member-failed", "a")),
        (("user",), ("a", "b")),
        (("user:",), ("a", "b")),
        (("user:b", "user"), ("a", "b")),
        ((), ()),
    ],
)
def test_the_filter_decides_what_is_posted(events, posted, host, receiver):
    hosted = host(f"http://{receiver.address}", **({} if events is None else {"events": events}))
    for event in MEMBER_EVENTS:
        hosted.happens(event, member("n2"))
    hosted.user("a")
    hosted.user("b")
    assert [post.get("name", post["event"]) for post in receiver.posts()] == list(posted)


def test_headers_query_and_password_of_the_url_are_sent(host, receiver):
    url = f"http://al%40ert:s%C3%A4sam@{receiver.address}/a/b?token=x%20y#not-this"
    hosted = host(url, headers={"X-Team": "ops"})
    hosted.happens("member-join", member("n2"))
    (request,) = receiver.requests
    assert request.path == "/a/b?token=x%20y"
    assert request.headers["X-Team"] == "ops"
    scheme, _, encoded = request.headers["Authorization"].partition(" ")
    assert (scheme, base64.b64decode(encoded).decode()) == ("Basic", "al@ert:säsam")
    assert request.headers["Host"] == receiver.address


# The signature


def hmac_by_hand(key: bytes, text: bytes) -> str:
    """RFC 2104, 2."""
    key = key.ljust(64, b"\0")
    inner = hashlib.sha256(bytes(byte ^ 0x36 for byte in key) + text).digest()
    return hashlib.sha256(bytes(byte ^ 0x5C for byte in key) + inner).hexdigest()


def test_each_attempt_is_signed_with_its_own_time(host, receiver):
    receiver.answers = [(503, {})]
    hosted = host(f"http://{receiver.address}", secret="sesame")
    hosted.happens("member-join", member("n2"))
    hosted.cluster.run(5)
    assert len(receiver.requests) == 2
    for request in receiver.requests:
        time = request.headers["X-Serfd-Timestamp"]
        assert abs(int(time) - datetime.now(UTC).timestamp()) < 60
        digest = hmac_by_hand(b"sesame", time.encode() + b"." + request.body)
        assert request.headers["X-Serfd-Signature"] == f"sha256={digest}"


@pytest.mark.parametrize("change", ["nothing", "body", "time", "secret", "late"])
def test_the_documented_check_of_a_signature_works(change, host, receiver):
    (source,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    names: dict[str, Any] = {}
    exec(source, names)
    hosted = host(f"http://{receiver.address}", secret="sesame")
    hosted.happens("member-join", member("n2"))
    (request,) = receiver.requests
    headers, body, secret = dict(request.headers), request.body, b"sesame"
    match change:
        case "nothing":
            pass
        case "body":
            body += b" "
        case "time":
            headers["X-Serfd-Timestamp"] = str(int(headers["X-Serfd-Timestamp"]) + 1)
        case "secret":
            secret = b"simsim"
        case "late":
            time = str(int(headers["X-Serfd-Timestamp"]) - 3600)
            digest = hmac_by_hand(secret, time.encode() + b"." + body)
            headers |= {"X-Serfd-Timestamp": time, "X-Serfd-Signature": f"sha256={digest}"}
        case _:
            pytest.fail("unknown change")
    assert names["is_genuine"](secret, headers, body) is (change == "nothing")


# Retries


@pytest.mark.parametrize("status", [200, 201, 202, 204, 299])
def test_an_accepted_post_is_not_repeated(status, hosted, receiver):
    receiver.answer = (status, {})
    assert hosted.happens("member-join", member("n2")).called
    assert len(receiver.requests) == 1
    assert hosted.counters() == {"posted": 1}


@pytest.mark.parametrize("status", [408, 425, 429, 500, 502, 503, 504, 599])
def test_a_temporary_error_is_retried_with_the_same_id(status, hosted, receiver):
    receiver.answers = [(status, {}), (status, {})]
    finished = hosted.happens("member-join", member("n2"))
    assert not finished.called
    hosted.cluster.run(4)
    assert finished.called
    first, *others = receiver.requests
    assert [request.body for request in others] == [first.body] * 2
    assert {request.headers["Idempotency-Key"] for request in others} == {first.json["id"]}
    assert hosted.counters() == {"failed": 2, "posted": 1}


@pytest.mark.parametrize("status", [301, 302, 307, 400, 401, 403, 404, 410, 413, 422])
def test_a_rejected_post_is_not_retried(status, hosted, receiver, caplog):
    receiver.answer = (status, {"Location": "/elsewhere"})
    assert hosted.happens("member-join", member("n2"), member("n3")).called
    assert [request.path for request in receiver.requests] == ["/serf"]
    assert hosted.counters() == {"failed": 1, "gave_up": 1}
    assert caplog.messages[-1:] == [
        f"Giving up member-join of 'n2' and 1 more, http://{receiver.address}, after 1 attempts: "
        f"status {status}"
    ]


@pytest.mark.slow
def test_delays_between_attempts_double_up_to_a_minute_and_are_random(host, receiver):
    receiver.answer = (502, {})
    hosted = host(f"http://{receiver.address}", timeout=1.0)
    hosted.agent.hook_timeout = Seconds(600)
    finished = hosted.happens("member-join", member("n2"))
    times = [0.0]
    while not finished.called:
        hosted.cluster.run(0.01)
        if len(receiver.requests) > len(times):
            times.append(hosted.seconds)
    pauses = [later - sooner for sooner, later in pairwise(times)]
    for number, pause in enumerate(pauses[:-1]):
        longest = min(60, 2**number)
        assert longest / 2 - 0.02 <= pause <= longest + 0.02
    # The delays are random parts of the longest possible ones.
    assert len({round(pause / min(60, 2**n), 2) for n, pause in enumerate(pauses[:-1])}) > 3
    assert len(pauses) > 12
    # The last attempt starts as late as possible.
    assert times[-1] == pytest.approx(0.95 * 600 - 1, abs=0.02)
    assert hosted.counters() == {"failed": len(times), "gave_up": 1}


@pytest.mark.parametrize(
    ("header", "waited"),
    [
        ("3", 3),
        ("0", 1),
        ("soon", 1),
        ("-4", 1),
        ("25", 25),
    ],
)
def test_retry_after_delays_the_next_attempt(header, waited, hosted, receiver):
    receiver.answers = [(503, {"Retry-After": header})]
    finished = hosted.happens("member-join", member("n2"))
    hosted.cluster.run(waited / 2 - 0.01)
    assert len(receiver.requests) == 1
    hosted.cluster.run(waited / 2 + 0.02)
    assert len(receiver.requests) == 2
    assert finished.called


@pytest.mark.parametrize("own_process", [False, True])
@pytest.mark.parametrize("once", [False, True])
def test_events_wait_for_a_retry_after_that_is_longer_than_a_hook_may_take(
    once, own_process, serf_cluster, receiver
):
    cluster = serf_cluster(1)
    url = f"http://{receiver.address}"
    cluster.load("webhook", url=url, events=["user"], once=once, own_process=own_process)
    receiver.answers = [(429, {"retry-after": "100"})]
    for name in "abc":
        cluster.user_event(name)
    refused = receiver.post()
    cluster.run(95)
    assert receiver.posts() == []
    assert not cluster.stats().held_up_by  # it reports its own failures
    cluster.run(6)
    posts = receiver.posts()
    assert ([post["name"] for post in posts], posts[0]) == (["a", "b", "c"], refused)
    stats = cluster.stats()
    assert (stats.errors, stats.timeouts, stats.lost, stats.waiting) == (0, 0, 0, 0)


def test_a_receiver_that_always_asks_for_a_long_pause_gets_each_event_twice(serf_cluster, receiver):
    cluster = serf_cluster(1)
    cluster.load("webhook", url=f"http://{receiver.address}", events=["user"], hook_timeout="30s")
    receiver.answer = (429, {"Retry-After": "60"})
    for name in "ab":
        cluster.user_event(name)
    cluster.run(300)
    assert [post["name"] for post in receiver.posts()] == ["a", "a", "b", "b"]
    assert cluster.metrics.counters["plugins.webhook.gave_up"] == 2


def test_events_that_wait_for_a_retry_after_survive_a_crash(serf_cluster, receiver):
    cluster = serf_cluster(1)
    cluster.load("webhook", url=f"http://{receiver.address}", events=["user"], durable=True)
    receiver.answers = [(429, {"Retry-After": "100"})]
    for name in "ab":
        cluster.user_event(name)
    cluster.run(50)
    cluster.fail("n1")
    cluster.restart("n1")
    assert [post["name"] for post in receiver.posts()] == ["a", "a", "b"]


def test_an_unreachable_receiver_is_retried_until_the_hook_must_return(host, receiver, caplog):
    receiver.server_close()
    hosted = host(f"http://{receiver.address}/secret")
    finished = hosted.happens("member-leave", member("n2"))
    hosted.cluster.run(30 * 0.95 - 10)
    assert finished.called
    assert hosted.counters()["failed"] >= 5
    assert hosted.counters()["gave_up"] == 1
    assert "ConnectionRefusedError" in caplog.messages[-1]
    assert caplog.records[-1].levelname == "ERROR"
    assert hosted.cluster.stats().last_error.startswith("gave up member-leave of 'n2': ")


def test_an_attempt_that_takes_too_long_fails(hosted, receiver):
    hosted.agent.in_thread = lambda *_: Deferred()  # a request that hangs
    finished = hosted.happens("member-join", member("n2"))
    hosted.cluster.run(9.9)
    assert hosted.counters() == {}
    hosted.cluster.run(0.2)
    assert hosted.counters() == {"failed": 1}
    hosted.cluster.run(18.3)
    assert not finished.called
    # The last attempt ends before the hook would be cancelled.
    hosted.cluster.run(0.2)
    assert finished.called
    assert hosted.counters() == {"failed": 3, "gave_up": 1}


def test_a_cancelled_hook_ends_its_retries(hosted, receiver):
    receiver.answer = (503, {})
    finished = hosted.happens("member-join", member("n2")).addErrback(lambda failure: None)
    finished.cancel()
    hosted.cluster.run(100)
    assert len(receiver.requests) == 1
    assert hosted.counters() == {"failed": 1}


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_post_that_waits_for_an_answer_can_be_aborted(scheme, tmp_path):
    authority = Authority(tmp_path)
    received = threading.Event()

    class Silent(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.set()
            self.rfile.read(int(self.headers["Content-Length"]) + 1)  # never comes

    with ThreadingHTTPServer(("127.0.0.1", 0), Silent) as server:
        if scheme == "https":
            server.socket = _encrypted(server.socket, *authority.sign("r", "127.0.0.1"))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"{scheme}://127.0.0.1:{server.server_address[1]}"
        settings = webhook.Plugin.Settings(url=url, ca_file=str(authority.file))
        post = webhook.target(settings).post(3600)
        replies: list[http_post.HttpReply] = []
        thread = threading.Thread(target=lambda: replies.append(post.run(b"{}")), daemon=True)
        thread.start()
        assert received.wait(30)
        post.abort()
        thread.join(30)
        assert not thread.is_alive()
        assert [reply.status for reply in replies] == [0]
        server.shutdown()


# Rate limit


def test_posts_are_limited_to_the_rate_after_a_burst_of_one_second(host, receiver):
    hosted = host(f"http://{receiver.address}", rate=5.0, events=("user",))
    times = []
    for number in range(20):
        finished = hosted.user(str(number))
        while not finished.called:
            hosted.cluster.run(0.01)
        times.append(hosted.seconds)
    assert [post["name"] for post in receiver.posts()] == list(map(str, range(20)))
    assert times[:5] == [0] * 5
    for number, time in enumerate(times[5:], 1):
        assert time == pytest.approx(number / 5, abs=0.02)


# TLS


def _encrypted(plain: Any, certificate: Path, key: Path) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)


@pytest.mark.parametrize(
    ("certified", "settings", "problem"),
    [
        ("127.0.0.1", {"ca_file": "authority.crt"}, None),
        ("127.0.0.1", {}, "CERTIFICATE_VERIFY_FAILED"),
        ("127.0.0.1", {"ca_file": "other.crt"}, "CERTIFICATE_VERIFY_FAILED"),
        ("127.0.0.2", {"ca_file": "authority.crt"}, "CERTIFICATE_VERIFY_FAILED"),
        ("127.0.0.2", {"verify": False}, None),
    ],
)
def test_over_tls_the_receiver_must_show_its_certificate(
    certified, settings, problem, host, receiver, tmp_path, caplog
):
    Authority(tmp_path, "other")
    receiver.socket = _encrypted(receiver.socket, *Authority(tmp_path).sign("r", certified))
    if "ca_file" in settings:
        settings = {"ca_file": str(tmp_path / settings["ca_file"])}
    hosted = host(f"https://{receiver.address}/x", **settings)
    hosted.happens("member-join", member("n2"))
    assert len(receiver.requests) == (problem is None)
    if problem is not None:
        assert problem in caplog.text


@pytest.mark.parametrize(
    ("certified", "days", "ca_file", "remedy"),
    [
        ("127.0.0.1", 1, "other.crt", "set ca_file in [plugins.webhook]"),
        ("127.0.0.2", 1, "authority.crt", "set url in [plugins.webhook]"),
        ("127.0.0.1", -1, "authority.crt", "renew the receiver's certificate"),
    ],
)
def test_the_remedy_for_a_rejected_certificate_fits_the_reason(
    certified, days, ca_file, remedy, serf_cluster, receiver, tmp_path
):
    Authority(tmp_path, "other")
    signed = Authority(tmp_path).sign("r", certified, valid=days * DAY)
    receiver.socket = _encrypted(receiver.socket, *signed)
    cluster = serf_cluster(1)
    cluster.load("webhook", url=f"https://{receiver.address}", ca_file=str(tmp_path / ca_file))
    with cluster.errors_allowed():
        cluster.join("n2")
        cluster.run(10)
    [problem] = [problem for problem in cluster.problems() if problem.kind == "webhook"]
    assert problem.remedy.startswith(remedy)


def test_a_reload_reads_the_ca_file_again(serf_cluster, receiver, tmp_path):
    trusted = Authority(tmp_path, "trusted").file
    renewed = Authority(tmp_path, "renewed")
    receiver.socket = _encrypted(receiver.socket, *renewed.sign("r", "127.0.0.1"))
    cluster = serf_cluster(1)
    cluster.load("webhook", url=f"https://{receiver.address}", ca_file=str(trusted))
    trusted.write_text("half written")
    with pytest.raises(ConfigError, match="ca_file: cannot use"):
        cluster.reload("webhook")
    renewed.file.replace(trusted)
    cluster.reload("webhook")
    cluster.join("n2")
    cluster.run(2)
    assert [post["event"] for post in receiver.posts()] == ["member-join"]


def test_a_member_starts_without_the_ca_file_and_posts_once_that_exists(
    serf_cluster, receiver, tmp_path
):
    authority = Authority(tmp_path)
    receiver.socket = _encrypted(receiver.socket, *authority.sign("r", "127.0.0.1"))
    cluster = serf_cluster(1)
    url = f"https://{receiver.address}"
    cluster.load("webhook", url=url, ca_file=str(authority.file), events=["user"])
    hidden = authority.file.rename(tmp_path / "hidden")
    with cluster.errors_allowed():
        cluster.restart("n1")
        cluster.user_event("deploy")
        [problem] = cluster.problems()
        assert f"ca_file: cannot use {authority.file}" in problem.cause
        assert receiver.posts() == []
    hidden.rename(authority.file)
    cluster.run(60)
    assert [post["event"] for post in receiver.posts()] == ["user"]
    assert cluster.problems() == []


# Secrets and invalid settings


@pytest.mark.parametrize("status", [400, 502])
def test_no_secret_is_logged(status, host, receiver, caplog):
    caplog.set_level(logging.DEBUG)
    receiver.answer = (status, {})
    url = f"http://user:sesame1@{receiver.address}/services/sesame2?key=sesame3"
    hosted = host(url, secret="sesame4", headers={"Authorization": "sesame5"})
    hosted.happens("member-join", member("n2"))
    hosted.cluster.run(30)
    assert hosted.counters()["gave_up"] == 1
    assert f"http://{receiver.address}" in caplog.text
    assert "sesame" not in caplog.text


@pytest.mark.parametrize(
    ("table", "text"),
    [
        ({"url": "ftp://sesame/"}, "url is not of the form https://HOST[:PORT]/PATH"),
        ({"url": "sesame"}, "url is not"),
        ({"url": "https://"}, "url is not"),
        ({"url": "https://x:99999/sesame"}, "url is not"),
        ({"url": "https://x/sesame\r\nX: y"}, "url is not"),
        ({"url": "https://x/sesäme"}, "url is not"),
        ({"url": "https://[x/sesame"}, "url is not"),
        ({"events": ["query"]}, "events contains 'query', expected member-join, "),
        ({"events": ["member-joined"]}, "events contains 'member-joined', expected"),
        ({"headers": {"a b": "x"}}, "headers: 'a b' is not allowed"),
        ({"headers": {"Content-Length": "1"}}, "is not allowed"),
        ({"headers": {"X-Serfd-Signature": "sesame"}}, "is not allowed"),
        ({"headers": {"x": "sesame\r\n"}}, "headers: the value of 'x' must be printable ASCII"),
        ({"headers": {"Authorization": "sesame", "x": 1}}, "key 'headers.x' in [plugins.webhook]"),
        ({"headers": {"Authorization": 1}}, "must be a string, not an integer"),
        ({"timeout": "0s"}, "timeout must be longer than 0"),
        ({"rate": 0}, "key 'rate' in [plugins.webhook] must be at least 0.1, not 0"),
        ({"once_tags": {"role": "("}}, "once_tags: the pattern of 'role': "),
        ({"ca_file": "/nowhere.pem"}, "ca_file: cannot use /nowhere.pem: "),
    ],
)
def test_invalid_settings_are_reported_without_secrets(table, text):
    with pytest.raises(ConfigError) as caught:
        built({"webhook": {"url": "https://x", **table}})
    assert "plugin 'webhook': " in str(caught.value)
    assert text in str(caught.value)
    assert "sesame" not in str(caught.value)


def test_dropped_events_are_logged(hosted, caplog):
    hosted.plugin.events_lost(3)
    assert caplog.messages[-1:] == ["3 user events were dropped and will not be posted"]
    assert caplog.records[-1].name == "serfd.plugins.webhook"


# In a cluster


def test_a_durable_plugin_posts_unsent_events_after_a_restart(serf_cluster, receiver):
    cluster = serf_cluster(4)
    url = f"http://{receiver.address}"
    events = ["member-failed", "user:deploy"]
    cluster.load("webhook", url=url, events=events, durable=True, secret="sesame")
    cluster.fail("n3")
    (failed,) = receiver.post()["members"]
    assert (failed["name"], failed["status"]) == ("n3", "failed")

    receiver.answer = (503, {})
    cluster.simulation.user_event("n2", "deploy", b"1.2", coalesce=False)
    cluster.simulation.pass_time(3)
    unsent = {post["id"] for post in receiver.posts()}
    assert len(unsent) == 1
    cluster.stop()
    assert "stopping, so user_event('deploy') is cancelled" in cluster.log
    assert "did not finish in time" not in cluster.log
    receiver.posts()
    receiver.answer = (204, {})
    cluster.restart("n1")
    assert receiver.post()["text"] == "1.2"
    assert cluster.stats("webhook").waiting == 0


def test_a_hook_gives_up_before_its_timeout(serf_cluster, receiver):
    cluster = serf_cluster(2)
    url = f"http://{receiver.address}"
    receiver.answer = (503, {})
    cluster.load("webhook", url=url, events=["*"], hook_timeout="5m", timeout="2s")
    receiver.posts()
    start = cluster.now
    cluster.user_event("deploy")
    assert 250 < cluster.now - start < 300
    assert cluster.stats("webhook").timeouts == 0
    assert cluster.metrics.counters["plugins.webhook.gave_up"] >= 1
