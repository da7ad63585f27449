"""With no option set, a plugin catches up on members, and no call is made twice."""

import pytest

from serfd.agent.outages.rules import MEETING_TIME
from serfd.features.status import rpc_commands
from serfd.hooks import RetryLater, hookimpl
from serfd.testing import SerfCluster
from tests.plugin_host.dead_letters.operating import session_on

pytestmark = pytest.mark.slow


class Inventory:
    """What the plugin keeps. It outlasts the plugin and its daemon."""

    def __init__(self):
        self.calls = []
        self.errors = {}
        self.hanging = set()

    def plugin(self, *kinds):
        def hook_for(kind):
            async def hook(_, agent, members):
                self.calls += [(kind, member.name) for member in members]
                if kind in self.errors:
                    raise self.errors[kind]
                while kind in self.hanging:
                    await agent.sleep(1)

            hook.__name__ = f"member_{kind}"
            return hookimpl(hook)

        kinds = kinds or ("join", "leave", "failed", "reap")
        return type("Hosts", (), {f"member_{kind}": hook_for(kind) for kind in kinds})

    @property
    def ends(self):
        return [call for call in self.calls if call[0] != "join"]


@pytest.fixture
def inventory():
    return Inventory()


@pytest.fixture
def cluster(tmp_path):
    with SerfCluster(4, state_dir=tmp_path) as cluster, cluster.errors_allowed():
        yield cluster


def failed_rows(cluster):
    agent = cluster._hosts["n1"].daemon.agent
    rows = rpc_commands.deliveries(session_on(agent), "hosts")["Deliveries"]
    return [row for row in rows if row["state"] == "failed"]


def without_waiting_for_hooks(cluster, name):
    cluster.simulation.kill(name)
    cluster.simulation.pass_time(20)


def test_a_plugin_that_a_reload_adds_gets_the_joins(cluster, inventory):
    cluster.load(inventory.plugin())
    cluster.run(60)
    assert sorted(inventory.calls) == [("join", name) for name in cluster.names]


@pytest.mark.parametrize("kinds", [(), ("leave", "failed")], ids=["list", "pager"])
def test_the_ends_that_a_restart_has_missed_come_once(cluster, inventory, kinds):
    cluster.load(inventory.plugin(*kinds))
    cluster.stop("n1")
    cluster.leave("n3")
    cluster.fail("n4")
    for _ in range(2):
        cluster.restart("n1")
        cluster.run(2 * MEETING_TIME)
    assert inventory.ends == [("leave", "n3"), ("failed", "n4")]


def test_false_makes_up_nothing(cluster, inventory):
    cluster.load(inventory.plugin(), resync_members=False)
    cluster.stop("n1")
    cluster.fail("n4")
    cluster.restart("n1")
    cluster.run(2 * MEETING_TIME)
    assert inventory.ends == []


def test_false_at_the_top_level_holds_for_scripts_too(serf_cluster, tmp_path):
    cluster = serf_cluster(2, state_dir=str(tmp_path), resync_members=False)
    cluster.load("script", handlers=[f"member-join=cat >> {tmp_path}/joins"])
    cluster.run(10)
    assert not (tmp_path / "joins").exists()


def test_a_script_hears_of_a_failure_during_a_restart(cluster, tmp_path):
    pages = tmp_path / "pages"
    cluster.load("script", handlers=[f"member-failed=cut -f1 >> {pages}; false"])
    cluster.stop("n1")
    cluster.fail("n4")
    for _ in range(2):
        cluster.restart("n1")
        cluster.run(2 * MEETING_TIME)
    assert pages.read_text() == "n4\n"


@pytest.mark.parametrize("is_missed", [False, True])
@pytest.mark.parametrize("retries", [0, 2])
def test_a_failed_call_is_listed_and_only_retried_as_set(cluster, inventory, is_missed, retries):
    cluster.load(inventory.plugin(), event_retries=retries)
    inventory.errors["failed"] = OSError("paged, and then failed")
    if is_missed:
        cluster.stop("n1")
    cluster.fail("n4")
    cluster.run(60)
    for _ in range(2):
        cluster.restart("n1")
        cluster.run(120)
    assert inventory.ends == [("failed", "n4")] * (1 + retries)
    assert [row["event"] for row in failed_rows(cluster)] == ["member-failed"]


def test_a_call_that_a_kill_cuts_off_is_listed_and_not_repeated(cluster, inventory):
    cluster.load(inventory.plugin(), hook_timeout="1h")
    inventory.hanging = {"failed"}
    without_waiting_for_hooks(cluster, "n4")
    cluster.fail("n1")
    inventory.hanging.clear()
    for _ in range(2):
        cluster.restart("n1")
        cluster.run(120)
    assert inventory.ends == [("failed", "n4")]
    (row,) = failed_rows(cluster)
    assert "interrupted" in row["error"]


def test_a_postponed_end_outlasts_a_kill(cluster, inventory):
    cluster.load(inventory.plugin())
    inventory.errors["failed"] = RetryLater(3600)
    without_waiting_for_hooks(cluster, "n4")
    cluster.fail("n1")
    inventory.errors.clear()
    cluster.restart("n1")
    cluster.run(120)
    assert inventory.ends == [("failed", "n4")] * 2
    assert failed_rows(cluster) == []


def test_a_skipped_end_is_not_made_up(cluster, inventory):
    cluster.load(inventory.plugin())
    inventory.errors["failed"] = RetryLater(3600)
    without_waiting_for_hooks(cluster, "n4")
    session = session_on(cluster._hosts["n1"].daemon.agent)
    row = rpc_commands.deliveries(session, "hosts")["Deliveries"][-1]
    cluster._wait.coroutine(
        rpc_commands.change_delivery("skip", session, "hosts", row["id"], force=False, claimed="")
    )
    cluster.run(120)
    cluster.restart("n1")
    cluster.run(120)
    assert inventory.ends == [("failed", "n4")]


def test_a_member_that_returns_and_fails_again_is_reported_again(cluster, inventory):
    cluster.load(inventory.plugin("failed"))
    cluster.fail("n4")
    cluster.restart("n4")
    cluster.stop("n1")
    cluster.fail("n4")
    cluster.restart("n1")
    cluster.run(120)
    assert inventory.ends == [("failed", "n4")] * 2


@pytest.mark.parametrize(("kinds", "ends"), [(("failed", "leave"), []), ((), [("leave", "n4")])])
def test_a_member_that_nobody_misses_pages_nobody(cluster, inventory, kinds, ends):
    cluster.load(inventory.plugin(*kinds))
    cluster.leave("n1")
    cluster.simulation.kill("n4")
    for name in "n2", "n3":
        cluster.simulation.kill(name)
    for name in "n2", "n3":
        cluster.simulation.restart(name)
    cluster.restart("n1")
    cluster.run(120)
    assert [call for call in inventory.ends if call[1] == "n4" and call[0] != "reap"] == ends


@pytest.mark.parametrize("end", ["failed", "leave"])
@pytest.mark.parametrize("pruner", ["n1", "n2"])
def test_a_member_that_is_pruned_after_a_restart_is_reaped(cluster, inventory, end, pruner):
    cluster.load(inventory.plugin())
    (cluster.fail if end == "failed" else cluster.leave)("n4")
    cluster.restart("n1")
    cluster.run(120)
    assert inventory.ends == [(end, "n4")]
    cluster.simulation.force_leave(pruner, "n4", prune=True)
    cluster.run(10)
    assert inventory.ends == [(end, "n4"), ("reap", "n4")]
    cluster.restart("n1")
    cluster.run(120)
    assert len(inventory.ends) == 2


@pytest.mark.parametrize("restarts", [False, True])
def test_a_member_is_reaped_once_when_its_time_is_over(serf_cluster, tmp_path, inventory, restarts):
    cluster = serf_cluster(3, state_dir=str(tmp_path), reconnect_timeout="5m")
    cluster.load(inventory.plugin("reap"))
    cluster.fail("n3")
    if restarts:
        cluster.restart("n1")
    cluster.run(240)
    assert inventory.ends == []
    cluster.run(240)
    assert inventory.ends == [("reap", "n3")]


def test_a_postponed_leave_at_an_old_address_comes_again(cluster, inventory):
    cluster.load(inventory.plugin())
    cluster.stop("n1")
    cluster.leave("n3")
    cluster.restart("n3", new_address=True)
    inventory.errors["leave"] = RetryLater(100)
    cluster.restart("n1")
    cluster.run(60)
    assert inventory.ends == [("leave", "n3")]
    inventory.errors.clear()
    cluster.run(100)
    assert inventory.ends == [("leave", "n3")] * 2
    assert inventory.calls[-1] == ("join", "n3")
    assert failed_rows(cluster) == []


def test_a_skip_holds_on_a_postponed_leave_at_an_old_address(cluster, inventory):
    cluster.load(inventory.plugin())
    cluster.stop("n1")
    cluster.leave("n3")
    cluster.restart("n3", new_address=True)
    inventory.errors["leave"] = RetryLater(100)
    cluster.restart("n1")
    cluster.run(150)
    session = session_on(cluster._hosts["n1"].daemon.agent)
    rows = rpc_commands.deliveries(session, "hosts")["Deliveries"]
    (row,) = (row for row in rows if row["state"] == "waiting")
    cluster._wait.coroutine(
        rpc_commands.change_delivery("skip", session, "hosts", row["id"], force=False, claimed="")
    )
    calls = list(inventory.ends)
    cluster.run(300)
    cluster.restart("n1")
    cluster.run(300)
    assert inventory.ends == calls
