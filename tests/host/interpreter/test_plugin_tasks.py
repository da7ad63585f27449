"""asyncio in hooks, on virtual time."""

import sys
import textwrap

import pytest

from tests.host.conftest import HEADER

pytestmark = pytest.mark.usefixtures("both_modes")


@pytest.fixture
def run(serf_cluster, tmp_path):
    """Run the body of a hook; return the cluster, and what the hook has appended to `seen`."""

    def run(body, define="async def"):
        file = tmp_path / "probe.py"
        head = f"{HEADER}import asyncio\nseen = []\n@hookimpl\n{define} user_event(agent):\n"
        file.write_text(head + textwrap.indent(textwrap.dedent(body), "    "))
        cluster = serf_cluster(2)
        plugin = cluster.load(file)
        with cluster.errors_allowed():
            cluster.user_event("go")
        return cluster, plugin.seen

    return run


def test_deferreds_and_asyncio_mix_on_virtual_time(run):
    _, seen = run("""
        async def both():
            await agent.sleep(1)
            return await asyncio.sleep(2, "both")
        began = agent.uptime
        seen.append(await asyncio.gather(both(), agent.sleep(2), asyncio.to_thread(len, "ab")))
        async with asyncio.TaskGroup() as group:
            group.create_task(both())
            group.create_task(agent.sleep(7))
        seen.append(round(agent.uptime - began, 3))
    """)
    assert seen == [["both", None, 2], 10]


@pytest.mark.parametrize(
    "wait", ["async with asyncio.timeout(5): await never", "await asyncio.wait_for(never, 5)"]
)
def test_a_timeout_of_asyncio_cancels_a_deferred(run, wait):
    _, seen = run(f"""
        never = Deferred(lambda _: seen.append("cancelled"))
        try:
            {wait}
        except TimeoutError:
            seen.append("timeout")
    """)
    assert seen == ["cancelled", "timeout"]


def test_cancelling_a_deferred_cancels_the_task_that_awaits_it(run):
    cluster, seen = run("""
        task = asyncio.ensure_future(never := Deferred())
        await asyncio.sleep(1)
        never.cancel()
        seen.append(task.cancelled())
    """)
    assert (seen, cluster.stats().errors) == ([True], 0)


@pytest.mark.parametrize("sleep", ["asyncio.sleep", "agent.sleep"])
def test_hook_timeout_cancels_whatever_is_awaited(run, sleep):
    cluster, seen = run(f"""
        try: await {sleep}(3600)
        except asyncio.CancelledError: seen.append("cancelled")
    """)
    assert (seen, cluster.stats().timeouts) == (["cancelled"], 1)


def test_tasks_and_timers_end_with_their_plugin(run):
    cluster, seen = run("""
        async def forever():
            try: await asyncio.Event().wait()
            finally: seen.append(await asyncio.sleep(0.5, "cleaned up"))
        asyncio.create_task(forever())
        asyncio.get_running_loop().call_later(20, seen.append, "timer")
    """)
    assert seen == []
    cluster.unload()
    assert seen == ["cleaned up"]
    cluster.run(30)
    assert seen == ["cleaned up"]


def test_an_error_of_a_task_counts_unless_it_is_awaited(run):
    cluster, _ = run("""
        async def fail(why): raise ValueError(why)
        handled = asyncio.create_task(fail("handled"))
        await asyncio.sleep(5)
        await asyncio.gather(handled, return_exceptions=True)
        seen.append(asyncio.create_task(fail("kept")))
    """)
    assert cluster.stats().errors == 1
    assert cluster.stats().last_error == "task fail() of user_event('go'): ValueError: kept"


@pytest.mark.parametrize(("awaited_after", "errors"), [(29.5, 0), (30.5, 1)])
def test_the_creator_of_a_task_has_30_seconds_to_await_its_error(run, awaited_after, errors):
    cluster, _ = run(f"""
        async def fail(): raise ValueError
        async def creator():
            task = asyncio.create_task(fail())
            await asyncio.sleep({awaited_after})
            await asyncio.gather(task, return_exceptions=True)
        seen.append(asyncio.create_task(creator()))
    """)
    with cluster.errors_allowed():
        cluster.run(40)
    assert cluster.stats().errors == errors


def test_a_plain_hook_can_still_run_a_loop_of_its_own(run):
    cluster, seen = run(
        "seen.append(asyncio.run(asyncio.sleep(0, 7))); asyncio.get_running_loop()", "def"
    )
    assert seen == [7]
    assert "async def" in cluster.stats().last_error


@pytest.mark.parametrize(
    "blocking",
    [
        "asyncio.run(work())",
        "with asyncio.Runner() as runner: runner.run(work())",
        "loop = asyncio.new_event_loop(); loop.run_until_complete(work()); loop.close()",
        "loop = asyncio.get_event_loop(); loop.run_until_complete(work()); loop.close()",
    ],
)
def test_an_async_hook_can_still_run_a_loop_of_its_own(run, blocking):
    _, seen = run(f"""
        async def work():
            seen.extend(await asyncio.gather(asyncio.sleep(0.001, "inner")))
        task = asyncio.current_task()
        {blocking}
        seen.append(await asyncio.sleep(1, asyncio.current_task() is task))
    """)
    assert seen == ["inner", True]


@pytest.mark.parametrize(
    "loop",
    [
        "loop = asyncio.new_event_loop(); asyncio.set_event_loop(loop)",
        "loop = asyncio.get_event_loop()",
    ],
)
@pytest.mark.parametrize(
    "blocking",
    [
        "loop.run_until_complete(asyncio.gather(work(1), asyncio.gather(work(2))))",
        "loop.run_until_complete(asyncio.wait_for(asyncio.gather(work(1), work(2)), 30))",
        "loop.run_until_complete(asyncio.wait([asyncio.ensure_future(work(n)) for n in (1, 2)]))",
        "for n in (1, 2): loop.run_until_complete(asyncio.ensure_future(work(n)))",
    ],
)
def test_the_tasks_that_a_hooks_own_loop_waits_for_run_there(run, loop, blocking):
    cluster, seen = run(f"""
        async def work(number):
            await asyncio.sleep(0)
            seen.append((number, asyncio.get_running_loop() is shared))
        shared = asyncio.get_running_loop()
        other = asyncio.create_task(work(3))
        {loop}
        {blocking}
        loop.close(), asyncio.set_event_loop(None)
        await asyncio.gather(other, agent.sleep(1))
    """)
    assert (seen, cluster.stats().errors) == ([(1, False), (2, False), (3, True)], 0)


@pytest.mark.parametrize(
    "blocking",
    [
        "loop.run_until_complete(done)",
        "asyncio.ensure_future(stop()); loop.run_forever()",
    ],
)
def test_a_hooks_own_loop_that_names_no_task_gets_all_new_ones(run, blocking):
    _, seen = run(f"""
        async def work(): done.set_result("done")
        async def stop(): await asyncio.sleep(0); loop.stop()
        loop, done = asyncio.new_event_loop(), asyncio.Future()
        asyncio.ensure_future(work())
        {blocking}
        seen.append(done.result()), loop.close()
    """)
    assert seen == ["done"]


def test_a_task_on_a_hooks_own_loop_returns_raises_and_is_cancelled_as_usual(run):
    cluster, seen = run("""
        async def fail(): raise KeyError("lost")
        async def cancel(): slow.cancel()
        early, slow = (asyncio.ensure_future(asyncio.sleep(60)) for _ in range(2))
        early.cancel()
        works = asyncio.sleep(0, 7), fail(), early, slow, cancel()
        loop = asyncio.new_event_loop()
        results = loop.run_until_complete(asyncio.gather(*works, return_exceptions=True))
        seen.extend([results[0], *(type(each).__name__ for each in results[1:4])])
        seen.extend([slow.cancelled(), asyncio.all_tasks(loop)]), loop.close()
    """)
    assert seen == [7, "KeyError", "CancelledError", "CancelledError", True, set()]
    assert cluster.stats().errors == 0


def test_on_a_hooks_own_loop_asyncio_knows_only_the_tasks_that_the_hook_has_made(run):
    cluster, seen = run("""
        async def work(number):
            for _ in range(2):
                seen.append(asyncio.current_task() is tasks[number])
                seen.append(asyncio.all_tasks() == set(tasks))
                await asyncio.sleep(0)
        hook, loop = asyncio.current_task(), asyncio.new_event_loop()
        tasks = [asyncio.ensure_future(work(number)) for number in range(2)]
        loop.run_until_complete(asyncio.gather(*tasks)), loop.close()
        seen.append(asyncio.current_task() is hook and not asyncio.all_tasks() & set(tasks))
    """)
    assert (seen, cluster.stats().errors) == ([True] * 9, 0)


def test_timeouts_and_task_groups_cancel_a_task_on_a_hooks_own_loop(run):
    cluster, seen = run("""
        async def fail(): raise KeyError("lost")
        async def work():
            try:
                async with asyncio.timeout(0): await asyncio.Event().wait()
            except TimeoutError: seen.append(task.cancelling())
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
                    await asyncio.Event().wait()
            except* KeyError: seen.append(asyncio.current_task() is task)
        loop, task = asyncio.new_event_loop(), asyncio.ensure_future(work())
        loop.run_until_complete(task), loop.close()
    """)
    assert (seen, cluster.stats().errors) == ([0, True], 0)


def test_a_task_on_a_hooks_own_loop_has_the_private_state_that_anyio_reads(run):
    _, seen = run("""
        async def look():
            seen.extend([waiting._loop is loop, waiting._fut_waiter is future])
            asyncio.current_task().cancel()
            seen.append(asyncio.current_task()._must_cancel)
            future.set_result(None)
        async def wait(): await future
        loop = asyncio.new_event_loop()
        future, waiting = loop.create_future(), asyncio.ensure_future(wait())
        loop.run_until_complete(asyncio.gather(waiting, look(), return_exceptions=True))
        loop.close()
    """)
    assert seen == [True, True, True]


MAKERS = [
    "asyncio.Task(work(), loop=loop)",
    "asyncio.tasks.Task(work())",
    "type('Own', (asyncio.Task,), {})(work())",
    "contextvars.Context().run(loop.create_task, work())",
    "loop.create_task(work(), context=contextvars.Context())",
    "await agent.in_thread(lambda: asyncio.run_coroutine_threadsafe(work(), loop))",
    "agent.reactor.callLater(1, lambda: loop.create_task(work()))",
]
if sys.version_info >= (3, 12):
    MAKERS.append("asyncio.Task(work(), loop=loop, eager_start=True)")


@pytest.mark.parametrize("make", MAKERS)
def test_however_a_task_is_made_it_can_await_the_agent_and_ends_with_its_plugin(run, make):
    cluster, seen = run(f"""
        import contextvars
        async def work():
            seen.append(await agent.sleep(1) or isinstance(asyncio.current_task(), asyncio.Task))
            try: await asyncio.Event().wait()
            except asyncio.CancelledError: seen.append("cancelled")
        loop = asyncio.get_running_loop()
        {make}
        await asyncio.sleep(0.1)
        seen.append(isinstance(asyncio.current_task(), asyncio.Task))
    """)
    cluster.run(3)
    cluster.unload()
    assert seen == [True, True, "cancelled"]


def test_the_callback_of_a_socket_belongs_to_its_plugin(run):
    cluster, _ = run("""
        import socket
        ours, theirs = socket.socketpair()
        loop = asyncio.get_running_loop()
        def readable():
            loop.remove_reader(ours), ours.close()
            raise ValueError("no such luck")
        loop.add_reader(ours, readable)
        theirs.close()
        await asyncio.sleep(1)
    """)
    assert cluster.stats().last_error == "user_event('go'): ValueError: no such luck"


def test_virtual_time_waits_for_a_real_socket(run):
    _, seen = run("""
        import socket, threading
        ours, theirs = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=ours)
        threading.Timer(0.05, theirs.send, [b"late"]).start()
        seen.append(await asyncio.wait_for(reader.read(4), 0.2))
        writer.close(), theirs.close()
    """)
    assert seen == [b"late"]
