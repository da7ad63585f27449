"""Queries, and events for which a table has no script, neither disturb nor displace real work."""

import pytest
from twisted.internet.task import deferLater

from serfd.agent.last_run import Boot
from serfd.plugin_host.delivery import failed_list
from serfd.plugin_host.delivery import table as tables
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import failed, told
from tests.plugins.script.script_host import result

pytestmark = pytest.mark.usefixtures("both_modes")


@pytest.fixture
def ran(monkeypatch):
    """The scripts that have started. A deploy takes five minutes."""
    started = []

    def run(machine, argv, **options):
        started.append(argv[-1])
        is_deploy = argv[-1].endswith(("deploy", "deploy/run"))
        return deferLater(machine.reactor, 300 if is_deploy else 0, result)

    monkeypatch.setattr(VirtualMachine, "run_program", run)
    return started


@pytest.fixture
def install(tmp_path):
    """Adds a script for a filter, and returns the `handlers_dir`."""

    def install(event):
        (tmp_path / "d" / event).mkdir(parents=True)
        (tmp_path / "d" / event / "run").symlink_to("/bin/true")
        return str(tmp_path / "d")

    return install


def test_only_an_event_with_a_directory_waits_behind_a_script(operate, install, ran):
    op = operate("script", handlers_dir=install("user:deploy"))
    op.send("v1")
    op.send("before", name="ping")
    install("user:ping")
    op.send("after", name="ping")
    assert op.states() == {"v1": "running", "before": "none", "after": "waiting"}
    assert all(op.rows()[it].get("in_background") for it in ("v1", "after"))
    op.wait(300)
    assert (op.states()["after"], len(ran)) == ("handled", 2)


@pytest.mark.parametrize("option", ["wait", "once"])
def test_a_script_can_install_the_handler_for_a_waiting_event(operate, install, ran, option):
    op = operate("script", handlers_dir=install("user:deploy"), **{option: True})
    op.send("v1")
    op.send("early", name="ping")
    install("user:ping")
    op.wait(330)
    assert [script.split("/")[-2] for script in ran] == ["user:deploy", "user:ping"]


def test_a_change_without_a_directory_is_no_reason_for_a_note(operate, install, ran):
    op = operate("script", handlers_dir=install("user:deploy"), wait=True)
    op.send("v1")
    op.cluster.leave("n3")
    op.wait(90)
    assert told(op) == []


@pytest.mark.parametrize("once", [False, True])
def test_events_without_a_directory_push_out_no_result(operate, install, monkeypatch, once):
    monkeypatch.setattr(tables, "ENDED_MAX", 4)
    op = operate("script", handlers_dir=install("user:deploy"), once=once)
    op.send("v1", wait=5)
    op.send(*"abcde", name="ping")
    host = op.cluster._hosts["n1"].daemon.host
    assert [event.name for event in host.past_events()] == ["deploy"]


@pytest.mark.parametrize("source", ["handlers", "handlers_dir"])
@pytest.mark.parametrize(("name", "listed"), [("ping", []), ("deploy", ["deploy"])])
def test_after_a_reboot_only_a_stored_event_with_a_handler_is_listed(
    operate, install, monkeypatch, source, name, listed
):
    sources = {"handlers": ["user:deploy=true"], "handlers_dir": install("user:deploy")}
    op = operate("script", **{source: sources[source]})
    op.send("x", name=name, coalesce=True, wait=0.1)
    op.cluster.fail("n1")
    monkeypatch.setattr(VirtualMachine, "boot", lambda _: Boot("second boot", 1.0))
    for _ in range(2):
        op.cluster.restart("n1")
        assert (failed(op), told(op)) == (listed, ["script user:deploy"] * len(listed))
    assert op.cluster.log.count("stored event(s) do not run") == len(listed)


def test_a_retry_of_all_leaves_out_a_query_but_a_skip_does_not(operate):
    op = operate("script", handlers=["user:deploy=exit 3", "query:up=false"])
    op.cluster.query("up")
    op.send("v1")
    reply = op.retry("all")
    assert (len(reply["Done"]), reply["Refused"]) == (1, {})
    assert len(op.skip("all")["Done"]) == 2


@pytest.mark.parametrize("status", [1, 126])
def test_a_failing_query_pushes_out_no_failed_event(operate, monkeypatch, status):
    monkeypatch.setattr(failed_list, "FAILED_MAX", 4)
    monkeypatch.setattr(failed_list, "SILENT_MAX", 3)
    op = operate("script", handlers=[f"user:deploy,query:up=exit {status}"])
    op.send("v1")
    for _ in range(5):
        op.cluster.query("up")
    assert failed(op) == ["deploy", "up", "up", "up"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("skipped", ["v2", "all"])
def test_a_skip_in_a_removed_table_holds_when_the_table_returns(operate, ran, restarts, skipped):
    table = {"handlers": ["user:deploy=deploy", "user:deploy=audit"]}
    op = operate("script", **table)
    op.send("v1", "v2")
    op.cluster.unload("script")
    op.wait(300)
    reply = op.skip(skipped)  # v1 has not had its audit, so `all` may include it
    if restarts:
        op.cluster.restart("n1")
    op.cluster.load("script", **table)
    rows = [row for row in op.listing()["Deliveries"] if row.get("id") in reply["Done"]]
    assert {row["state"] for row in rows} == {"skipped"}
    assert (len(rows), reply["Warnings"]) == (len(reply["Done"]), [])


def test_a_full_queue_logs_no_secret(operate, ran):
    op = operate("script", handlers=["user=post https://example.com/hunter2 deploy"], queue=1)
    op.send("v1", "v2", "v3", wait=0.1)
    op.wait(900)
    assert "dropped 1 runs" in op.cluster.log
    assert "hunter2" not in op.cluster.log
