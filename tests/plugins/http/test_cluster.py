"""The plugin `http`: `/v1/cluster`, by which the dashboard sees all members and acts on them."""

import pytest

from plugins.http.events import STREAMS_MAX
from serfd.hooks import NodeProblem
from tests.features.services.drain.conftest import site
from tests.plugins.http.http_clients import TOKENS, Client, ask

__all__ = ["site"]

pytestmark = pytest.mark.slow


@pytest.fixture
def web(site):
    """n1 and n2 have the service `web`, and n1 has the plugin."""
    web = site(remote_maint=True)
    web.cluster.load("http", tokens=TOKENS)
    return web


def test_the_status_has_the_problems_of_other_members(web):
    web.agent("n2").report_problem(NodeProblem("file", "the disk is full", "free some space"))
    client = Client(web.cluster)
    client.send("GET", "/v1/cluster")
    web.cluster.run(1)
    (problem,) = client.reply().json["problems"]
    assert (problem["cause"], problem["members"]) == ("the disk is full", ["n2"])


def test_a_service_of_a_member_that_is_only_remembered_is_down_until_it_is_given_up(web):
    web.register("n2", "shop")
    web.cluster.fail("n2")
    assert "missing_instances" not in ask(web.cluster, "GET", "/v1/status").json
    web.cluster.restart("n1")
    client = Client(web.cluster)
    client.send("GET", "/v1/cluster")
    web.cluster.run(2)
    status = client.reply().json
    down = [each["service"] for each in status["outages"] if each["kind"] == "service"]
    assert (status["failed"], down) == (["n2"], ["shop"])
    missing = ask(web.cluster, "GET", "/v1/status").json["missing_instances"]
    assert [(it["id"], it["health"]) for it in missing] == [
        ("shop", "critical"),
        ("web", "critical"),
    ]
    client.send("POST", "/v1/members/n2/force-leave", {}, token="admin")
    web.cluster.run(3)
    assert (client.reply().status, web.agent("n1").outages()) == (200, ())


def test_an_instance_says_whether_it_is_implied_and_whether_it_is_overdue(site):
    web = site(return_timeout="20s")
    web.cluster.load("http")
    web.agent("n2").update_tags({"role": "db"})

    def flags(after):
        web.cluster.run(after)
        listed = ask(web.cluster, "GET", "/v1/services").json["instances"]
        return {
            each["id"]: (each["health"], *(key for key in each if key.startswith("is_")))
            for each in listed
            if each["node"] == "n2"
        }

    web.agent("n2").drain(until_restart=True, force=True, delay=0)
    assert flags(after=10) == {"web": ("maint",), "db": ("maint", "is_implied")}
    assert flags(after=15) == {
        "web": ("maint", "is_overdue"),
        "db": ("maint", "is_implied", "is_overdue"),
    }


def act(web, verb, seconds=5, **body):
    """Return the records of a drain or a return, each as its kind and its data."""
    client = Client(web.cluster)
    client.send("POST", f"/v1/cluster/{verb}", body, token="admin")
    web.cluster.run(seconds)
    assert client.is_closed
    return [record[1:] for record in client.records()]


def test_a_drain_and_a_return_of_another_member_report_their_progress(web):
    *before, (kind, last) = act(web, "drain", member="n2", instance="web", reason="new disk")
    assert {kind for kind, _ in before} == {"progress"}
    assert (kind, last["done"]["confirmed"]) == ("done", ["n1"])
    assert web.maintenance("n2") == {"web": "new disk"}
    assert act(web, "undrain", member="n2", instance="web")[-1][0] == "done"
    assert web.maintenance("n2") == {}


def test_the_last_instance_is_drained_only_by_force(web):
    act(web, "drain", member="n1")
    assert act(web, "drain", member="n2")[-1][1]["is_last_instance"]
    assert web.healthy("n1") == ["n2"]
    assert act(web, "drain", member="n2", force=True)[-1][0] == "done"
    assert web.healthy("n1") == []


def test_a_member_that_does_not_allow_it_refuses(site):
    web = site()
    web.cluster.load("http", tokens=TOKENS)
    kind, refusal = act(web, "drain", member="n2")[-1]
    assert (kind, refusal["is_last_instance"]) == ("error", False)
    assert "remote_maint" in refusal["error"]


def test_a_drain_goes_on_without_its_client(web):
    client = Client(web.cluster)
    client.send("POST", "/v1/cluster/drain", {"member": "n2"}, token="admin")
    client.close()
    web.cluster.run(5)
    assert web.healthy("n1") == ["n1"]


def test_immediate_refusals_use_up_no_streams(web):
    for _ in range(STREAMS_MAX + 1):
        ((kind, _),) = act(web, "drain", 0.01, member="n2", reason="x" * 2000)
        assert kind == "error"


@pytest.mark.parametrize("verb", ["drain", "undrain"])
@pytest.mark.parametrize(
    ("member", "options", "status"),
    [
        ("n2", {}, 401),
        ("n2", {"token": "write"}, 403),
        (
            "n2",
            {"token": "admin", "origin": "http://localhost:1", "sec_fetch_site": "same-site"},
            403,
        ),
        ("n2", {"token": "admin", "content_type": "text/plain"}, 415),
        ("n9", {"token": "admin"}, 404),
    ],
)
def test_a_request_needs_an_admin_this_page_and_a_member(web, verb, member, options, status):
    reply = ask(web.cluster, "POST", f"/v1/cluster/{verb}", {"member": member}, **options)
    assert reply.status == status


@pytest.mark.parametrize("path", ["/v1/maintenance/web", "/v1/maintenance/web?wait=1"])
def test_the_status_names_the_client_that_has_drained_this_member(web, path):
    Client(web.cluster).send("PUT", path, {}, token="admin")
    web.cluster.run(5)
    assert [each.by for each in web.agent("n1").registry.withdrawals()] == ["admin on n1"]
