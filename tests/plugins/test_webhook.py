import asyncio
import base64
import hashlib
import json
import logging
import re
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from twisted.internet.defer import Deferred, maybeDeferred

from serfd.config.durations import Seconds
from serfd.config.settings import Config
from serfd.errors import ConfigError
from serfd.events import Member, MemberEvent, MemberEventKind, Status, UserEvent
from serfd.hooks import hookimpl
from serfd.host.loader import load
from serfd.http import client as http_post
from serfd.metrics import Metrics
from tests.certificates import Authority
from tests.plugins.generated_files import DirectCaller, Node, agent_of, bundled, member

webhook = bundled("webhook")
MEMBER_EVENTS = ("member-join", "member-leave", "member-failed", "member-update", "member-reap")
PAGE = (Path(__file__).parents[2] / "docs/plugins/webhook.md").read_text()


class Request(NamedTuple):
    path: str
    headers: Message
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


class Receiver(ThreadingHTTPServer):
    """Accepts every post, or sends the configured answers."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests: list[Request] = []
        self.answers: list[tuple[int, Mapping[str, str]]] = []
        """Status and headers of the next answers."""
        self.answer: tuple[int, Mapping[str, str]] = (204, {})
        """Status and headers of all later answers."""

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.server_address[1]}"

    def posts(self) -> list[Any]:
        """Return the bodies of the requests since the last call."""
        seen, self.requests = self.requests, []
        return [request.json for request in seen]

    def post(self) -> Any:
        """Return the body of the only request since the last call."""
        (one,) = self.posts()
        return one

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that reject a certificate, as some tests expect."""


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.requests.append(Request(self.path, self.headers, body))
        status, headers = self.server.answers.pop(0) if self.server.answers else self.server.answer
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *args: object) -> None:
        """Log nothing."""


@pytest.fixture
def receiver() -> Iterator[Receiver]:
    with Receiver() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


class CoroutineCaller(DirectCaller):
    """Calls the plugin's own functions, which are coroutines, in place of the host."""

    def call(self, function: Callable[[], Any]) -> "Deferred[object]":
        return maybeDeferred(function)


class Hosted:
    """The plugin on one node, on virtual time; the test calls its hooks like the host."""

    def __init__(self, url: str, *, name: str = "me", **settings: Any) -> None:
        self.node = Node()
        self.node.metrics = Metrics()
        self.node.known.clear()
        self.node.name = name
        self.node.put(member(name))
        self.agent = agent_of(self.node, "webhook")
        self.agent.hook_timeout = Seconds(30)
        self.agent.serve(CoroutineCaller(self.node.reactor, self.node.failures))
        settings = {"url": url, **settings}
        given = webhook.Plugin.Settings(**settings)
        self.plugin = webhook.Plugin(self.agent, given, Random(7))

    def happens(self, event: str, *members: Member) -> "Deferred[None]":
        """Let the node see a membership event; the Deferred fires when its hook returns."""
        for listener in self.node.listeners:
            listener(MemberEvent(MemberEventKind(event), members))
        return self._called(getattr(self.plugin, event.replace("-", "_"))(members))

    def user(self, name: str, payload: bytes = b"", ltime: int = 7) -> "Deferred[None]":
        event = UserEvent(ltime, name, payload, coalesce=True)
        for listener in self.node.listeners:
            listener(event)
        return self._called(self.plugin.user_event(event))

    def _called(self, hook: Any) -> "Deferred[None]":
        called = Deferred.fromCoroutine(hook)
        self.node.pass_time(0)
        return called

    def counters(self) -> dict[str, float]:
        return {
            name.removeprefix("plugins.webhook."): value
            for name, value in self.node.metrics.counters.items()
        }


@pytest.fixture
def hosted(receiver: Receiver) -> Hosted:
    return Hosted(f"http://{receiver.address}/serf")


# What is posted


def test_a_change_of_members_is_posted(hosted, receiver):
    three = member("n3", 9, {"role": "web"}, Status.FAILED)
    before = datetime.now(UTC) - timedelta(milliseconds=1)
    hosted.happens("member-failed", member("n2", 8, status=Status.FAILED), three)
    (request,) = receiver.requests
    post = request.json
    assert before <= datetime.fromisoformat(post.pop("time")) <= datetime.now(UTC)
    assert re.fullmatch("[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", post["id"])
    assert request.headers["Idempotency-Key"] == post.pop("id")
    assert post == {
        "node": "me",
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
    assert hosted.node.metrics.samples["plugins.webhook.seconds"].count == 1


@pytest.mark.parametrize(
    ("payload", "text"),
    [(b"v 1.2", "v 1.2"), ("grüße\n".encode(), "grüße\n"), (b"", ""), (b"\xff\0", None)],
)
def test_a_user_event_is_posted_with_its_payload(payload, text, receiver):
    hosted = Hosted(f"http://{receiver.address}", events=("user",))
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
def test_the_filter_decides_what_is_posted(events, posted, receiver):
    hosted = Hosted(f"http://{receiver.address}", **({} if events is None else {"events": events}))
    for event in MEMBER_EVENTS:
        hosted.happens(event, member("n2"))
    hosted.user("a")
    hosted.user("b")
    assert [post.get("name", post["event"]) for post in receiver.posts()] == list(posted)


def test_headers_query_and_password_of_the_url_are_sent(receiver):
    url = f"http://al%40ert:s%C3%A4sam@{receiver.address}/a/b?token=x%20y#not-this"
    hosted = Hosted(url, headers={"X-Team": "ops"})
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


def test_each_attempt_is_signed_with_its_own_time(receiver):
    receiver.answers = [(503, {})]
    hosted = Hosted(f"http://{receiver.address}", secret="sesame")
    hosted.happens("member-join", member("n2"))
    hosted.node.pass_time(5)
    assert len(receiver.requests) == 2
    for request in receiver.requests:
        time = request.headers["X-Serfd-Timestamp"]
        assert abs(int(time) - datetime.now(UTC).timestamp()) < 60
        digest = hmac_by_hand(b"sesame", time.encode() + b"." + request.body)
        assert request.headers["X-Serfd-Signature"] == f"sha256={digest}"


@pytest.mark.parametrize("change", ["nothing", "body", "time", "secret", "late"])
def test_the_documented_check_of_a_signature_works(change, receiver):
    (source,) = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    names: dict[str, Any] = {}
    exec(source, names)
    hosted = Hosted(f"http://{receiver.address}", secret="sesame")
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
    hosted.node.pass_time(4)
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
    assert caplog.messages == [
        f"Giving up member-join of 'n2' and 1 more, http://{receiver.address}, after 1 attempts: "
        f"status {status}"
    ]


def test_delays_between_attempts_double_up_to_a_minute_and_are_random(receiver):
    receiver.answer = (503, {})
    hosted = Hosted(f"http://{receiver.address}", timeout=1.0)
    hosted.agent.hook_timeout = Seconds(600)
    finished = hosted.happens("member-join", member("n2"))
    times = [0.0]
    while not finished.called:
        hosted.node.pass_time(0.01)
        if len(receiver.requests) > len(times):
            times.append(hosted.node.reactor.seconds())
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
    hosted.node.pass_time(waited / 2 - 0.01)
    assert len(receiver.requests) == 1
    hosted.node.pass_time(waited / 2 + 0.02)
    assert len(receiver.requests) == 2
    assert finished.called


def test_retry_after_holds_back_later_events_too(hosted, receiver, caplog):
    receiver.answers = [(429, {"retry-after": "40"})]
    first = hosted.happens("member-join", member("n2"))
    hosted.node.pass_time(29)
    assert first.called
    assert "Retry-After is longer than hook_timeout" in caplog.messages[-1]
    hosted.happens("member-join", member("n3"))
    hosted.node.pass_time(10.9)
    assert len(receiver.posts()) == 1
    hosted.node.pass_time(0.2)
    assert receiver.post()["members"][0]["name"] == "n3"


def test_an_unreachable_receiver_is_retried_until_the_hook_must_return(receiver, caplog):
    receiver.server_close()
    hosted = Hosted(f"http://{receiver.address}/secret")
    finished = hosted.happens("member-leave", member("n2"))
    hosted.node.pass_time(30 * 0.95 - 10)
    assert finished.called
    assert hosted.counters()["failed"] >= 5
    assert hosted.counters()["gave_up"] == 1
    assert "ConnectionRefusedError" in caplog.messages[-1]
    assert caplog.records[-1].levelname == "ERROR"
    (failure,) = hosted.node.failures
    assert failure.startswith("gave up member-leave of 'n2': ")


def test_an_attempt_that_takes_too_long_fails(hosted, receiver):
    hosted.node.holds_threads = True
    finished = hosted.happens("member-join", member("n2"))
    hosted.node.pass_time(9.9)
    assert hosted.counters() == {}
    hosted.node.pass_time(0.2)
    assert hosted.counters() == {"failed": 1}
    hosted.node.pass_time(18.3)
    assert not finished.called
    # The last attempt ends before the hook would be cancelled.
    hosted.node.pass_time(0.2)
    assert finished.called
    assert hosted.counters() == {"failed": 3, "gave_up": 1}


def test_a_cancelled_hook_ends_its_retries(hosted, receiver):
    receiver.answer = (503, {})
    finished = hosted.happens("member-join", member("n2")).addErrback(lambda failure: None)
    finished.cancel()
    hosted.node.pass_time(100)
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


def test_posts_are_limited_to_the_rate_after_a_burst_of_one_second(receiver):
    hosted = Hosted(f"http://{receiver.address}", rate=5.0, events=("user",))
    times = []
    for number in range(20):
        finished = hosted.user(str(number))
        while not finished.called:
            hosted.node.pass_time(0.01)
        times.append(hosted.node.reactor.seconds())
    assert [post["name"] for post in receiver.posts()] == list(map(str, range(20)))
    assert times[:5] == [0] * 5
    for number, time in enumerate(times[5:], 1):
        assert time == pytest.approx(number / 5, abs=0.02)


@given(
    st.floats(0.1, 1000),
    st.lists(st.floats(0, 10), min_size=1, max_size=100),
)
def test_no_second_has_more_posts_than_twice_the_rate(rate, pauses):
    bucket, now, times = webhook.Bucket(rate), 0.0, []
    for pause in pauses:
        now += pause
        times.append(now + bucket.take(now))
        now = times[-1]
    for number, begin in enumerate(times):
        within = sum(begin <= time < begin + 1 for time in times[number:])
        assert within <= max(1, rate) + rate + 1e-6 + 1
    assert times == sorted(times)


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
    certified, settings, problem, receiver, tmp_path, caplog
):
    Authority(tmp_path, "other")
    receiver.socket = _encrypted(receiver.socket, *Authority(tmp_path).sign("r", certified))
    if "ca_file" in settings:
        settings = {"ca_file": str(tmp_path / settings["ca_file"])}
    hosted = Hosted(f"https://{receiver.address}/x", **settings)
    hosted.happens("member-join", member("n2"))
    assert len(receiver.requests) == (problem is None)
    if problem is not None:
        assert problem in caplog.text


# Secrets and invalid settings


@pytest.mark.parametrize("status", [400, 503])
def test_no_secret_is_logged(status, receiver, caplog):
    caplog.set_level(logging.DEBUG)
    receiver.answer = (status, {})
    url = f"http://user:sesame1@{receiver.address}/services/sesame2?key=sesame3"
    hosted = Hosted(url, secret="sesame4", headers={"Authorization": "sesame5"})
    hosted.happens("member-join", member("n2"))
    hosted.node.pass_time(30)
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
        ({"headers": {"Authorization": 1}}, "found a value that is not shown"),
        ({"timeout": "0s"}, "timeout must be longer than 0"),
        ({"rate": 0}, "key 'rate' in [plugins.webhook]: expected `float` >= 0.1, found 0"),
        ({"once_tags": {"role": "("}}, "once_tags: the pattern of 'role': "),
        ({"ca_file": "/nowhere.pem"}, "ca_file: cannot use /nowhere.pem: "),
    ],
)
def test_invalid_settings_are_reported_without_secrets(table, text):
    with pytest.raises(ConfigError) as caught:
        load(Config(plugins={"webhook": {"url": "https://x", **table}}), Node())
    assert "plugin 'webhook': " in str(caught.value)
    assert text in str(caught.value)
    assert "sesame" not in str(caught.value)


def test_dropped_events_are_logged(hosted, caplog):
    hosted.plugin.events_lost(3)
    assert caplog.messages == ["3 user events were dropped and will not be posted"]
    assert caplog.records[0].name == "serfd.plugins.webhook"


# Reporting each event once


class Cluster:
    """The plugin on several nodes, each with its own view of the cluster."""

    def __init__(self, url: str, *names: str, tags: Mapping[str, Mapping[str, str]] = {}) -> None:
        self.nodes: dict[str, Hosted] = {}
        members = [member(name, tags=tags.get(name)) for name in names]
        once_tags = {"role": "a"} if tags else {}
        for name in names:
            settings = {"once": True, "events": ("*",), "once_tags": once_tags, "rate": 1000.0}
            self.nodes[name] = Hosted(url, name=name, **settings)
            self.nodes[name].node.put(*members)

    def receive(self, name: str, event: str, *members: Member) -> None:
        """Let a node receive a membership event, after it has updated the members."""
        hosted = self.nodes[name]
        hosted.node.put(*members)
        hosted.happens(event, *members)

    def pass_time(self, seconds: float) -> None:
        for hosted in self.nodes.values():
            hosted.node.pass_time(seconds)


NAMES = [f"n{number}" for number in range(1, 8)]


def failed_members(*names: str) -> list[Member]:
    return [member(name, status=Status.FAILED) for name in names]


def test_each_event_is_reported_by_one_of_the_members(receiver):
    cluster = Cluster(f"http://{receiver.address}", *NAMES)
    for number in range(20):
        for name in NAMES:
            cluster.nodes[name].user("deploy", b"%d" % number)
    posts = receiver.posts()
    assert sorted(int(post["text"]) for post in posts) == list(range(20))
    # The members share the work.
    assert len({post["node"] for post in posts}) > 2


def test_each_failed_member_is_reported_once_even_if_nodes_group_them_differently(receiver):
    cluster = Cluster(f"http://{receiver.address}", *NAMES)
    five, six = failed_members("n5", "n6")
    for name in ("n1", "n2"):
        cluster.nodes[name].node.put(five, six)
        cluster.receive(name, "member-failed", five, six)
    for name in ("n3", "n4", "n7"):
        cluster.nodes[name].node.put(five, six)
        cluster.receive(name, "member-failed", six)
        cluster.receive(name, "member-failed", five)
    reported = [each["name"] for post in receiver.posts() for each in post["members"]]
    assert sorted(reported) == ["n5", "n6"]


def test_a_join_is_reported_by_an_older_member_and_not_by_the_new_one(receiver):
    cluster = Cluster(f"http://{receiver.address}", *NAMES)
    # The new member knows all others before it receives the events of its own join.
    cluster.receive("n7", "member-join", *map(member, NAMES))
    assert receiver.posts() == []
    for name in NAMES[:-1]:
        cluster.receive(name, "member-join", member("n7"))
    (reported,) = receiver.post()["members"]
    assert reported["name"] == "n7"


def test_after_a_partition_every_member_is_reported_again(receiver):
    """Members do not receive events about their own half, so the other half must report them."""
    cluster = Cluster(f"http://{receiver.address}", *NAMES)
    here, there = NAMES[:4], NAMES[4:]
    for half, others in ((here, there), (there, here)):
        for name in half:
            cluster.receive(name, "member-failed", *failed_members(*others))
    receiver.posts()
    cluster.pass_time(1000)
    for half, others in ((here, there), (there, here)):
        for name in half:
            for other in others:
                cluster.receive(name, "member-join", member(other))
    reported = [each["name"] for post in receiver.posts() for each in post["members"]]
    assert sorted(reported) == NAMES


@pytest.mark.slow
@given(st.data())
def test_at_least_one_member_reports_an_event_even_if_their_views_differ(data):
    """Each node sees itself and any subset of the others."""
    reports = 0
    event = UserEvent(data.draw(st.integers(0, 9)), "deploy", b"", coalesce=True)
    for name in NAMES:
        node = Node()
        node.known.clear()
        node.name = name
        others = data.draw(st.sets(st.sampled_from(NAMES)))
        node.put(*map(member, {name, *others}))
        reporters = webhook.Reporters(agent_of(node, "webhook"), {})
        reports += reporters.own_part(webhook.Report("", 0, "user", event)) is not None
    assert reports >= 1


def reporters_of(names: list[str]) -> dict[str, Any]:
    reporters = {}
    for name in names:
        node = Node()
        node.known.clear()
        node.name = name
        node.put(*map(member, names))
        reporters[name] = webhook.Reporters(agent_of(node, "webhook"), {})
    return reporters


@pytest.mark.parametrize(("failures", "is_doubted"), [([80], False), ([20, 40, 60, 80], True)])
def test_a_newcomer_is_not_relied_on_to_know_the_members_of_a_mass_failure(failures, is_doubted):
    node = Node()
    node.known.clear()
    node.name, node.wall_clock = "n1", node.reactor.seconds
    node.put(member("n1"), member("n2"))
    reporters = webhook.Reporters(agent_of(node, "webhook"), {})
    node.reactor.advance(10)
    reporters.joined([member("n2")])
    for at in failures:
        node.reactor.advance(at - node.reactor.seconds())
        reporters.gone(failed_members(f"dead{at}"))
    dead = failed_members(*"abcdefgh")
    own = reporters.own_part(webhook.Report("id", 80, "member-failed", dead)).what
    node.reactor.advance(5)
    later = [it for each in reporters.answered("n2", 75, is_idle=True) for it in each.what]
    assert later == [each for each in dead if each not in own and is_doubted]
    assert len(own) < len(dead)


def test_an_event_that_was_overtaken_is_not_left_to_a_member_that_joined_since():
    node = Node()
    reporters = webhook.Reporters(agent_of(node, "webhook"), {})
    reporters.joined([member("old")])
    node.reactor.advance(10)
    reporters.joined([member("new")])
    found = []
    for ltime, pause in (5, 40), (5, 1), (6, 1), (4, 0), (6, 10), (4, 600):
        node.reactor.advance(pause)
        found.append(list(reporters.too_new(UserEvent(ltime, "e", b"", coalesce=False))))
    assert found == [[], [], [], ["new"], ["new"], []]


def test_events_are_shared_evenly_and_a_leave_reassigns_only_those_of_the_leaver():
    def firsts(names: list[str]) -> list[str]:
        one = reporters_of(names)[names[0]]
        return [one.first(b"%d" % number) for number in range(4000)]

    names = [f"node-{number}" for number in range(10)]
    before, after = firsts(names), firsts(names[:-1])
    for name in names:
        assert 300 < before.count(name) < 500
    moved = [old for old, new in zip(before, after, strict=True) if old != new]
    assert set(moved) == {names[-1]}


def test_only_members_with_the_once_tags_report(receiver):
    tags = {"n2": {"role": "a"}, "n3": {"role": "b"}}
    cluster = Cluster(f"http://{receiver.address}", "n1", "n2", "n3", tags=tags)
    for number in range(10):
        for name in cluster.nodes:
            cluster.nodes[name].user("deploy", b"%d" % number)
    assert {post["node"] for post in receiver.posts()} == {"n2"}


def failed_together(cluster: Cluster) -> tuple[str, str]:
    """Return two members, of which the second would report the failure of the first."""
    one = cluster.nodes["n1"].plugin._reporters
    return next(
        (lost, first)
        for lost in NAMES[1:]
        for first in [one.first(f"member-failed\0{lost}".encode(), about=[lost])]
        if first != "n1"
    )


@pytest.mark.parametrize(("later", "is_reported"), [(20, True), (119, True), (121, False)])
def test_if_a_reporter_fails_soon_the_next_one_reports_its_events(later, is_reported, receiver):
    cluster = Cluster(f"http://{receiver.address}", *NAMES)
    lost, reporter = failed_together(cluster)
    alive = [name for name in NAMES if name not in (lost, reporter)]
    for name in alive:
        cluster.receive(name, "member-failed", *failed_members(lost))
    assert receiver.posts() == []
    cluster.pass_time(later)
    for name in alive:
        cluster.nodes[name].plugin._answered(reporter, 1000, True)
    for name in alive:
        cluster.receive(name, "member-failed", *failed_members(reporter))
    reported = [each["name"] for post in receiver.posts() for each in post["members"]]
    assert sorted(reported) == sorted([reporter, *[lost] * is_reported])


def test_events_taken_over_from_a_failed_reporter_keep_their_times(receiver):
    cluster = Cluster(f"http://{receiver.address}", "n1", "n2")
    for number in range(40):
        cluster.nodes["n1"].user("deploy", b"%d" % number)
    own = [int(post["text"]) for post in receiver.posts()]
    cluster.pass_time(10)
    before = datetime.now(UTC)
    cluster.receive("n1", "member-failed", *failed_members("n2"))
    cluster.pass_time(10)
    posts = receiver.posts()
    (failed,) = [post for post in posts if post["event"] == "member-failed"]
    taken = [post for post in posts if post["event"] == "user"]
    assert [each["name"] for each in failed["members"]] == ["n2"]
    assert [int(post["text"]) for post in taken] == sorted(set(range(40)) - set(own))
    assert all(datetime.fromisoformat(post["time"]) < before for post in taken)


@pytest.mark.parametrize("event", ["member-failed", "member-leave"])
def test_what_a_member_may_not_have_posted_is_not_left_to_a_newcomer(event, receiver):
    cluster = Cluster(f"http://{receiver.address}", "n1", "n2")
    for number in range(20):
        cluster.nodes["n1"].user("deploy", b"%d" % number)
    cluster.receive("n1", "member-join", replace(member("n3"), since=datetime.now(UTC).timestamp()))
    cluster.pass_time(40)
    cluster.receive("n1", event, *failed_members("n2"))
    cluster.pass_time(10)
    posted = sorted(int(post["text"]) for post in receiver.posts() if "text" in post)
    assert posted == list(range(20))


# In a cluster


@pytest.mark.parametrize("restarts", [False, True])
def test_events_that_wait_are_not_left_to_a_member_that_joins(restarts, serf_cluster, receiver):
    cluster = serf_cluster(2)
    cluster.fail("n2")
    settings = {"events": ["user"], "once": True, "durable": True, "hook_timeout": "10m"}
    cluster.load("webhook", url=f"http://{receiver.address}", **settings)
    receiver.answers = [(503, {"Retry-After": "100"})]
    for number in range(12):
        cluster.simulation.user_event("n1", str(number), b"", coalesce=False)
    cluster.simulation.pass_time(1)
    cluster.simulation.restart("n2")
    cluster.simulation.pass_time(80)
    assert cluster.member("n2").status is Status.ALIVE
    assert len(receiver.posts()) == 1
    if restarts:
        with cluster.errors_allowed():
            cluster.stop()
        cluster.restart("n1")
    cluster.run(30)
    assert [int(post["name"]) for post in receiver.posts()] == list(range(12))


@pytest.mark.slow
@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("fault", ["restart", "reload", "leave"])
def test_a_reporter_that_is_never_seen_to_fail_loses_nothing(
    fault, is_down, serf_cluster, receiver
):
    cluster = serf_cluster(2)
    url = f"http://{receiver.address}"
    settings = {"url": url, "events": ["user"], "once": True, "hook_timeout": "10m"}
    cluster.load("webhook", on=["n1", "n2"], **settings)
    receiver.answers = [(503, {"Retry-After": "200"})] * 2 * is_down
    for number in range(8):
        cluster.simulation.user_event("n1", str(number), b"", coalesce=False)
    cluster.simulation.pass_time(130)
    if is_down:
        assert {post["node"] for post in receiver.posts()} == {"n1", "n2"}
    with cluster.errors_allowed():
        if fault == "reload":
            cluster.reload(**settings, rate=5.0)
        else:
            getattr(cluster, fault)("n1")
        cluster.run(100)
    posted = sorted(int(post["name"]) for post in receiver.posts())
    assert (sorted(set(posted)) if is_down else posted) == list(range(8))


@pytest.mark.parametrize("own_process", [False, True])
def test_a_reload_keeps_the_events_that_were_left_to_a_reporter_that_is_down(
    own_process, serf_cluster, receiver
):
    cluster = serf_cluster(2)
    settings = {"url": f"http://{receiver.address}", "events": ["user"], "once": True}
    cluster.load("webhook", on=["n1", "n2"], own_process=own_process, **settings)
    cluster.run(40)
    with cluster.simulation.partition({"n2"}):
        for number in range(8):
            cluster.simulation.user_event("n1", str(number), b"", coalesce=False)
        cluster.run(1)
        assert 0 < len(receiver.requests) < 8
        cluster.reload(**settings, own_process=own_process, rate=5.0)
        cluster.run(30)
    assert sorted(int(post["name"]) for post in receiver.posts()) == list(range(8))


def test_events_are_posted_while_their_reporter_waits_for_another_plugin_to_stop(
    serf_cluster, receiver
):
    class Slow:
        @hookimpl
        async def stop(self, agent):
            for number in range(8):
                await agent.user_event(str(number), coalesce=False)
            await asyncio.sleep(12)

    cluster = serf_cluster(2)
    url = f"http://{receiver.address}"
    cluster.load("webhook", on=["n1", "n2"], url=url, events=["user"], once=True)
    cluster.load(Slow)
    cluster.run(40)
    cluster.restart("n1")
    cluster.run(30)
    assert sorted(int(post["name"]) for post in receiver.posts()) == list(range(8))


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
    with cluster.errors_allowed() as errors:
        cluster.stop()
    assert "user_event('deploy') did not finish in time" in str(errors[0])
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
