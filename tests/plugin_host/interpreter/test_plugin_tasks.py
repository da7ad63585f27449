"""asyncio in hooks, on virtual time."""

import textwrap

import pytest

from tests.plugin_host.conftest import HEADER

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


MAKERS = [
    "asyncio.Task(work(), loop=loop)",
    "asyncio.tasks.Task(work())",
    "type('Own', (asyncio.Task,), {})(work())",
    "contextvars.Context().run(loop.create_task, work())",
    "loop.create_task(work(), context=contextvars.Context())",
    "await agent.in_thread(lambda: asyncio.run_coroutine_threadsafe(work(), loop))",
    "agent.reactor.callLater(1, lambda: loop.create_task(work()))",
    "asyncio.Task(work(), loop=loop, eager_start=True)",
]


@pytest.mark.parametrize("both_modes", [True], indirect=True)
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
