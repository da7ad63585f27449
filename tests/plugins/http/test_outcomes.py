"""The plugin `http`: events for other members, and the outcomes of events."""

import pytest

from plugins.http.events import HISTORY_MAX
from serfd.features.status.feature import StatusFeature
from serfd.hooks import RetryLater, hookimpl
from tests.plugins.http.http_clients import TOKENS, Client, ask, follow, get

pytestmark = pytest.mark.slow

ELSEWHERE = "/v1/events?types=user-elsewhere"


@pytest.fixture(params=[False, True], ids=["in the daemon", "in its own process"])
def cluster(serf_cluster, request):
    cluster = serf_cluster(2)
    cluster.load("http", tokens=TOKENS, own_process=request.param)
    return cluster


def outcome(cluster, identity, token=""):
    client = follow(cluster, f"/v1/events/{identity}/outcome", token=token)
    cluster.run(5)
    _, kind, data = client.records()[-1]
    assert (kind, client.is_closed) == ("done", True)
    return data["done"]


def test_only_a_stream_that_asks_for_them_gets_the_events_for_other_members(cluster):
    everything = follow(cluster, "/v1/events?types=*,user,user:deploy", token="read")
    anonymous = follow(cluster, ELSEWHERE)
    named = follow(cluster, ELSEWHERE, token="read")
    cluster.user_event("deploy", "hunter2", nodes=["n2"])
    assert everything.records() == []
    ((_, _, public),) = anonymous.records()
    assert (public["nodes"], public["withheld"], "payload" in public) == (["n2"], True, False)
    assert named.records()[0][2]["payload"] == "hunter2"


def test_a_flood_for_other_members_does_not_reset_a_client_that_comes_back(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load("http", tokens=TOKENS)
    since = get(cluster, "/v1/status")["last_event"]
    cluster.user_event("mine")
    for _ in range(HISTORY_MAX + 1):
        cluster.user_event("theirs", nodes=["n2"])
    ((_, _, data),) = follow(cluster, f"/v1/events?since={since}").records()
    assert data["name"] == "mine"
    assert follow(cluster, f"{ELSEWHERE}&since={since}").records()[0][1] == "reset"


def test_an_outcome_is_that_of_the_one_event_and_has_output_only_for_admins(cluster):
    cluster.load(
        "script", handlers=["user:login=grep -q good || { echo hunter$((1+1)) >&2; exit 3; }"]
    )
    client = follow(cluster)
    with cluster.errors_allowed():
        for payload in ("good", "bad"):
            cluster.user_event("login", payload, nodes=["n1"])
        cluster.run(2)
    good, bad = (identity for identity, _, _ in client.records())
    assert outcome(cluster, good)["summary"] == "Succeeded: 1 handled"
    anonymous, reader, admin = (outcome(cluster, bad, token) for token in ("", "write", "admin"))
    assert (anonymous["result"], anonymous["withheld"]) == ("failed", True)
    assert anonymous["rows"] == [
        {"member": "n1", "plugin": "script", "state": "failed", "detail": ""}
    ]
    assert reader["rows"][0]["detail"].endswith("exit status 3")
    assert admin["rows"][0]["detail"].endswith("hunter2")


def test_only_a_listed_user_event_has_an_outcome(cluster):
    cluster.update_tags("n2", role="db")
    for identity in (get(cluster, "/v1/status")["last_event"], "0-1", "%ff"):
        assert ask(cluster, "GET", f"/v1/events/{identity}/outcome").status == 404


def test_sending_needs_the_right_and_a_valid_choice(cluster):
    for token, choice, status in [
        ("", {}, 401),
        ("read", {}, 403),
        ("write", {"nodes": []}, 400),
        ("write", {"nodes": ["n9"]}, 409),
        ("write", {"tags": {"role": "("}}, 409),
    ]:
        reply = ask(cluster, "POST", "/v1/events/wait", {"name": "deploy", **choice}, token=token)
        assert reply.status == status
    assert follow(cluster, f"{ELSEWHERE},user&history=9", token="read").records() == []


def test_the_members_are_asked_only_while_the_client_waits(cluster, monkeypatch):
    class Slow:
        @hookimpl
        def user_event(self, agent):
            raise RetryLater(1000)

    cluster.load(Slow, "slow")
    survey = StatusFeature.of(cluster._hosts["n1"].daemon.agent).event_survey
    rounds = []
    ask_members = survey.outcomes
    monkeypatch.setattr(survey, "outcomes", lambda *args: rounds.append(1) or ask_members(*args))
    client = Client(cluster)
    client.send("POST", "/v1/events/wait", {"name": "deploy"}, token="write", settles=False)
    cluster.simulation.pass_time(5)
    assert client.records()[-1][2]["progress"]["result"] == "unfinished"
    client.close()
    cluster.simulation.pass_time(1)
    before = len(rounds)
    cluster.simulation.pass_time(10)
    assert len(rounds) == before > 1
