"""`Holder`: one step at a time, and what was wanted last."""

from typing import Any

import pytest
from twisted.internet.defer import Deferred

from serfd.features.failover.election.owners import Owners
from serfd.features.failover.holding.holder import RETRY_MAX, Holder
from serfd.hooks import HolderError, OwnedSettings, OwnedThings
from tests.plugins.agents import agent_in


class Steps:
    """Steps that last until the test ends them."""

    def __init__(self, cluster, **options):
        self.cluster, self.agent = cluster, agent_in(cluster, "keeper")
        self.running = []
        self.holder = Holder(
            self.agent,
            "x",
            take=lambda: self.step("take"),
            release=lambda: self.step("release"),
            **options,
        )

    def step(self, name):
        done: Deferred[None] = Deferred()
        self.running.append((name, done))
        return done

    def end(self, expected, error=None):
        """End the only step in progress."""
        ((name, done),) = self.running
        assert name == expected
        self.running = []
        done.errback(error) if error else done.callback(None)


@pytest.fixture
def steps(serf_cluster):
    return Steps(serf_cluster(1))


def test_the_state_at_the_start_is_unknown_so_the_thing_is_released(steps):
    assert steps.holder.is_held is None
    steps.holder.want(is_wanted=False)
    steps.end("release")
    assert steps.holder.is_held is False
    steps.holder.want(is_wanted=False)
    assert steps.running == []


def test_what_is_wanted_last_counts_once_the_step_in_progress_has_ended(steps):
    steps.holder.want(is_wanted=True)
    steps.holder.want(is_wanted=False)
    assert steps.holder.state == "releasing"
    steps.end("take")
    steps.holder.want(is_wanted=True)
    steps.holder.want(is_wanted=False)
    steps.end("release")
    assert (steps.holder.state, steps.running) == ("released", [])


def test_a_step_that_fails_is_repeated_after_growing_pauses(steps):
    steps.holder.want(is_wanted=True)
    pauses = [1, 2, 4, 8, 16, 32, 60, 60]
    for pause in pauses:
        steps.end("take", HolderError("no room"))
        steps.holder.want(is_wanted=True)  # another report of owners is no reason to hurry
        steps.cluster.run(pause - 0.01)
        assert steps.running == []
        steps.cluster.run(0.02)
    assert pauses[-1] == RETRY_MAX
    stats = steps.cluster.stats()
    assert (stats.errors, stats.last_error) == (len(pauses), "x: cannot be taken: no room")
    assert "keeper x: cannot be taken: no room" in [it.cause for it in steps.agent.problems()]
    steps.end("take")
    assert "owner" not in [it.kind for it in steps.agent.problems()]
    assert (steps.holder.state, steps.holder.error) == ("held", "")
    steps.holder.gone()
    steps.end("take", HolderError("no room"))
    steps.cluster.run(1.01)
    assert len(steps.running) == 1


def test_a_step_is_repeated_even_if_the_message_of_its_error_cannot_be_made(steps):
    steps.holder.want(is_wanted=True)
    with steps.cluster.errors_allowed():
        steps.end("take", type("Odd", (OSError,), {"__str__": lambda _: 404})())
        steps.cluster.run(1.01)
    assert steps.cluster.stats().last_error == "x: cannot be taken: str() has failed"
    steps.end("take")
    assert steps.holder.is_held


def test_after_a_failure_the_opposite_begins_immediately(steps):
    steps.holder.want(is_wanted=True)
    steps.end("take", HolderError("no room"))
    steps.holder.want(is_wanted=False)
    steps.end("release")
    steps.cluster.run(100)
    assert steps.running == []


def test_settled_waits_for_the_end_of_all_steps_but_not_for_a_repetition(steps):
    steps.holder.want(is_wanted=True)
    steps.holder.want(is_wanted=False)
    settled = Deferred.fromCoroutine(steps.holder.settled())
    steps.end("take")
    assert not settled.called
    steps.end("release", HolderError("busy"))
    assert settled.called
    steps.holder.want(is_wanted=True)
    given_up = Deferred.fromCoroutine(steps.holder.settled())
    given_up.addErrback(lambda _: None)
    given_up.cancel()
    steps.end("take")
    assert steps.holder.is_held


def test_a_short_pause_stays_as_it_is_and_the_same_failure_is_logged_once_a_minute(serf_cluster):
    steps = Steps(serf_cluster(1), retry_max=0.5)
    steps.holder.want(is_wanted=True)
    for _ in range(130):
        steps.end("take", HolderError("no room"))
        steps.cluster.run(0.51)
    assert steps.cluster.log.count("no room") == 2
    steps.end("take", HolderError("no light"))
    assert "x: cannot be taken: no light; next attempt in 0.5 s" in steps.cluster.log


def test_a_thing_that_is_gone_is_taken_again(steps):
    steps.holder.want(is_wanted=True)
    steps.end("take")
    steps.holder.gone()
    steps.end("take")
    assert steps.holder.is_held


class Stuck:
    """A thing whose release never ends."""

    def __init__(self, name, settings):
        self.name = name
        self.settings = settings
        self.owners: Any = self
        self.is_closed = False

    def reserve(self):
        return lambda successor: None

    async def release(self):
        pass

    async def settled(self):
        await Deferred()

    def close(self):
        self.is_closed = True


def test_a_reload_replaces_what_has_changed_even_if_its_release_takes_too_long():
    old, new = OwnedSettings(), OwnedSettings(sticky=True)
    things = OwnedThings(Stuck, {"a": old, "b": old, "c": old})
    before = dict(things)
    reload = Deferred.fromCoroutine(things.reload({"a": old, "b": new, "d": new}))
    reload.addErrback(lambda _: None)
    assert things == before
    reload.cancel()
    assert {name: thing.settings for name, thing in things.items()} == {
        "a": old,
        "b": new,
        "d": new,
    }
    assert things["a"] is before["a"]
    assert [name for name, thing in before.items() if thing.is_closed] == ["b", "c"]


class Twins:
    """Has two leases for one key, as a node has for a moment during a reload."""

    def __init__(self, agent):
        self.agent, self.taken = agent, 0
        self.stop_times = [0.02, 0.02]
        self.owners = [self.own(index) for index in range(2)]

    def own(self, index):
        async def release():
            await self.agent.sleep(self.stop_times[index])

        owners = Owners(self.agent, quorum="majority of 3", prefer=["n1"])
        lease = owners.lease("x", lambda: holder.want(is_wanted=lease.is_held))
        holder = Holder(self.agent, "x", take=self.take, release=release, lease=lease)
        return owners

    async def take(self):
        self.taken += 1


@pytest.mark.slow
def test_a_lease_that_is_given_back_ends_no_other_on_its_node(serf_cluster):
    cluster = serf_cluster(3)
    nodes = cluster.load(Twins, on=cluster.names)
    cluster.run(20)
    assert [node.taken for node in nodes] == [2, 0, 0]
    nodes[0].owners[0].close()
    cluster.run(10)
    assert [node.taken for node in nodes] == [2, 0, 0]


@pytest.mark.slow
@pytest.mark.parametrize("apart", [0.1, 0.5, 1])
def test_a_successor_waits_for_the_slower_stop_of_two_leases_on_one_node(serf_cluster, apart):
    cluster = serf_cluster(3)
    holder, *others = cluster.load(Twins, on=cluster.names)
    cluster.run(20)
    holder.stop_times[0] = 8
    holder.owners[0].close()
    cluster.simulation.pass_time(apart)
    holder.owners[1].close()
    cluster.simulation.pass_time(7.5 - apart)
    taken_during_the_stop = sum(node.taken for node in others)
    cluster.run(5)
    assert taken_during_the_stop == 0
    assert any(node.taken for node in others)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (OSError("no room"), "no room"),
        (type("Odd", (OSError,), {"__str__": lambda _: 404})(), "str() has failed"),
    ],
)
def test_a_lease_whose_callback_fails_reports_that_and_is_still_renewed(
    serf_cluster, error, message
):
    def changed():
        raise error

    cluster = serf_cluster(1)
    lease = Owners(agent_in(cluster, "keeper"), quorum=1).lease("x", changed)
    with cluster.errors_allowed():
        cluster.run(60)
    assert cluster.stats().last_error == f"x: {message}"
    assert lease.is_held


def test_an_error_of_changed_is_logged_and_the_next_step_still_runs(serf_cluster, caplog):
    errors = [TypeError("a mistake in the plugin")]

    def changed():
        if errors:
            raise errors.pop()

    steps = Steps(serf_cluster(1), changed=changed)
    steps.holder.want(is_wanted=True)
    steps.end("take")
    assert caplog.messages[-1] == "x: taking or releasing it failed"
    assert "TypeError: a mistake in the plugin" in caplog.records[-1].details.getTraceback()
    steps.holder.want(is_wanted=False)
    steps.end("release")
    assert steps.holder.is_held is False
