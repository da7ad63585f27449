"""The plugin `http`: the rights of clients, and protection against foreign web pages."""

import os
import pwd
import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from plugins import http
from plugins.http.access import Access
from serfd.base.errors import ConfigError
from serfd.hooks import HttpPeer, HttpRequest
from serfd.testing import SerfCluster
from tests.certificates import Authority
from tests.plugins.agents import built
from tests.plugins.http.http_clients import TOKENS, WHERE, Client, ask, follow, get

pytestmark = pytest.mark.slow  # together they take several seconds

TAGS = {"role": "db"}


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(2)


@contextmanager
def unchanged(cluster: SerfCluster) -> Iterator[None]:
    """Check that this block changes nothing that clients can change."""

    def state() -> object:
        cluster.run(5)
        events = [event for name in ("n1", "n2") for event in cluster.heard(name)]
        return cluster.member("n1", seen_by="n2"), cluster.member("n2"), events

    before = state()
    yield
    assert state() == before


# Rights


@pytest.mark.parametrize(
    ("token", "client", "allowed"),
    [
        ("", "127.0.0.1", "read"),
        ("", "::ffff:127.0.0.1", "read"),
        ("", "10.0.0.9", ""),
        ("read", "10.0.0.9", "read"),
        ("write", "10.0.0.9", "read write"),
        ("admin", "127.0.0.1", "read write admin"),
        ("wrong", "127.0.0.1", ""),
    ],
)
def test_tokens_have_rights_and_this_machine_may_read(cluster, token, client, allowed):
    cluster.load("http", tokens=TOKENS)
    requests = {
        "read": ("GET", "/v1/members", None),
        "write": ("PATCH", "/v1/tags", TAGS),
        "admin": ("POST", "/v1/join", {"addresses": ["n2"]}),
    }
    for right, (method, path, body) in requests.items():
        reply = ask(cluster, method, path, body, token=token, client=client)
        if right in allowed.split():
            assert reply.status == 200, reply
        elif token in TOKENS:
            assert reply.status == 403
            assert reply.json["detail"] == f"this needs the right {right!r}, {token} has {token!r}"
        else:
            assert (reply.status, reply.headers["WWW-Authenticate"]) == (401, "Bearer")


def test_without_anonymous_access_everybody_needs_a_token(cluster):
    cluster.load("http", tokens=TOKENS, anonymous="none")
    assert ask(cluster, "GET", "/v1/members").status == 401
    assert ask(cluster, "GET", "/v1/members", token="read").status == 200
    assert {ask(cluster, "GET", path).status for path in ("/health", "/ready", "/")} == {200}


def test_only_bearer_tokens_are_read_so_that_a_proxy_can_have_passwords_of_its_own(cluster):
    cluster.load("http", tokens=TOKENS, anonymous="none")
    for header in ("Basic cmVhZDpyZWFk", "Bearer", "Bearer ", "read", "Bearer read read"):
        assert ask(cluster, "GET", "/v1/members", authorization=header).status == 401, header
    assert ask(cluster, "GET", "/v1/members", authorization="bearer  read").status == 200
    cluster.reload(tokens=TOKENS)
    for header, status in (("Basic cmVhZDpyZWFk", 200), ("Bearer wrong", 401)):
        assert ask(cluster, "GET", "/v1/members", authorization=header).status == status, header


@pytest.mark.parametrize(
    ("uid", "groups", "caller"),
    [
        (0, (), ("root", "admin")),
        (os.geteuid(), (), (pwd.getpwuid(os.geteuid()).pw_name, "admin")),
        (65534, (), ("nobody", "read")),
        (65534, (1, 7), ("@daemon", "write")),
        (999_999, (1,), ("@daemon", "write")),
        (999_999, (7,), ("", "none")),
    ],
)
def test_on_a_unix_socket_users_and_groups_have_rights(uid, groups, caller):
    settings = http.Plugin.Settings(users={"@daemon": "write", "nobody": "read"}, anonymous="none")
    known = Access("http", "n1", http.rules(settings))
    request = HttpRequest("GET", "/", "", {}, peer=HttpPeer("", uid, frozenset(groups)))
    found = known.caller(request, 0.0)
    assert found is not None
    assert (found.user, found.right.text) == caller


# Browsers


def log_in(cluster, token: str) -> str:
    reply = ask(cluster, "POST", "/v1/session", {"token": token})
    assert (reply.status, reply.json) == (200, {"user": token, "right": token})
    cookie, *options = reply.headers["Set-Cookie"].split("; ")
    assert options == ["Path=/", "Max-Age=43200", "HttpOnly", "SameSite=Strict"]
    return cookie


def test_a_browser_gets_a_cookie_for_a_token(cluster):
    cluster.load("http", tokens=TOKENS)
    cookie = log_in(cluster, "write")
    assert get(cluster, "/v1/session", cookie=f"a=b; {cookie}") == {
        "user": "write", "right": "write",
    }  # fmt: skip
    assert ask(cluster, "PATCH", "/v1/tags", TAGS, cookie=cookie).status == 200
    assert ask(cluster, "PATCH", "/v1/tags", TAGS, cookie=cookie[:-1]).status == 401
    assert ask(cluster, "DELETE", "/v1/session", cookie=cookie).status == 200
    assert ask(cluster, "PATCH", "/v1/tags", TAGS, cookie=cookie).status == 401


@pytest.mark.slow
def test_a_session_ends_after_12_hours_and_with_many_newer_ones(serf_cluster):
    cluster = serf_cluster(1)  # a second node would be probed for all those hours
    cluster.load("http", tokens=TOKENS)
    cookies = [log_in(cluster, "write") for _ in range(257)]
    rights = [get(cluster, "/v1/session", cookie=each)["right"] for each in cookies[:2]]
    assert rights == ["read", "write"]
    cluster.run(12 * 3600)
    assert get(cluster, "/v1/session", cookie=cookies[-1])["right"] == "read"


def test_a_wrong_token_opens_no_session(cluster):
    cluster.load("http", tokens=TOKENS)
    reply = ask(cluster, "POST", "/v1/session", {"token": "wrong"})
    assert (reply.status, "Set-Cookie" in reply.headers) == (401, False)


@pytest.mark.parametrize(
    ("host", "is_known"),
    [
        ("localhost", True),
        ("LocalHost.:7380", True),
        ("n1:7380", True),
        ("127.0.0.1:7380", True),
        ("10.0.0.1", True),
        ("[::1]:7380", True),
        ("serf.example.org", True),
        ("SERF.example.org:443", True),
        ("evil.example", False),
        ("localhost.evil.example", False),
        ("127.0.0.1.evil.example", False),
        ("[evil.example]", False),
        ("", False),
    ],
)
def test_a_request_for_another_host_name_is_refused(cluster, host, is_known):
    cluster.load("http", hosts=["serf.example.org"], tokens=TOKENS)
    client = Client(cluster)
    client._connection.send(f"GET /v1/members HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    reply = client.reply()
    assert reply.status == (200 if is_known else 421)


def test_the_refusal_names_the_setting_and_the_host(cluster):
    cluster.load("http")
    reply = ask(cluster, "GET", "/", host="web.example.org:7380")
    assert reply.json == {
        "title": "Misdirected Request",
        "status": 421,
        "detail": "'web.example.org' is not a known name of this server",
        "hint": 'to allow this name, set hosts = ["web.example.org"] in [plugins.http]',
    }


ORIGINS = {
    "no browser": ({}, 200),
    "the same origin": ({"origin": "http://localhost:7380", "host": "localhost:7380"}, 200),
    "the browser says the same": ({"origin": "http://x", "sec_fetch_site": "same-origin"}, 200),
    "a user's own request": ({"sec_fetch_site": "none"}, 200),
    "a configured host, seen through a proxy": ({"origin": "https://serf.example.org"}, 200),
    "a configured origin": ({"origin": "https://ops.example.org"}, 200),
    "another site": ({"origin": "http://evil.example"}, 403),
    "another port": ({"origin": "http://localhost:3000", "host": "localhost:7380"}, 403),
    "a file": ({"origin": "null"}, 403),
    "the browser says another site": ({"sec_fetch_site": "cross-site"}, 403),
    "a subdomain": ({"sec_fetch_site": "same-site"}, 403),
    "a lie": ({"origin": "http://localhost", "sec_fetch_site": "cross-site"}, 403),
}


@pytest.mark.parametrize(("headers", "status"), ORIGINS.values(), ids=ORIGINS)
def test_a_foreign_page_changes_nothing_even_with_a_token(cluster, headers, status):
    cluster.load(
        "http", tokens=TOKENS, hosts=["serf.example.org"], origins=["https://ops.example.org"]
    )
    if status == 200:
        reply = ask(cluster, "PATCH", "/v1/tags", TAGS, token="write", **headers)
        assert (reply.status, reply.json) == (200, TAGS)
        return
    with unchanged(cluster):
        reply = ask(cluster, "PATCH", "/v1/tags", TAGS, token="write", **headers)
        assert reply.status == 403
        assert "`origins`" in reply.json["hint"]


WRITES = {
    "PATCH /v1/tags": TAGS,
    "POST /v1/events": {"name": "deploy"},
    "POST /v1/query": {"name": "load"},
    "POST /v1/join": {"addresses": ["n2"]},
    "POST /v1/leave": {},
    "POST /v1/members/n2/force-leave": {"prune": True},
    "POST /v1/keys": {"remove": "AAAA"},
}
REFUSALS = {
    "an unknown host": ({"host": "evil.example"}, 421),
    "a foreign page": ({"origin": "http://evil.example"}, 403),
    "a form": ({"content_type": "text/plain"}, 415),
    "another form": ({"content_type": "application/x-www-form-urlencoded"}, 415),
    "no type": ({"content_type": ""}, 415),
    "no token": ({"token": ""}, 401),
    "a token with fewer rights": ({"token": "read"}, 403),
}


@pytest.mark.parametrize(("options", "status"), REFUSALS.values(), ids=REFUSALS)
def test_a_refused_write_leaves_the_cluster_unchanged(cluster, options, status):
    cluster.load("http", tokens=TOKENS)
    with unchanged(cluster):
        for request, body in WRITES.items():
            method, path = request.split()
            reply = ask(cluster, method, path, body, **{"token": "admin", **options})
            assert reply.status == status, (request, reply)


@pytest.mark.parametrize(
    ("page", "status"),
    [
        ({"origin": "http://evil.example"}, 403),
        ({"origin": "null"}, 403),
        ({"origin": "http://127.0.0.1:8000"}, 403),
        ({"origin": "http://ops.example:8000", "sec_fetch_site": "same-site"}, 403),
        ({"origin": "http://ops.example:8000"}, 415),
    ],
)
def test_a_foreign_page_cannot_write_without_a_body_either(cluster, page, status):
    cluster.load("http", tokens=TOKENS, anonymous="write", hosts=["ops.example"], consul={})
    with unchanged(cluster):
        for path, token in (("/v1/leave", "admin"), ("/v1/runner/jobs/a", "")):
            assert ask(cluster, "POST", path, token=token, content_type="", **page).status == status
        for path in ("/v1/instances/a", "/v1/agent/maintenance?enable=true"):
            assert {ask(cluster, each, path, **page).status for each in ("GET", "POST")} <= {
                403,
                405,
            }
            preflight = ask(cluster, "OPTIONS", path, **page)
            assert "Access-Control-Allow-Origin" not in preflight.headers


def test_other_pages_may_read_only_if_they_are_configured(cluster):
    cluster.load("http", origins=["https://ops.example.org"])
    for origin, shared in (("https://ops.example.org", True), ("http://evil.example", False)):
        reply = ask(cluster, "GET", "/v1/members", origin=origin)
        assert reply.headers.get("Access-Control-Allow-Origin") == (origin if shared else None)
        asked = ask(cluster, "OPTIONS", "/v1/tags", origin=origin)
        assert (asked.status, asked.headers["Allow"]) == (204, "OPTIONS, PATCH")
        assert ("Access-Control-Allow-Methods" in asked.headers) is shared
        assert "Access-Control-Allow-Credentials" not in asked.headers


# Certificates


def test_a_client_has_the_rights_of_its_certificate(cluster, tmp_path):
    authority = Authority(tmp_path)
    certificate, key = map(str, authority.sign("server", "127.0.0.1"))
    tls = {"certificate": certificate, "private_key": key, "client_authority": str(authority.file)}
    cluster.load("http", tls=tls, certificates={"alice": "write"})
    answers: dict[str, bytes] = {}
    for name in ("alice", "bob"):
        context = ssl.create_default_context(cafile=authority.file)
        context.load_cert_chain(*authority.sign(name, client=True))
        connection, seen = cluster.connect(WHERE, host="10.0.0.9"), 0
        to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
        steps = [client.do_handshake, lambda: client.read(4096)]  # noqa: B023 - used in this turn
        while steps:
            try:
                answers[name] = steps[0]() or b""
            except ssl.SSLWantReadError:
                connection.send(to_server.read())
                received = connection.received[seen:]
                assert received
                seen += len(received)
                to_client.write(received)
            else:
                steps.pop(0)
                if steps:
                    client.write(b"GET /v1/session HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert answers["alice"].endswith(b'{"user":"alice","right":"write"}\n')
    assert answers["bob"].endswith(b'{"user":"","right":"none"}\n')


# Settings


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ({"listen": []}, "listen is empty"),
        ({"anonymous": "admin"}, "anonymous"),
        ({"hosts": ["serf.example.org:80"]}, "hosts contains 'serf.example.org:80'"),
        ({"origins": ["ops.example.org"]}, "origins contains 'ops.example.org'"),
        ({"origins": ["https://ops.example.org/"]}, "origins contains"),
        ({"tokens": {"ci": {"sha256": "secret"}}}, "sha256 must be 64 hexadecimal digits"),
        ({"tokens": {"ci": {"sha256": "0" * 64, "rights": "all"}}}, "rights"),
        ({"users": {"no-such-user": "read"}}, "'no-such-user' does not exist on this machine"),
        ({"users": {"@no-such-group": "read"}}, "'@no-such-group' does not exist on this machine"),
        ({"socket_mode": "rw"}, "socket_mode is 'rw'"),
        ({"tls": {"certificate": "x"}}, "certificate and private_key belong together"),
    ],
)
def test_wrong_settings_are_reported_before_anything_starts(table, said):
    with pytest.raises(ConfigError) as failed:
        built({"http": table})
    assert said in str(failed.value)
    assert "secret" not in str(failed.value)


@pytest.mark.parametrize(
    ("where", "warns"), [("0.0.0.0:7380", True), ("127.0.0.1:7380", False), ("unix:/x", False)]
)
def test_tokens_on_an_unencrypted_network_are_worth_a_warning(cluster, where, warns):
    cluster.load("http", listen=[where], tokens=TOKENS)
    assert ("clients send their tokens unencrypted" in cluster.log) is warns


def test_a_wrong_certificate_is_named(cluster):
    with pytest.raises(ConfigError, match=r"\[plugins.http\] certificate /none.crt: No such file"):
        cluster.load("http", tls={"certificate": "/none.crt", "private_key": "/none.key"})


@pytest.mark.parametrize("path", ["/v1/events", "/v1/log"])
def test_a_stream_ends_with_its_session(cluster, path):
    cluster.load("http", tokens=TOKENS, anonymous="none")
    cookie = log_in(cluster, "read")
    ending = follow(cluster, path, cookie=cookie)
    lasting = follow(cluster, path, cookie=log_in(cluster, "read"))
    ask(cluster, "DELETE", "/v1/session", cookie=cookie)
    for client in (ending, lasting):
        client.received()
    cluster.plugin("http")._agent.logger.warning("n2 will fail")
    cluster.fail("n2")
    cluster.run(1)
    assert (ending.received(), ending.is_closed) == (b"", True)
    assert (b"n2" in lasting.received(), lasting.is_closed) == (True, False)


@pytest.mark.slow
def test_a_stream_ends_when_its_session_expires(serf_cluster):
    cluster = serf_cluster(1)
    cluster.load("http", tokens=TOKENS, anonymous="none")
    client = follow(cluster, cookie=log_in(cluster, "read"))
    cluster.run(12 * 3600 - 1)
    assert not client.is_closed
    cluster.run(17)
    assert client.is_closed


def test_a_stream_ends_with_its_session_even_if_anybody_has_its_right(cluster):
    cluster.load("http", tokens=TOKENS)
    cookie = log_in(cluster, "read")
    client = follow(cluster, cookie=cookie)
    ask(cluster, "DELETE", "/v1/session", cookie=cookie)
    cluster.user_event("deploy")
    cluster.run(1)
    assert (client.records(), client.is_closed) == ([], True)


def test_a_request_that_waits_is_refused_if_its_session_has_ended_meanwhile(cluster):
    cluster.load("http", tokens=TOKENS, anonymous="none")
    cookie = log_in(cluster, "read")
    index = get(cluster, "/v1/members", cookie=cookie)["index"]
    client = follow(cluster, f"/v1/members?index={index}&wait=5m", cookie=cookie)
    ask(cluster, "DELETE", "/v1/session", cookie=cookie)
    cluster.update_tags("n2", role="db")
    cluster.run(1)
    assert client.reply().status == 401
