"""Events for chosen members across restarts and reboots."""

import json
import shutil

import msgpack
import pytest

from serfd.agent.last_run import FILE, Boot
from serfd.client.envelopes import envelope
from serfd.events import UserEvent
from serfd.hooks import hookimpl
from serfd.plugin_host.durable.journal_file import decode, encode
from serfd.testing.virtual_machine import VirtualMachine
from tests.plugin_host.dead_letters.operating import Operator, refusal
from tests.plugin_host.snapshots import snapshots

__all__ = ["snapshots"]

pytestmark = pytest.mark.usefixtures("snapshots")
WEB = envelope("deploy", None, {"role": "web"})


@pytest.fixture
def op(serf_cluster, tmp_path):
    """The `Operator` of a plugin that runs on n1."""
    cluster = serf_cluster(2, state_dir=str(tmp_path))
    with cluster.errors_allowed():
        op = Operator(cluster)
        cluster.load(op.plugin)
        op.wait()
        yield op
        cluster.close()


def send(op, name, payload):
    op.cluster.simulation.user_event("n2", name, payload.encode())
    op.wait(3)


def kill(op):
    op.cluster.simulation.kill("n1")
    op.cluster._hosts["n1"].end()


def user_rows(op):
    return [row for row in op.listing()["Deliveries"] if row["event"] == "user"]


def done_after_restart(op, **tags):
    op.cluster.restart("n1", tags=tags)
    op.wait(3)
    return [what for what in op.done if what != "service"]


@pytest.mark.parametrize("reboots", [False, True])
def test_a_missed_event_runs_or_is_listed_only_where_it_was_chosen(op, monkeypatch, reboots):
    def boot(machine):
        return Boot("second boot", float(machine.reactor.seconds()))

    kill(op)
    send(op, envelope("deploy", ["n1"], None), "mine")
    send(op, envelope("deploy", ["n2"], None), "theirs")
    if reboots:
        monkeypatch.setattr(VirtualMachine, "boot", boot)
    assert done_after_restart(op) == ([] if reboots else ["mine"])
    assert op.states() == {"mine": "failed" if reboots else "handled"}
    assert op.rows()["mine"]["name"] == "deploy"


def test_a_stored_event_runs_although_the_member_has_lost_the_tag(op):
    op.cluster.update_tags("n1", role="web")
    op.slow = {"running"}
    send(op, "other", "running")
    send(op, WEB, "v1")
    kill(op)
    op.slow.clear()
    assert done_after_restart(op, role="db") == ["v1"]


def test_no_replay_revives_an_event_that_the_member_has_declined(op):
    send(op, WEB, "v1")
    kill(op)
    send(op, WEB, "v2")
    assert done_after_restart(op, role="web") == ["v2"]


@pytest.mark.parametrize("failed_starts", [0, 1])
@pytest.mark.parametrize("once", [False, True])
def test_an_event_for_a_tag_that_a_start_sets_too_late_is_listed(op, once, failed_starts):
    errors = []

    class Role:
        @hookimpl
        async def start(self, agent):
            await agent.sleep(2)
            if errors:
                raise errors.pop()
            await agent.update_tags({"role": "web"})

    op.cluster.reload("job", once=once)
    op.cluster.load(Role)
    kill(op)
    errors += [OSError("the inventory is down")] * failed_starts
    send(op, WEB, "v1")
    send(op, envelope("deploy", None, {"role": "db"}), "theirs")
    done_after_restart(op)
    op.wait(20)
    (row,) = user_rows(op)
    assert (row["payload"], row["state"], "first_tags" in row["error"]) == ("v1", "failed", True)
    op.retry("all", force=True, wait=10)
    assert op.done.count("v1") == 1


def test_an_event_stays_declined_if_the_member_gets_its_tag_after_the_start(op):
    op.cluster.restart("n1")
    send(op, WEB, "v1")
    op.cluster.update_tags("n1", role="web")
    op.cluster.reload("job", hook_timeout="1m")
    assert user_rows(op) == []


@pytest.mark.parametrize("how", ["kill", "stop", "reboot"])
def test_with_once_an_event_for_one_member_runs_or_is_listed(op, monkeypatch, how):
    def boot(machine):
        return Boot("second boot", float(machine.reactor.seconds()))

    op.cluster.reload("job", once=True)
    op.cluster.load(op.plugin, on="n2", once=True)
    mine = envelope("deploy", ["n1"], None)
    op.slow = {"running"}
    send(op, mine, "running")
    send(op, mine, "waiting")
    op.cluster.stop("n1") if how == "stop" else kill(op)
    op.slow.clear()
    send(op, mine, "missed")
    # Of the same name, it would supersede those that wait for n1.
    send(op, envelope("purge", ["n1", "n2"], None), "shared")
    op.wait(20)
    if how == "reboot":
        monkeypatch.setattr(VirtualMachine, "boot", boot)
    done_after_restart(op)
    op.wait(10)
    assert op.done.count("shared") == 1
    state = "failed" if how == "reboot" else "handled"
    assert op.states() == {"shared": "handled"} | dict.fromkeys(
        ["running", "waiting", "missed"], state
    )


def copy_waiting_events_to_n2(op, state_dir, **table):
    """Stop both members, and give n2 the state of n1, in which four events wait."""
    op.cluster.reload("job", **table)
    op.cluster.update_tags("n1", role="web")
    op.stuck = {"by name"}
    send(op, envelope("deploy", ["n1"], None), "by name")
    send(op, WEB, "by tag")
    send(op, envelope("restart", ["n1", "n2"], None), "both")
    send(op, "other", "everybody")
    op.cluster.load(op.plugin, on="n2", **table)
    op.cluster.stop("n2")
    kill(op)
    op.stuck.clear()
    shutil.rmtree(state_dir / "n2" / "job", ignore_errors=True)
    shutil.copytree(state_dir / "job", state_dir / "n2" / "job")
    shutil.copy(state_dir / FILE, state_dir / "n2")


def done_on_n2(op):
    op.cluster.restart("n2", tags={"role": "web"})
    op.wait(10)
    return [what for what in op.done if what != "service"]


@pytest.mark.parametrize("table", [{}, {"durable": True}])
def test_a_clone_lists_the_events_that_have_chosen_its_origin(op, tmp_path, table):
    copy_waiting_events_to_n2(op, tmp_path, **table)
    assert done_on_n2(op) == ["both", "everybody"]
    states = op.states(on="n2")
    assert (states["by name"], states["by tag"]) == ("failed", "failed")
    assert "may not have been chosen" in refusal(op.retry("by tag", on="n2"))
    op.retry("by tag", on="n2", force=True)
    assert op.done[-1] == "by tag"


def test_a_clone_of_an_older_release_still_lists_the_events_that_name_its_origin(op, tmp_path):
    copy_waiting_events_to_n2(op, tmp_path)
    path = tmp_path / "n2" / FILE
    record = json.loads(path.read_text())
    del record["member"]
    path.write_text(json.dumps(record))
    assert done_on_n2(op) == ["by tag", "both", "everybody"]


def test_the_origin_of_a_clone_runs_its_chosen_events(op, tmp_path):
    copy_waiting_events_to_n2(op, tmp_path)
    assert done_after_restart(op) == ["by name", "by tag", "both", "everybody"]


def test_the_event_of_a_crowded_plugin_keeps_its_name_and_choice(op, monkeypatch):
    agent = op.cluster._hosts["n1"].daemon.agent
    monkeypatch.setattr(agent.plugin_host, "crowded", lambda: ["job"])
    agent.user_event(envelope("deploy", ["n2"], None), plugin="job")
    op.wait()
    heard = [[event.name for event in op.cluster.user_events(name)] for name in ("n1", "n2")]
    assert heard == [[], ["deploy"]]


def test_the_journal_keeps_the_envelope_and_opens_none_that_was_stored_as_a_name():
    chosen = UserEvent(7, "deploy", b"v1", coalesce=False, envelope=WEB)
    assert decode(encode(chosen)) == chosen
    unchecked = decode(msgpack.packb(["user", 7, WEB, b"v1", False]))
    assert (unchecked.name, unchecked.envelope) == (WEB, "")
    with pytest.raises(ValueError, match="version 2, expected 1"):
        decode(msgpack.packb(["chosen", 2, 7, "deploy", b"v1", False, WEB]))
