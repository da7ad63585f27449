"""`serfctl event -wait` and `deliveries -all` with scripts, webhooks and other bundled plugins."""

import shutil

import pytest

from serfd.features.status.feature import StatusFeature
from serfd.features.status.overview import delivery_survey
from serfd.hooks import hookimpl
from tests.end_to_end.processes import free_port
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugins.webhook.receivers import receiver
from tests.releases.sources import ROOT

__all__ = ["receiver"]

LEAKS = "user:deploy=cat >&2; exit 7"
"""A handler that fails, and prints the payload."""


@pytest.fixture
def cluster(serf_cluster, request):
    cluster = serf_cluster(2, **getattr(request, "param", {}))
    _ = cluster._hosts["n2"]  # starts its daemon
    with cluster.errors_allowed():
        yield cluster
        cluster.close()


@pytest.fixture
def client(cluster):
    return Client(cluster)


@pytest.mark.parametrize("table", [{}, {"wait": True}, {"own_process": True}])
@pytest.mark.parametrize(
    ("name", "payload", "result", "state"),
    [
        ("deploy", "good", "succeeded", "handled"),
        ("deploy", "bad", "failed", "failed"),
        ("dpeloy", "good", "unhandled", "none"),
    ],
)
def test_the_scripts_decide_and_not_the_hook(cluster, client, table, name, payload, result, state):
    handlers = ["user:deploy=true", "user:deploy=grep -q good"]
    cluster.load("script", on="n2", handlers=handlers, **table)
    answer = client.wait(name, payload)
    assert (answer.result, answer.states["n2"]) == (result, state)


def test_a_script_that_is_not_executable_makes_the_result_unknown(cluster, client, tmp_path):
    folder = tmp_path / "handlers/user:deploy"
    folder.mkdir(parents=True)
    cluster.load("script", handlers=["user=true"])
    cluster.load("script", on="n2", handlers_dir=str(folder.parent))
    (folder / "run.bak").write_text("#!/bin/sh\n")
    (folder / "README").write_text("These scripts deploy.\n")
    (folder / "lib").mkdir()
    assert client.wait().states["n2"] == "none"
    for script in ("other", "run"):
        (folder / script).write_text("#!/bin/sh\n")
    (folder / "other").chmod(0o755)
    assert client.wait().result == "unknown"
    (folder / "run").chmod(0o755)
    assert client.wait().states == {"n1": "handled", "n2": "handled"}


def test_a_plugin_without_a_handler_decides_nothing(cluster, client):
    """`nightly` rests after failures with an event in its mailbox, and has coalesced v1."""
    cluster.load("script", handlers=["user:deploy=true"])
    cluster.load("runner", on="n2", jobs={"up": {"command": ["true"], "unsigned": True}})
    cluster.load("http", on="n2")
    table = {"handlers": ["user:backup=false"], "wait": True, "event_retries": 99}
    cluster.load("script", "nightly", on="n2", **table)
    assert client.wait("backup", timeout=20).result == "unfinished"
    wait = client.wait()
    assert (wait.result, wait.states["n2"]) == ("succeeded", "none")
    assert wait.seconds < 1
    older = client.begin("deploy", "v1", coalesce=True)
    client.begin("deploy", "v2", coalesce=True)
    assert older.finish().states == {"n1": "replaced", "n2": "none"}


def test_a_job_of_the_runner_is_no_success(cluster, client):
    cluster.load("runner", jobs={"up": {"command": ["true"], "unsigned": True}})
    wait = client.wait("run", "up")
    assert (wait.result, wait.states["n1"]) == ("unhandled", "unknown")
    assert "serfctl run" in wait.detail("n1")


@pytest.mark.parametrize("table", [{}, {"once": True}, {"once": True, "in_order": False}])
@pytest.mark.parametrize(("status", "result"), [(204, "succeeded"), (403, "failed")])
def test_a_webhook_has_succeeded_if_its_post_was_accepted(
    cluster, client, receiver, table, status, result
):
    receiver.answer = status, {}
    url = f"http://{receiver.address}/"
    cluster.load("webhook", on=["n1", "n2"], url=url, events=["user:deploy"], **table)
    cluster.run(5)
    assert client.wait().result == result
    assert client.wait("other").result == "unhandled"


class Leaking:
    @hookimpl
    async def user_event(self, agent, event):
        await agent.run(["sh", "-c", "cat >&2; exit 7"], stdin=event.payload, check=True)


@pytest.mark.parametrize("handler", ["script", "awaited script", "hook"])
def test_a_programs_output_leaves_its_host_only_with_share_stderr(cluster, client, handler):
    def shown(**options):
        answer = client.wait("deploy", "hunter2", **options)
        assert all("exit status 7" in answer.detail(member) for member in ("n1", "n2"))
        return [member for member in ("n1", "n2") if "hunter2" in answer.detail(member)]

    def listed():
        rows = client.unfinished()["Deliveries"]
        assert all("exit status 7" in row["error"] for row in rows)
        return sorted({row["member"] for row in rows if "hunter2" in row["error"]})

    if handler == "hook":
        cluster.load(Leaking, "leaking", on=["n1", "n2"])
    else:
        cluster.load("script", on=["n1", "n2"], handlers=[LEAKS], wait=handler != "script")
    with cluster.errors_allowed():
        assert (shown(), listed()) == (["n1"], ["n1"])
        StatusFeature.of(cluster._hosts["n2"].daemon.agent).event_survey.shares_stderr = True
        assert (shown(), listed()) == (["n1", "n2"], ["n1", "n2"])
        assert shown(is_admin=False) == []


def test_a_copy_of_the_script_plugin_is_judged_like_the_original(cluster, client, tmp_path):
    copy = shutil.copytree(ROOT / "plugins/script", tmp_path / "myscript")
    cluster.load(copy, on="n2", handlers=[LEAKS])
    assert client.wait("deploy", "hunter2").result == "failed"
    cluster.reload("myscript", on="n2", handlers=[LEAKS], wait=True)
    client.wait("deploy", "hunter2")
    error = client.unfinished()["Deliveries"][-1]["error"]
    assert error.endswith("script 'cat': exit status 7")


def test_the_reason_on_stdout_is_shown_too(cluster, client):
    cluster.load("script", handlers=["user:deploy=cat; exit 2"])
    assert "disk full" in client.wait("deploy", "disk full").detail("n1")


def test_a_post_that_another_member_takes_over_is_awaited(cluster, client, receiver):
    """The member whose turn it is cannot connect. The other one's first attempt is refused."""
    url = f"http://{receiver.address}/"
    cluster.load("webhook", on="n1", url=url, events=["user"], once=True, in_order=False)
    cluster.load(
        "webhook",
        on="n2",
        url=f"http://127.0.0.1:{free_port()}/",
        events=["user"],
        once=True,
        in_order=False,
    )
    cluster.run(5)
    for number in range(6):
        receiver.answers = [(503, {"Retry-After": "3"})]
        assert client.wait("deploy", str(number)).result == "succeeded"
    assert "Leaving a post to 'n1'" in cluster.log


def test_the_list_of_all_members_has_the_unfinished_events(cluster, client):
    operator = Operator(cluster)
    operator.broken, operator.slow = {"v1"}, {"v3"}
    cluster.load(operator.plugin, on="n2")
    operator.send("v1", "v2", "v3", "v4")
    listing = client.unfinished()
    rows = [(row["member"], row["payload"], row["state"]) for row in listing["Deliveries"]]
    assert rows == [("n2", "v1", "failed"), ("n2", "v3", "running"), ("n2", "v4", "waiting")]
    assert "cannot do v1" in listing["Deliveries"][0]["error"]
    assert (listing["Notes"], listing["Unanswered"]) == ([], {})
    assert client.unfinished("job")["Notes"] == ["n1: no such plugin"]
    operator.slow.clear()


def test_the_list_says_what_it_leaves_out(cluster, client, monkeypatch):
    operator = Operator(cluster)
    operator.slow = {"0"}
    cluster.load(operator.plugin, on="n2")
    operator.send(*map(str, range(30)), wait=0.1)
    listing = client.unfinished()
    assert len(listing["Deliveries"]) == 20
    assert listing["Notes"] == ["n2: more events; run serfctl deliveries PLUGIN there"]
    monkeypatch.setattr(delivery_survey, "ALL_LISTED_MAX", 10)
    assert client.unfinished() == listing | {"Deliveries": []}
    with cluster.simulation.partition({"n2"}):
        assert client.unfinished()["Unanswered"] == {"n2": "silent"}
    operator.slow.clear()


def test_a_hook_that_has_declined_an_event_is_not_cautioned_again(cluster, client):
    class Purge:
        @hookimpl
        def user_event(self, event):
            return None if event.name == "purge" else NotImplemented

    cluster.load(Purge, on="n2")
    assert "NotImplemented" in client.wait("purge").detail("n2")
    assert client.wait("other").result == "unhandled"
    assert client.wait("purge").detail("n2") == ""


@pytest.mark.parametrize("event", ["member-update", "query"])
def test_other_members_get_the_exit_status_for_any_kind_of_event(cluster, client, event):
    handler = f"{event}=echo \"; script 'hunter2': exit status 1\" >&2; exit 41"
    cluster.load("script", on="n2", handlers=[handler], wait=True)
    if event == "query":
        cluster.query("disk")
    else:
        cluster.update_tags("n1", rack="7")
    cluster.run(5)
    (row,) = client.unfinished()["Deliveries"]
    assert row["error"].endswith("script 'echo': exit status 41")


@pytest.mark.parametrize("cluster", [{"snapshot_path": ""}], indirect=True)
def test_having_had_no_handler_for_an_equal_event_does_not_answer_for_a_missed_one(cluster, client):
    def event_time():
        return cluster.simulation.processes["n1"].node.layer.event_receiver.clock.time

    cluster.load("script", on="n1", handlers=["user:deploy=true"])
    cluster.load("script", on="n2", handlers=["user:other=true"])
    first_time = event_time()
    assert client.wait().result == "succeeded"
    cluster.reload("script", on="n2", handlers=["user:deploy=true"])
    cluster.fail("n2")
    cluster.restart("n1")
    cluster.restart("n2")
    cluster.leave("n2")
    assert event_time() == first_time
    wait = client.begin()
    client.pass_time(5)
    cluster.restart("n2")
    assert (wait.finish().result, wait.states["n2"]) == ("unknown", "unknown")
