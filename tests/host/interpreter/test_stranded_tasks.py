"""The log names a task on a loop that nothing runs, and no task that may yet run."""

import asyncio
import logging

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

PLUGIN = """\
import asyncio
from serfd.hooks import hookimpl
{top}
@hookimpl
{define} user_event(agent):
    {body}
"""
CREATE = "asyncio.get_event_loop().create_task(asyncio.sleep(0))"


@pytest.fixture
def default_loop():
    with asyncio.Runner() as runner:
        yield runner.get_loop()


@pytest.fixture
def warned_lines(default_loop, serf_cluster, tmp_path, caplog):
    """Return a function that calls a hook twice, and returns the lines of which the log warns."""

    def run(body, *, top="", define="def"):
        file = tmp_path / "probe.py"
        file.write_text(PLUGIN.format(top=top, define=define, body=body))
        cluster = serf_cluster(1)
        cluster.load(file)
        for _ in range(2):
            cluster.user_event("go")
        cluster.run(10)
        warnings = [each for each in caplog.messages if "async def" in each]
        return [int(each.partition("probe.py:")[2].partition(":")[0]) for each in warnings]

    return run


@pytest.mark.parametrize(
    "body",
    [
        CREATE,
        "asyncio.ensure_future(asyncio.sleep(0))",
        "asyncio.gather(asyncio.sleep(0), asyncio.sleep(0))",
    ],
)
def test_the_task_of_a_plain_hook_gets_one_warning(warned_lines, body):
    assert warned_lines(body) == [6]


def test_a_task_of_the_import_gets_a_warning(warned_lines):
    assert warned_lines("pass", top=CREATE) == [3]


def test_a_loop_from_the_import_does_not_run_in_an_async_hook_either(warned_lines):
    body = "await agent.sleep(0.1); loop.create_task(asyncio.sleep(0))"
    assert warned_lines(body, top="loop = asyncio.get_event_loop()", define="async def") == [6]


def test_the_remedy_ends_the_warning(warned_lines):
    assert warned_lines(CREATE, define="async def") == []


@pytest.mark.parametrize(
    "body",
    [
        f"{CREATE}.cancel()",
        "asyncio.run(asyncio.sleep(0))",
        f"asyncio.get_event_loop().run_until_complete({CREATE})",
        f"agent.reactor.callLater(0.5, asyncio.get_event_loop().run_until_complete, {CREATE})",
        "own = asyncio.new_event_loop(); task = own.create_task(asyncio.sleep(0)); "
        "agent.reactor.callLater(5, lambda: (own.run_until_complete(task), own.close()))",
    ],
    ids=["cancelled", "asyncio.run", "run at once", "run soon", "private loop"],
)
def test_a_task_that_the_plugin_looks_after_gets_no_warning(warned_lines, body):
    assert warned_lines(body) == []


OWN_LOOPS = """\
import asyncio, threading
from serfd.hooks import hookimpl

done, may_run = [], threading.Event()

async def work(name):
    done.append(await asyncio.sleep(0, name))

def run_late(loop, task):
    may_run.wait(60)
    loop.run_until_complete(task)
    loop.close()

@hookimpl
def start():
    global thread
    default = asyncio.get_event_loop()
    default.run_until_complete(default.create_task(work("default loop")))
    default.close()
    own = asyncio.new_event_loop()
    thread = threading.Thread(target=run_late, args=(own, own.create_task(work("thread"))))
    thread.start()

@hookimpl
async def user_event():
    await asyncio.create_task(work("async hook"))
"""


def test_a_plain_hook_may_close_the_default_loop_and_hand_another_to_a_thread(
    serf_cluster, tmp_path, caplog, request
):
    asyncio.set_event_loop(asyncio.new_event_loop())
    request.addfinalizer(lambda: asyncio.set_event_loop(None))
    (file := tmp_path / "probe.py").write_text(OWN_LOOPS)
    cluster = serf_cluster(1)
    plugin = cluster.load(file)
    cluster.user_event("go")
    cluster.run(10)
    plugin.may_run.set()
    plugin.thread.join(60)
    assert plugin.done == ["default loop", "async hook", "thread"]
    assert [it.message for it in caplog.records if it.levelno >= logging.WARNING] == []
