"""An event stays open while its scripts outlast its hook, and then is stored and listed."""

import pytest

from serfd.agent.last_run import Boot
from serfd.client.envelopes import envelope
from serfd.features.status.rpc_commands import change_delivery
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import told
from tests.plugin_host.slow_scripts import send, start
from tests.plugin_host.snapshots import snapshots  # noqa: F401 - a fixture

__all__ = ["start"]
pytestmark = pytest.mark.usefixtures("snapshots")


@pytest.mark.parametrize("own_process", [False, True])
def test_a_kill_loses_no_event_of_a_burst(start, own_process):
    op = start(handlers=["user=slow"], own_process=own_process)
    op.slow = {"slow"}
    send(op, "deploy", *"abcdefgh")
    op.wait(3)
    op.cluster.simulation.kill("n1")
    op.cluster._hosts["n1"].end()
    op.slow.clear()
    op.cluster.restart("n1")
    op.wait(10)
    assert op.begun == [f"slow {payload}" for payload in "abcdefgh"]


@pytest.mark.parametrize("failures", [1, 2])
def test_a_restart_neither_repeats_nor_lists_a_failure_whose_script_has_run(start, failures):
    op = start(3, handlers=["member-join=add", "member-failed=page"])
    for _ in range(failures):
        op.cluster.restart("n3")
        op.cluster.fail("n3")
    op.cluster.restart("n1")
    op.wait(120)
    assert (op.begun.count("page n3"), told(op)) == (failures, [])


def test_a_restart_neither_repeats_nor_lists_a_reap_whose_script_has_run(start):
    op = start(3, handlers=["member-failed=page", "member-reap=remove"])
    op.cluster.fail("n3")
    op.cluster.forget("n3")
    op.cluster.restart("n1")
    op.wait(120)
    assert (op.begun, told(op)) == (["page n3", "remove n3"], [])


def skip_running(op):
    (row,) = (row for row in op.listing()["Deliveries"] if row["state"] == "running")
    skip = change_delivery("skip", op._session("n1"), "script", row["id"], force=False, claimed="")
    op.cluster._wait.coroutine(skip)
    op.wait(400)
    op.slow.clear()


def test_after_the_skip_of_a_hanging_join_a_restart_does_not_repeat_the_later_failure(start):
    op = start(3, handlers=["member-join=slow", "member-failed=page"])
    op.cluster.fail("n3")
    op.slow = {"slow"}
    op.cluster.restart("n3")
    op.cluster.fail("n3")
    skip_running(op)
    op.cluster.restart("n1")
    op.wait(120)
    assert op.begun.count("page n3") == 2


def test_after_the_skip_of_a_hanging_failure_a_restart_makes_up_the_next_one(start):
    op = start(3, handlers=["member-failed=slow"])
    op.slow = {"slow"}
    op.cluster.fail("n3")
    op.cluster.restart("n3")
    skip_running(op)
    op.cluster.stop("n1")
    op.cluster.fail("n3")
    op.cluster.restart("n1")
    op.wait(120)
    assert op.begun == ["slow n3"] * 2


def test_with_once_a_missed_event_without_a_handler_is_no_failure(start, monkeypatch):
    op = start(handlers=["user:deploy=quick"], once=True)
    op.cluster.stop("n1")
    for name in "deploy", "other":
        send(op, envelope(name, ["n1"], None), name)
    op.wait(5)
    monkeypatch.setattr(VirtualMachine, "boot", lambda _: Boot("second boot", 0.0))
    op.cluster.restart("n1")
    op.wait(3)
    assert op.states() == {"deploy": "failed", "other": "none"}


@pytest.mark.parametrize(("handler", "count"), [("member-failed=page", 0), ("user:deploy=run", 1)])
def test_only_a_handler_of_user_events_loses_them(start, handler, count):
    op = start(handlers=[handler])
    send(op, "other", "first")
    op.wait(3)
    op.cluster.stop("n1")
    for number in range(600):
        send(op, "other", str(number))
        op.wait(0.1)
    op.wait(5)
    op.cluster.restart("n1")
    op.wait(10)
    assert len(told(op)) == count


def test_a_reload_and_changes_of_members_repeat_no_script(start):
    op = start(3, handlers=["member-join=add", "member-update=edit", "member-failed=page"])
    op.begun.clear()
    op.cluster.update_tags("n2", role="web")
    op.cluster.fail("n3")
    op.cluster.restart("n3")
    op.cluster.reload("script")
    op.wait(120)
    assert op.begun == ["edit n2", "page n3", "add n3"]
