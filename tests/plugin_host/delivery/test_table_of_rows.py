"""What an operator reads is what has happened to an event, also after a reload or a restart."""

import shutil
from pathlib import Path

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from serfd.agent import mailbox
from serfd.events import UserEvent
from serfd.hooks import RetryLater, hookimpl
from serfd.plugin_host.delivery import table
from serfd.plugin_host.delivery.runner import PluginRunner
from serfd.plugin_host.durable.store import DiskStore
from serfd.plugin_host.durable.syncer import Syncer
from serfd.protocol.serf.user_events import event_digest
from tests.plugin_host.dead_letters.conftest import operate
from tests.plugin_host.dead_letters.operating import refusal, told
from tests.plugin_host.slow_scripts import send, start
from tests.plugin_host.snapshots import snapshots

__all__ = ["operate", "snapshots", "start"]


def behind_a_slow_script(start, *handlers, **settings):
    """Return an operator whose deploy v1 waits behind a script of five minutes."""
    op = start(handlers=["user:backup=slow", *handlers], **settings)
    op.slow = {"slow"}
    send(op, "backup", "b")
    send(op, "deploy", "v1")
    op.wait(3)
    assert op.states()["v1"] == "waiting"
    return op


def rows_since(op, seconds):
    (command,) = op.cluster._hosts["n1"].daemon.agent.plugin_host.deliveries_commands(op.name)
    return [(row.event, row.state) for row in command.rows(is_brief=False, since=seconds)]


@pytest.mark.parametrize("settings", [{}, {"wait": True}, {"own_process": True}])
def test_an_event_without_a_handler_is_not_handled(start, settings):
    op = start(handlers=["user:shop/restock=quick"], **settings)
    send(op, "shops/restock", "wrong")
    send(op, "shop/restock", "right")
    op.wait(3)
    assert op.states() == {"wrong": "none", "right": "handled"}


def test_a_flood_of_events_without_a_handler_pushes_out_no_result(start, monkeypatch):
    monkeypatch.setattr(table, "ENDED_MAX", 3)
    op = start(handlers=["user:deploy=quick"])
    send(op, "deploy", "v1")
    op.wait(3)
    send(op, "tick", *"abcde")
    op.wait(3)
    op.cluster.restart("n1")
    assert rows_since(op, 3600) == [("user", "handled")]


def test_a_handled_change_is_known_after_a_restart(start):
    op = start(3, handlers=["member-failed=page"])
    op.cluster.fail("n3")
    op.wait(3)
    op.cluster.restart("n1")
    assert rows_since(op, 3600) == [("member-failed", "handled")]
    op.wait(100)
    assert rows_since(op, 50) == []


@pytest.mark.parametrize("change", ["reload", "replacement"])
def test_a_waiting_event_whose_handler_is_removed_is_listed_and_can_be_retried(start, change):
    op = behind_a_slow_script(start, "user:deploy=deploy")
    options = {"event_retries": 1} if change == "replacement" else {}
    op.cluster.reload(handlers=["user:backup=slow"], **options)
    op.wait(300)
    assert op.rows()["v1"]["error"] == "not run: its handler was removed while it waited"
    assert told(op) == ["script user:deploy"]
    assert "has no handler" in refusal(op.retry("v1"))
    op.cluster.reload(handlers=["user:deploy=deploy"], **options)
    op.retry("v1")
    assert (op.begun, op.states()["v1"]) == (["slow b", "deploy v1"], "handled")


def test_the_handlers_that_remain_do_not_pass_for_the_one_that_is_removed(start):
    op = behind_a_slow_script(start, "user:deploy=deploy", "user=audit")
    op.cluster.reload(handlers=["user:backup=slow", "user=audit"])
    op.wait(300)
    assert op.rows()["v1"]["error"] == "not run: its handler has been removed"
    op.cluster.reload(handlers=["user:deploy=deploy", "user=audit"])
    op.retry("v1")
    assert op.begun == ["slow b", "audit b", "audit v1", "deploy v1"]
    assert op.states()["v1"] == "handled"


def test_a_waiting_event_gets_an_edited_handler(start):
    op = behind_a_slow_script(start, "user:deploy=old")
    op.cluster.reload(handlers=["user:backup=slow", "user=new"])
    op.wait(300)
    assert (op.begun, op.states()["v1"], told(op)) == (["slow b", "new v1"], "handled", [])


def test_a_stored_event_whose_handler_is_gone_at_the_next_start_is_listed(start):
    op = behind_a_slow_script(start, "user:deploy=deploy")
    op.cluster.stop("n1")
    op.cluster._hosts["n1"]._tables["script"] = {"handlers": ["user:backup=slow"]}
    op.cluster.restart("n1")
    op.wait(10)
    assert op.rows()["v1"]["error"].startswith("not run: its handler was removed")


def test_the_waiting_events_of_a_removed_table_are_listed(start):
    op = behind_a_slow_script(start, "user:deploy=deploy")
    op.cluster.unload()
    op.wait(400)
    assert op.rows()["v1"]["error"] == "not run: a reload has removed its plugin"
    assert "add it again" in refusal(op.retry("v1"))
    op.cluster.load("script", handlers=["user:deploy=deploy"])
    op.retry("v1")
    assert op.begun == ["slow b", "deploy v1"]


def test_a_full_queue_takes_only_its_own_handler_from_an_event(start):
    op = behind_a_slow_script(start, "user:deploy=deploy", "user:deploy,user:tick=audit", queue=2)
    send(op, "tick", *"abcd")
    op.wait(303)
    assert op.begun == ["slow b", "deploy v1", "audit c", "audit d"]
    assert op.rows()["v1"]["error"] == "script 'audit' was dropped from a full queue"
    assert op.cluster.stats().lost == 3
    op.retry("v1")
    assert op.begun[4:] == ["audit v1"]


def test_a_skipped_event_leaves_its_place_in_the_queue(start):
    op = behind_a_slow_script(start, "user:deploy=deploy", queue=2)
    send(op, "deploy", "v2")
    op.wait(3)
    op.skip("v2")
    send(op, "deploy", "v3")
    op.wait(303)
    assert op.begun == ["slow b", "deploy v1", "deploy v3"]


@pytest.mark.parametrize("ending", ["exit 1", "echo fatal; exit 2"])
def test_a_failure_without_error_output_can_be_retried_after_a_restart(operate, tmp_path, ending):
    fixed = tmp_path / "fixed"
    op = operate("script", handlers=[f"user:deploy=test -e {fixed} || {{ {ending}; }}"])
    op.send("v1")
    op.cluster.restart("n1")
    assert (op.states()["v1"], told(op)) == ("failed", ["script user:deploy"])
    fixed.touch()
    op.retry("v1")
    assert op.states()["v1"] == "handled"


@pytest.mark.parametrize("durable", [True, None])
def test_only_a_durable_plugins_events_wait_for_no_sync(operate, monkeypatch, durable):
    synced = Deferred()
    op = operate(**({"durable": True} if durable else {}))
    op.wait(3)
    with monkeypatch.context() as patch:
        patch.setattr(Syncer, "synced", lambda _: synced)
        op.send("v1", wait=2)
    assert op.done == (["v1"] if durable else [])
    synced.callback("")
    op.wait(1)
    assert op.done == ["v1"]


def test_a_change_that_equals_a_failed_one_is_no_retry_and_gets_all_scripts(start):
    op = start(handlers=["member-update=quick", "member-update=filter"])
    for role in "ababa":
        op.cluster.update_tags("n2", role=role)
        op.wait(3)
    assert op.begun == ["quick n2", "filter n2"] * 5


@pytest.mark.parametrize(("error", "count"), [(RetryLater(600), 1), (OSError("down"), 5)])
def test_a_merge_neither_ends_a_pause_nor_adds_repeats(serf_cluster, error, count):
    calls = []

    class Pager:
        @hookimpl
        def member_leave(self, members):
            calls.append(members)
            raise error

    cluster = serf_cluster(3)
    with cluster.errors_allowed():
        cluster.load(Pager, event_retries=4)
        for name in "n2", "n3":
            cluster.leave(name)
            cluster.run(4)
        cluster.run(100)
        assert (len(calls), cluster.stats().merged) == (count, 1)
        cluster.close()


def test_a_filter_that_declines_the_end_at_an_old_address_loses_no_event(start):
    op = start(3, handlers=["member-join=add", "member-leave,member-failed=filter"])
    op.cluster.stop("n1")
    op.cluster.fail("n3")
    op.cluster.restart("n3", new_address=True)
    op.cluster.restart("n1")
    op.wait(20)
    assert (op.begun.count("filter n3"), op.cluster.stats().lost) == (1, 0)


def test_a_stop_while_a_record_is_written_leaves_the_script_to_the_next_start(start, monkeypatch):
    written = Deferred()

    async def write_slowly(*_, **__):
        await written
        return True

    op = start(handlers=["user=deploy"])
    with monkeypatch.context() as patch:
        patch.setattr(DiskStore, "before_work", write_slowly)
        send(op, "deploy", "v1")
        op.wait(3)
        op.cluster.stop("n1")
    written.callback(None)
    op.cluster.restart("n1")
    op.wait(10)
    assert (op.begun, op.states()) == (["deploy v1"], {"v1": "handled"})


@pytest.mark.parametrize(("handlers", "count"), [([], 0), (["user=quick"], 1)])
def test_a_stop_drops_no_event_whose_last_script_is_running(start, handlers, count):
    op = start(handlers=["user=slow", *handlers], durable=False)
    op.slow = {"slow"}
    send(op, "deploy", "v1")
    op.wait(3)
    op.cluster.stop("n1")
    assert op.cluster.log.count("waiting events are dropped") == count


def test_a_backlog_keeps_its_limit_while_a_replacement_starts(start, monkeypatch):
    start_now = PluginRunner.start

    def start_slowly(runner):
        send(op, "deploy", "v2", "v3")
        return deferLater(runner.clock, 3, start_now, runner)

    op = behind_a_slow_script(start, "user:deploy=deploy", durable=False)
    monkeypatch.setattr(mailbox, "MAILBOX_SIZE", 1)
    monkeypatch.setattr(PluginRunner, "start", start_slowly)
    handlers = ["user:backup=slow", "user:deploy=deploy"]
    op.cluster.reload(handlers=handlers, durable=False, event_retries=1)
    op.wait(300)
    assert op.begun == ["slow b", "deploy v1", "deploy v2", "deploy v3"]


def test_a_copy_of_a_bundled_plugin_lists_no_early_event_that_never_had_a_handler(
    operate, tmp_path_factory
):
    copy = tmp_path_factory.mktemp("plugins") / "mine"
    shutil.copytree(Path(__file__).parents[3] / "plugins/script", copy)
    op = operate()
    op.name = "mine"
    op.cluster.load(copy, handlers=["user:deploy=true"])
    op.cluster.restart("n1")
    op.wait(3)
    assert (op.states(), told(op)) == ({}, [])


def test_a_table_without_a_handler_says_so_for_an_event_that_the_snapshot_lacks(start):
    op = start(handlers=["user:deploy=quick"])
    host = op.cluster._hosts["n1"].daemon.host
    digest = event_digest(UserEvent(7, "other", b"", coalesce=False))
    assert [outcome.state for outcome in host.outcomes(digest, "other")] == ["none"]
    assert [outcome.state for outcome in host.outcomes(digest, "deploy")] == ["waiting"]
