"""`Tasks`: coroutines in the background."""

import asyncio

from twisted.internet.defer import CancelledError, Deferred

from serfd.base.errors import NodeStopped
from serfd.system.tasks import Tasks
from tests.plugins.agents import agent_in


async def wait_for(awaited, steps):
    try:
        steps.append(await awaited)
    except CancelledError:
        steps.append("cancelled")
        raise
    return "returned"


def test_the_result_comes_when_the_task_no_longer_counts():
    tasks, awaited, steps = Tasks(), Deferred[str](), list[object]()
    ended = tasks.start(wait_for(awaited, steps), "Waiting")
    ended.addCallback(lambda result: steps.extend([result, bool(tasks)]))
    assert tasks
    awaited.callback("fired")
    assert steps == ["fired", "returned", False]


def test_an_error_is_logged_at_once_and_spares_the_other_tasks(caplog):
    tasks, awaited, steps = Tasks(), Deferred[str](), list[object]()
    tasks.start(wait_for(Deferred(), steps), "Waiting")
    tasks.start(wait_for(awaited, steps), "Counting").addCallback(steps.append)
    awaited.errback(TypeError("no number"))
    assert caplog.messages == ["Counting failed"]
    assert "TypeError: no number" in caplog.records[0].details.getTraceback()
    assert steps == [None]
    assert tasks


def test_the_stop_of_the_node_is_no_error(caplog):
    tasks, awaited = Tasks(), Deferred[str]()
    tasks.start(wait_for(awaited, []), "Waiting")
    awaited.errback(NodeStopped("the agent is shutting down"))
    assert not tasks
    assert caplog.messages == []


def test_a_cancellation_is_quiet_and_spares_a_task_that_it_starts(caplog):
    tasks, steps = Tasks(), list[object]()
    first = tasks.start(wait_for(Deferred(), steps), "Waiting")
    first.addCallback(lambda _: tasks.start(wait_for(Deferred(), steps), "Waiting again"))
    tasks.start(wait_for(Deferred(), steps), "Waiting")
    tasks.cancel()
    assert steps == ["cancelled", "cancelled"]
    assert tasks
    assert caplog.messages == []


def test_nothing_runs_after_the_end_of_the_block():
    awaited, steps = Deferred[str](), list[object]()
    with Tasks() as tasks:
        tasks.start(wait_for(Deferred(), steps), "Waiting")
    tasks.start(wait_for(awaited, steps), "Waiting")
    awaited.callback("fired")
    assert steps == ["cancelled"]


def test_a_task_whose_first_step_closes_its_owner_is_cancelled():
    tasks, steps = Tasks(), list[object]()

    async def give_up():
        tasks.close()
        await wait_for(Deferred(), steps)

    tasks.start(give_up(), "Giving up")
    assert steps == ["cancelled"]


def test_a_task_of_a_plugin_may_use_asyncio_and_its_error_is_counted(serf_cluster, monkeypatch):
    cluster = serf_cluster(1)
    agent, counted = agent_in(cluster, "keeper"), list[str]()
    monkeypatch.setattr(agent, "failed", counted.append)

    async def count():
        await asyncio.sleep(1)
        raise TypeError("the password is no number")

    Tasks.in_plugin(agent).start(count(), "Counting")
    cluster.run(2)
    assert counted == ["Counting failed: TypeError"]
