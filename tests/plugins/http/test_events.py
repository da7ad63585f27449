"""The plugin `http`: events as a stream that a client can resume."""

import json

import pytest

from serfd.ctl.commands.run import excepting, request
from serfd.testing import SerfCluster
from tests.plugins.http.http_clients import TOKENS, Client, ask, follow, get

pytestmark = pytest.mark.slow  # together they take several seconds


@pytest.fixture
def cluster(serf_cluster):
    cluster: SerfCluster = serf_cluster(4)
    cluster.load("http", anonymous="write")  # which sees payloads
    return cluster


def kinds(client: Client) -> list[str]:
    return [kind for _, kind, _ in client.records()]


def test_events_arrive_as_they_happen(cluster):
    client = follow(cluster)
    reply = client.reply()
    assert reply.headers.pop("Date").endswith(" GMT")
    assert reply.headers == {
        "Content-Type": "text/event-stream", "Cache-Control": "no-store",
        "X-Accel-Buffering": "no", "Connection": "close",
    }  # fmt: skip
    assert reply.body.startswith(b"retry: 2000\n")
    cluster.fail("n4")
    ((_, kind, data),) = client.records()
    assert (kind, [member["name"] for member in data["members"]]) == ("member-failed", ["n4"])
    assert data["members"][0]["status"] == "failed"
    assert data["time"].endswith("Z")
    cluster.user_event("deploy", "1.2", source="n2")
    cluster.user_event("deploy", b"\xff", source="n2")
    cluster.query("load", "now", source="n3", timeout=1)
    (_, user, text), (_, _, binary), (_, query, asked) = client.records()
    assert (user, text["name"], text["payload"]) == ("user", "deploy", "1.2")
    assert (binary["payload_base64"], "payload" in binary) == ("/w==", False)
    assert (query, asked["name"], asked["payload"], asked["source"]) == (
        "query", "load", "now", "n3",
    )  # fmt: skip


@pytest.mark.parametrize(
    ("types", "expected"),
    [
        ("", ["user", "user", "query", "member-failed", "member-update"]),
        ("*", ["user", "user", "query", "member-failed", "member-update"]),
        ("user", ["user", "user"]),
        ("user:deploy", ["user"]),
        ("member-*", ["member-failed", "member-update"]),
        ("member-failed,query:load", ["query", "member-failed"]),
        ("query:other", []),
    ],
)
def test_a_client_gets_the_types_that_it_wants(cluster, types, expected):
    client = follow(cluster, f"/v1/events?types={types}")
    cluster.user_event("deploy", source="n2")
    cluster.user_event("other", source="n2")
    cluster.query("load", source="n2", timeout=1)
    cluster.fail("n4")
    cluster.update_tags("n3", role="db")
    assert kinds(client) == expected


def test_an_unknown_type_is_an_error(cluster):
    reply = ask(cluster, "GET", "/v1/events?types=member-faild")
    assert (reply.status, reply.json["detail"]) == (400, "unknown type 'member-faild'")


def test_a_client_that_comes_back_gets_exactly_what_it_missed(cluster):
    client = follow(cluster)
    for name in "abcd":
        cluster.user_event(name, source="n2")
    records = client.records()
    client.close()
    for identity, missed in ((records[0][0], "bcd"), (records[2][0], "d"), (records[3][0], "")):
        by_header = follow(cluster, last_event_id=identity).records()
        assert [data["name"] for _, _, data in by_header] == list(missed)
        by_option = follow(cluster, f"/v1/events?since={identity}").records()
        assert by_option == by_header == records[len(records) - len(missed) :]
    again = follow(cluster, "/v1/events?types=user:d&since=ignored", last_event_id=records[0][0])
    assert again.records() == records[3:]


def test_a_client_that_saw_nothing_yet_can_resume_too(cluster):
    identity = follow(cluster).reply().body.decode().split("id: ")[1].split()[0]
    cluster.user_event("a", source="n2")
    assert kinds(follow(cluster, last_event_id=identity)) == ["user"]
    assert get(cluster, "/v1/status")["last_event"] != identity


def test_a_list_and_all_that_follows_are_one_stream(cluster):
    client = follow(cluster, "/v1/events?snapshot=1")
    ((identity, kind, data),) = client.records()
    assert (kind, len(data["members"])) == ("snapshot", 4)
    assert data["index"] == get(cluster, "/v1/members")["index"]
    cluster.fail("n4")
    assert kinds(client) == ["member-failed"]
    # A client that resumes has the list already.
    assert kinds(follow(cluster, "/v1/events?snapshot=1", last_event_id=identity)) == [
        "member-failed"
    ]


@pytest.mark.parametrize("text", ["", "0", "false", "False"])
def test_a_client_that_wants_no_list_gets_none(cluster, text):
    assert kinds(follow(cluster, f"/v1/events?snapshot={text}")) == []


@pytest.mark.parametrize("text", ["1", "True", "2", "members"])
def test_any_other_value_asks_for_the_list(cluster, text):
    assert kinds(follow(cluster, f"/v1/events?snapshot={text}")) == ["snapshot"]


def test_a_new_client_can_begin_with_past_events(cluster):
    for name in ("one", "two", "three"):
        cluster.user_event(name)
    client = follow(cluster, "/v1/events?types=user&history=2&snapshot=1")
    records = kinds(client)
    assert records == ["user", "user", "snapshot"]


@pytest.mark.parametrize("snapshot", [0, 1])
def test_a_stream_that_cannot_be_resumed_starts_with_a_reset(cluster, snapshot):
    identity = get(cluster, "/v1/status")["last_event"]
    expected = ["reset"] + ["snapshot"] * snapshot
    path = f"/v1/events?snapshot={snapshot}"
    epoch, number = identity.split("-")
    for unknown in (f"{epoch}-{int(number) + 1}", f"other-{number}", "-", f"{epoch}-²", "x" * 99):
        assert kinds(follow(cluster, path, last_event_id=unknown.encode().decode("latin-1"))) == (
            expected
        )
    cluster.restart("n1")
    assert kinds(follow(cluster, path, last_event_id=identity)) == expected


def test_only_recent_events_are_kept(cluster):
    first = get(cluster, "/v1/status")["last_event"]
    cluster.user_event("a", "x" * 400, source="n2", times=3)
    second = get(cluster, "/v1/status")["last_event"]
    assert len(follow(cluster, last_event_id=first).records()) == 3
    log = cluster.plugin()._log
    for _ in range(1023):
        log.publish("user", {"name": "b"}, name="b")
    assert kinds(follow(cluster, last_event_id=first)) == ["reset"]
    assert len(follow(cluster, last_event_id=second).records()) == 1023
    for _ in range(11):
        log.publish("user", {"name": "b", "payload": "x" * 100_000}, name="b")
    assert kinds(follow(cluster, last_event_id=second)) == ["reset"]


def test_events_can_be_lines_of_json(cluster):
    client = follow(cluster, "/v1/events?snapshot=1", accept="application/x-ndjson")
    reply = client.reply()
    assert reply.headers["Content-Type"] == "application/x-ndjson"
    cluster.user_event("deploy", "1.2", source="n2")
    cluster.run(15)
    snapshot, event, idle = map(json.loads, (reply.body + client.received()).splitlines())
    assert (snapshot["event"], len(snapshot["members"])) == ("snapshot", 4)
    assert (event["event"], event["name"], event["payload"]) == ("user", "deploy", "1.2")
    assert idle == {"event": "idle", "id": event["id"]}


def test_a_silent_stream_shows_that_it_is_alive_and_how_far_it_is(cluster):
    client = follow(cluster, "/v1/events?types=user:never")
    client.received()
    cluster.user_event("a", source="n2")
    cluster.run(15)
    last = get(cluster, "/v1/status")["last_event"]
    assert client.received() == f":\nid: {last}\n\n".encode()
    cluster.run(45)
    assert client.received().count(b":\nid") == 3


def test_a_client_that_does_not_read_is_disconnected_and_others_are_not(cluster):
    slow, fast = follow(cluster), follow(cluster)
    producer = slow._connection._transport.producer
    assert producer is not None
    producer.pauseProducing()
    log = cluster.plugin()._log
    for _ in range(30):
        log.publish("user", {"name": "b", "payload": "x" * 10_000}, name="b")
    assert slow.is_closed
    assert (fast.is_closed, len(fast.records())) == (False, 30)
    assert cluster.metrics.counters["plugins.http.slow_clients"] == 1


def test_streams_have_a_limit_and_a_client_that_disconnects_makes_room(cluster):
    streams = [follow(cluster) for _ in range(128)]
    refused = ask(cluster, "GET", "/v1/events")
    assert (refused.status, refused.json["detail"]) == (429, "limit reached: 128 streams are open")
    assert get(cluster, "/v1/status")["name"] == "n1", "everything else is served"
    streams[0].close()
    assert follow(cluster).reply().status == 200


@pytest.mark.parametrize("secret", ["", "0123456789abcdef"])
def test_only_admins_get_the_arguments_of_a_job(serf_cluster, secret):
    cluster = serf_cluster(1)
    cluster.load("http", tokens=TOKENS)
    payload = request("deploy", {"password": "hunter2"}, secret)
    early = {token: follow(cluster, token=token) for token in ("write", "admin")}
    cluster.user_event("run", payload, source="n1")
    cluster.query("run", excepting(payload, ["n2"], secret), source="n1", timeout=1)
    for token, shown in {"write": "<hidden>", "admin": "hunter2"}.items():
        for client in (early[token], follow(cluster, "/v1/events?history=2", token=token)):
            payloads = [data["payload"] for _, _, data in client.records()]
            assert [shown in each and "deploy" in each for each in payloads] == [True, True]
            assert ("hunter2" in "".join(payloads)) == (token == "admin")


@pytest.mark.parametrize(
    "payload", ["ten miles", '{"args":{"a":"b"}}', '{"job":"uptime","args":{}}', "[" * 400]
)
def test_another_event_named_run_stays_as_it_is(cluster, payload):
    client = follow(cluster)
    cluster.user_event("run", payload, source="n2")
    assert [data["payload"] for _, _, data in client.records()] == [payload]
