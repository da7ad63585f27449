"""`serfctl deliveries -since`, on one member and with `-all`."""

import pytest

from serfd.base.errors import CommandError
from serfd.features.status import rpc_commands
from serfd.features.status.feature import StatusFeature
from serfd.features.status.overview import delivery_survey
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator, session_on
from tests.serf_agents import as_serf_agent

CUT = "n1, n2: only the newest finished events are listed; run serfctl deliveries -since there"


@pytest.fixture
def operator(serf_cluster):
    cluster = serf_cluster(2, hook_timeout="5m")
    _ = cluster._hosts["n2"]  # starts its daemon
    operator = Operator(cluster)
    cluster.load(operator.plugin, on=["n1", "n2"])
    with cluster.errors_allowed():
        yield operator
        operator.slow.clear()
        cluster.close()


@pytest.fixture
def client(operator):
    return Client(operator.cluster)


def events(listing, member):
    rows = [row for row in listing["Deliveries"] if row["member"] == member]
    return [(row["payload"], row["state"]) for row in rows]


@pytest.mark.parametrize("plugin", ["", "job"])
def test_a_member_lists_all_that_has_finished_in_the_period(operator, client, plugin):
    operator.send("old", wait=100)
    versions = [f"v{number}" for number in range(30)]
    operator.send(*versions, wait=0.1)
    listing = rpc_commands.deliveries(session_on(client._agent), plugin, 50 * 10**9)
    assert [row["payload"] for row in listing["Deliveries"]] == versions
    assert (listing["Notes"], listing["Since"]) == ([], 50 * 10**9)


def test_a_negative_period_is_refused(client):
    with pytest.raises(CommandError, match="expected 0 or more"):
        rpc_commands.deliveries(session_on(client._agent), "", -1)


def test_all_members_list_the_period_and_unfinished_events_of_any_age(operator, client):
    operator.broken, operator.slow = {"v2"}, {"v5"}
    operator.send("v1", "v2", wait=50)
    operator.send("v3", "v4", "v5")
    listing = client.unfinished(since=30)
    expected = [("v3", "handled"), ("v4", "handled"), ("v2", "failed"), ("v5", "running")]
    assert events(listing, "n1") == events(listing, "n2") == expected
    assert (listing["Notes"], listing["Unanswered"]) == ([], {})
    assert client.unfinished("jbo", since=30)["Notes"] == ["n1, n2: no such plugin"]


def test_a_plugin_that_lists_no_events_gets_a_note_only_if_it_is_named(operator, client):
    operator.cluster.load("runner")
    operator.wait(60)
    assert client.unfinished(since=30)["Notes"] == []
    assert "reports its failures itself" in client.unfinished("runner", since=30)["Notes"][0]


def test_a_result_is_listed_after_a_restart_without_its_payload(operator, client):
    operator.send("v1")
    operator.cluster.restart("n2")
    assert events(client.unfinished(since=30), "n2") == [("", "handled")]


def test_a_note_names_a_member_whose_results_begin_within_the_period(operator, client):
    operator.cluster.reload("job", on="n2", durable=False)
    operator.send("v1", wait=100)
    operator.cluster.restart("n2")
    (note,) = client.unfinished(since=50)["Notes"]
    assert note.startswith("n2: plugin job: ")


@pytest.mark.parametrize(("limit", "value"), [("ALL_LISTED_MAX", 4), ("FINISHED_SIZE_MAX", 350)])
def test_a_limit_costs_the_oldest_finished_events_and_no_failure(
    operator, client, monkeypatch, limit, value
):
    operator.broken = {"v1"}
    operator.wait(100)
    operator.send("v1", "v2", "v3", "v4")
    monkeypatch.setattr(delivery_survey, limit, value)
    listing = client.unfinished(since=30)
    expected = [("v3", "handled"), ("v4", "handled"), ("v1", "failed")]
    assert events(listing, "n1") == events(listing, "n2") == expected
    assert listing["Notes"] == [CUT]


def test_members_that_cannot_answer_are_named(operator, client):
    operator.cluster.join("serf")
    as_serf_agent(operator.cluster, "serf")
    with operator.cluster.simulation.partition({"n2"}):
        assert client.unfinished(since=30)["Unanswered"] == {"n2": "silent", "serf": "older"}


def test_the_output_of_a_finished_script_stays_on_its_host(operator, client):
    def members_with_output():
        rows = client.unfinished("script", since=30)["Deliveries"]
        assert [row["state"] for row in rows] == ["skipped", "skipped"]
        return [row["member"] for row in rows if "hunter2" in str(row)]

    cluster = operator.cluster
    cluster.load("script", on=["n1", "n2"], handlers=["user:leak=echo hunter$((1+1)) >&2; exit 7"])
    cluster.user_event("leak")
    for member in "n1", "n2":
        Operator(cluster, "script").skip("all", on=member)
    assert members_with_output() == ["n1"]
    StatusFeature.of(cluster._hosts["n2"].daemon.agent).event_survey.shares_stderr = True
    assert members_with_output() == ["n1", "n2"]
