"""A program that an event's hook awaits has no default limit; all else keeps its limits."""

import asyncio
from dataclasses import dataclass
from math import inf

import pytest
from twisted.internet.defer import Deferred, gatherResults

from serfd.base.process_groups import group_name
from serfd.hooks import hookimpl, on_event
from serfd.protocol.serf.query_values import QueryParams
from serfd.system.subprocesses.process import ProcessResult
from serfd.system.timer import Timer
from serfd.testing import HookFailed, virtual_machine
from serfd.testing.virtual_machine import VirtualMachine
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator, notes


@dataclass
class Programs:
    """`["sleep", N]` on virtual time. As the real thing does, it ends at its limit."""

    ended: list

    def run(self, machine, argv, *, timeout, **_):
        clock = machine.reactor
        began = clock.seconds()

        def end(*, timed_out):
            own_end.cancel()
            limit.cancel()
            self.ended.append((argv[1], round(clock.seconds() - began)))
            if not result.called:
                result.callback(ProcessResult(-15 * timed_out, b"", b"", timed_out, 0))

        own_end = Timer(clock, lambda: end(timed_out=False))
        limit = Timer(clock, lambda: end(timed_out=True))
        own_end.set(float(argv[1]))
        limit.set(inf if timeout is None else timeout)
        result = Deferred(lambda _: limit.set(0))
        result.set_limit = limit.set
        result.pid = 2**22 + 1
        return result


@pytest.fixture(params=[True, False], ids=["own process", "in the daemon"])
def start(request, serf_cluster, monkeypatch):
    """Returns a function that loads `work` as the hook for the event `deploy`, and sends that."""
    programs = Programs([])
    monkeypatch.setattr(VirtualMachine, "run_program", lambda *it, **how: programs.run(*it, **how))
    cluster = serf_cluster(1)

    def start(work, **table):
        op = Operator(cluster)
        op.ended = programs.ended

        class Job:
            @on_event("deploy")
            def deploy(self, agent):
                return work(agent)

            @on_event("next")
            def following(self):
                op.done.append("next")

            @hookimpl
            def query(self, agent):
                return work(agent)

        cluster.load(Job, own_process=request.param, **table)
        op.send("v1", wait=0.1)
        op.send("n", name="next", wait=0.1)
        return op

    with cluster.errors_allowed():
        yield start
        cluster.close()


def sleep(agent, seconds=300, **how):
    return agent.run(["sleep", str(seconds)], **how)


async def directly(agent):
    await sleep(agent, check=True)


async def in_steps(agent):
    for _ in range(3):
        await agent.sleep(5)
        await sleep(agent, 95)


async def later(agent):
    running = sleep(agent)
    await agent.sleep(10)
    await running


async def gathered(agent):
    await asyncio.gather(sleep(agent), sleep(agent, 100))


async def in_a_group(agent):
    async with asyncio.TaskGroup() as group:
        group.create_task(directly(agent))


async def in_a_task(agent):
    await asyncio.wait_for(asyncio.create_task(directly(agent)), 1000)


async def as_completed(agent):
    for task in asyncio.as_completed([directly(agent)]):
        await task


async def by_twisted(agent):
    await gatherResults([sleep(agent), sleep(agent, 100)])


async def as_task(agent):
    await agent.as_task(directly(agent))


async def as_gathered_tasks(agent):
    await gatherResults([agent.as_task(directly(agent)), agent.as_task(in_steps(agent))])


def by_callbacks(agent):
    return sleep(agent, 100).addCallback(lambda _: sleep(agent, 200))


WAYS = directly, in_steps, later, gathered, in_a_group, in_a_task, as_completed, by_twisted, sleep
WAYS += as_task, as_gathered_tasks, by_callbacks


@pytest.mark.parametrize("work", WAYS)
def test_a_deploy_of_five_minutes_runs_to_its_end_and_holds_its_lane(start, work):
    op = start(work)
    op.wait(295)
    assert op.states() == {"v1": "running", "n": "waiting"}
    assert op.rows()["v1"]["script"] == "sleep"
    op.wait(10)
    assert op.states() == {"v1": "handled", "n": "handled"}


@pytest.mark.parametrize(
    ("how", "table", "seconds"),
    [({"timeout": 100}, {}, 100), ({}, {"hook_timeout": "200s"}, 200), ({"timeout": 60}, {}, 60)],
)
def test_a_written_limit_ends_the_program(start, how, table, seconds):
    op = start(lambda agent: sleep(agent, check=True, **how), **table)
    op.wait(210)
    assert (op.ended, op.states()) == ([("300", seconds)], {"v1": "failed", "n": "handled"})


def test_the_hook_can_end_its_program(start):
    async def work(agent):
        async with asyncio.timeout(45):
            await sleep(agent)

    op = start(work)
    op.wait(50)
    assert (op.ended, op.done) == ([("300", 45)], ["next"])


def test_only_the_time_outside_programs_counts(start):
    async def work(agent):
        await asyncio.gather(*(sleep(agent, 100) for _ in range(5)))
        await asyncio.Event().wait()

    op = start(work)
    op.wait(128)
    assert op.states()["v1"] == "running"
    op.wait(4)
    assert op.states() == {"v1": "failed", "n": "handled"}


async def serve(agent):
    await sleep(agent, timeout=None)


@pytest.mark.parametrize(
    "begin",
    [
        lambda agent: asyncio.create_task(serve(agent)),
        lambda agent: agent.as_task(serve(agent)).addErrback(print),
        lambda agent: sleep(agent, timeout=None),
    ],
)
def test_a_program_in_the_background_does_not_suspend_a_hung_hooks_limit(start, begin):
    async def work(agent):
        _kept = begin(agent)
        await asyncio.Event().wait()

    op = start(work)
    op.wait(31)
    assert (op.states(), op.ended) == ({"v1": "failed", "n": "handled"}, [])
    op.wait(300)
    assert op.ended == [("300", 300)]


@pytest.mark.parametrize(("how", "seconds"), [({}, 70), ({"timeout": 40}, 40)])
def test_what_a_hook_leaves_behind_holds_no_lane_and_has_its_limit(start, how, seconds):
    async def work(agent):
        sleep(agent, **how).addCallback(str)
        await agent.sleep(10)

    op = start(work)
    op.wait(11)
    assert op.done == ["next"]
    op.wait(100)
    assert op.ended == [("300", seconds)]


def test_a_timer_keeps_its_limit(start):
    def work(agent):
        agent.later(0, directly, agent)

    op = start(work)
    op.wait(100)
    assert (op.ended, op.done) == ([("300", 30)], ["next"])


def test_a_query_keeps_its_limit(start):
    op = start(directly)
    op.cluster.simulation.query("n1", "load", params=QueryParams(timeout=2))
    op.wait(10)
    assert op.ended == [("300", 2)]


@pytest.mark.parametrize("work", [directly, in_steps])
def test_a_program_without_a_limit_that_holds_up_events_is_a_warning(start, work):
    op = start(work)
    op.wait(120)
    (problem,) = op.cluster.problems()
    assert (problem.subject, "timeout=" in problem.remedy) == ("job queue", True)
    op.wait(200)
    assert op.cluster.problems() == []


def test_a_wait_within_a_written_limit_is_only_a_note(start):
    op = start(lambda agent: sleep(agent, timeout=600))
    op.wait(200)
    assert (op.cluster.problems(), len(notes(op))) == ([], 1)
    op.wait(200)


class Panic(BaseException):
    pass


@pytest.mark.parametrize("error", [Panic("in a library"), SystemExit("in a library")])
def test_an_unusual_exception_is_the_hooks_failure_at_once(start, error):
    async def work(agent):
        await agent.sleep(1)
        raise error

    op = start(work)
    op.wait(2)
    assert op.states() == {"v1": "failed", "n": "handled"}
    assert "in a library" in op.rows()["v1"]["error"]


def test_a_hanging_program_fails_a_users_test_instead_of_hanging_it(serf_cluster, monkeypatch):
    class Job:
        @on_event("deploy")
        async def deploy(self, agent):
            await agent.run(["sleep", "1000"])

    monkeypatch.setattr(virtual_machine, "PROGRAM_WAIT_MAX", 0.2)
    cluster = serf_cluster(1)
    cluster.load(Job)
    with pytest.raises(HookFailed, match=r"sleep was ended after 0\.2 s"):
        cluster.user_event("deploy")


@pytest.mark.parametrize(
    ("group", "seconds", "result"),
    [
        (group_name(2**22 + 1), 100, "unfinished"),
        (group_name(2**22 + 1), 3, "succeeded"),
        (group_name(2**22 + 2), 100, "succeeded"),
        (f"{2**22 + 1} 1 'another host'", 100, "succeeded"),
    ],
    ids=["the program", "one that soon ends", "another group", "another host"],
)
def test_only_a_program_that_holds_up_its_own_wait_is_told_so(start, group, seconds, result):
    op = start(lambda agent: agent.run(["sleep", str(seconds)]))
    wait = Client(op.cluster).wait("next", caller=group, timeout=600)
    assert wait.result == result
    assert wait.records[-1].get("Blocked") == (["job"] if result == "unfinished" else None)
    assert (wait.seconds < 10) == (result == "unfinished" or seconds == 3)
    op.wait(seconds)
    assert op.done == ["next", "next"]


def test_with_once_a_program_s_wait_ends_soon_too(serf_cluster, monkeypatch):
    programs = Programs([])
    monkeypatch.setattr(VirtualMachine, "run_program", lambda *it, **how: programs.run(*it, **how))
    callers = []

    class Job:
        @on_event("deploy")
        def deploy(self, agent):
            callers.append(agent.name)
            return agent.run(["sleep", "100"])

        @on_event("next")
        def following(self):
            pass

    cluster = serf_cluster(3)
    cluster.load(Job, on=cluster.names, once=True)
    op = Operator(cluster)
    op.send("v1", wait=5)
    wait = Client(cluster, callers[0]).wait("next", caller=group_name(2**22 + 1), timeout=600)
    assert (wait.result, wait.records[-1]["Blocked"]) == ("unfinished", ["job"])
    assert wait.seconds < 10
    op.wait(100)
