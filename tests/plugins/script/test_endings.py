"""How the end of a script is reported if an earlier daemon has started it, or much goes wrong."""

import os

import pytest

from serfd.agent.fate import RunRecord
from serfd.events import MemberEvent, MemberEventKind
from serfd.plugin_host.durable.left_over import Restart, list_failed_meanwhile
from serfd.system.subprocesses.pid_file import Program
from tests.plugin_host.dead_letters.operating import Operator
from tests.plugin_host.stories.hooks import PLUGIN
from tests.plugin_host.stories.programs import Plan, program_ends
from tests.plugin_host.tables import new_table
from tests.plugins.script.deploys import FAILS, HANGS, Deploys
from tests.plugins.script.script_host import Running, member, result


class DefaultDeploys(Deploys):
    def __init__(self, *plans):
        super().__init__(*plans, waits=False, durable=False, rejoins_after_leave=False)

    def _config(self, member, version=0):
        config = super()._config(member, version)
        del config.plugins[PLUGIN]["durable"]
        return config


def causes(fleet):
    return [problem.cause for problem in fleet.agent("n2").problems()]


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_script_that_fails_after_a_restart_is_logged_and_warned_of(how, caplog):
    with DefaultDeploys(HANGS) as fleet:
        fleet.deploy()
        script = fleet.last
        fleet.restart(how)
        program_ends(fleet, script, 3)
        fleet.run(5)
        (cause,) = causes(fleet)
        assert "'deploy'" in cause
        assert cause.endswith(": exit status 3")
        assert caplog.text.count("Error invoking script") == 1


def test_a_script_that_the_next_daemon_ends_has_failed_by_its_timeout(monkeypatch):
    with Deploys(Plan(5000, dying_time=5000), hook_timeout=20) as fleet:
        fleet.deploy()
        script = fleet.last
        monkeypatch.setattr(Program, "end", lambda _: program_ends(fleet, script, -15) or True)
        fleet.restart("kill")
        fleet.agent("n2").pid_files.running_for(script.pid_file)  # the fleet's machine adopts none
        fleet.run(30)
        assert "fetch': ended after " in fleet.row("0")["error"]
        assert "ended after " in causes(fleet)[0]


def test_a_status_from_after_a_leave_is_the_events_result(caplog):
    with DefaultDeploys(Plan(), HANGS) as fleet:
        fleet.deploy()
        script = fleet.last
        fleet.stop("n2", leaves=True, down_for=60)
        fleet.run(50)
        program_ends(fleet, script, 3)
        fleet.run(20)
        row = fleet.row("0")
        assert (row["state"], row["attempts"]) == ("failed", 1)
        assert row["error"] == "a script has ended after serfd: exit status 3"
        assert "has failed: a script has ended after serfd: exit status 3" in caplog.text
        assert "do not run" not in caplog.text


def test_a_filter_that_has_outlasted_a_leave_is_listed_in_silence():
    table = new_table()
    row = table.put_apart(MemberEvent(MemberEventKind.LEAVE, (member("n1"),)))
    row.runs = {"a": RunRecord("grep", "running", "token"), "b": RunRecord("true", "succeeded")}
    assert list_failed_meanwhile(table, Restart("boot", False, {"token": 1})) == [row]
    assert (row.is_silent, row.listing.cause, table.open) == (True, "failed", {})
    assert [record.state for record in row.runs.values()] == ["waiting", "succeeded"]


def test_a_skipped_script_that_is_then_killed_leaves_no_warning():
    with Deploys(HANGS, FAILS) as fleet:
        fleet.deploy()
        fleet.change_delivery("n2", "skip", fleet.row("0"))
        fleet.run(1)
        program_ends(fleet, fleet.last, -9)
        fleet.run(2)
        assert causes(fleet) == []
        fleet.deploy()
        assert len(causes(fleet)) == 1


@pytest.mark.parametrize("table", [{}, {"wait": True}, {"own_process": True}])
def test_each_failed_retry_counts_as_an_attempt(serf_cluster, table):
    cluster = serf_cluster(1)
    cluster.load("script", handlers=["user=exit 3", "user=exit 4"], **table)
    op = Operator(cluster, "script")
    with cluster.errors_allowed():
        cluster.user_event("deploy", b"v1")
        for attempts in (2, 3):
            op.retry("v1", wait=0)
            cluster.run(1)
            assert op.rows()["v1"]["attempts"] == attempts


def test_the_failure_of_a_file_whose_name_is_not_utf_8_is_stored(serf_cluster, tmp_path):
    path = tmp_path / "handlers/user" / os.fsdecode(b"caf\xe9")
    path.parent.mkdir(parents=True)
    path.write_text("#!/bin/sh\nexit 3\n")
    path.chmod(0o755)
    cluster = serf_cluster(1, state_dir=str(tmp_path / "state"))
    cluster.load("script", handlers_dir=str(tmp_path / "handlers"), event_retries=1)
    with cluster.errors_allowed():
        cluster.user_event("deploy", b"v1")
        cluster.run(10)
        cluster.restart("n1")
    row = Operator(cluster, "script").rows()["v1"]
    assert (row["state"], row["attempts"]) == ("failed", 2)
    assert "Traceback" not in cluster.log


def test_an_internal_error_does_not_hold_up_the_lane():
    running = Running("user=deploy")
    running.agent.refuse = RuntimeError("a bug")
    running.user("deploy", b"v1", ltime=1)
    running.agent.refuse = None
    running.agent.started.clear()
    running.user("deploy", b"v2", ltime=2)
    running.clock.pump([1, 1])
    assert running.running == ["deploy v2"]
    running.end("deploy", result())
