"""A plugin uses `multiprocessing` as any program does."""

import os
import signal

import pytest

from tests.end_to_end.processes import free_port, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

PACKAGE = """
import asyncio, logging, multiprocessing, time
from concurrent.futures import ProcessPoolExecutor
from twisted.internet.protocol import Factory
from serfd.hooks import hookimpl
from .sums import square

def doubled_square(number):
    logging.getLogger("serfd.plugins.work").warning("a worker may log")
    return 2 * square(number)

def nested(method):
    with multiprocessing.get_context(method).Pool(1) as pool:
        return pool.apply(doubled_square, [2])

async def use(method):
    context, loop = multiprocessing.get_context(method), asyncio.get_running_loop()
    with ProcessPoolExecutor(1, context) as pool:
        found = [await loop.run_in_executor(pool, *call) for call in
                 ([square, 3], [doubled_square, 3], [nested, "spawn"])]
    worker = context.Process(target=time.sleep, args=[60])
    worker.start()
    worker.terminate()
    await asyncio.to_thread(worker.join)
    return [*found, worker.exitcode]

@hookimpl
def start(agent):
    agent.listen(f"127.0.0.1:{PORT}", Factory())
    agent.logger.info("listening")

@hookimpl
async def user_event(event, agent):
    if event.name == "linger":
        worker = multiprocessing.get_context("fork").Process(target=time.sleep, args=[60])
        worker.start()
        agent.logger.info("lingering: %d", worker.pid)
    else:
        agent.logger.info("%s: %s", event.name, await use(event.name))
"""


@pytest.mark.parametrize("own_process", [False, True])
def test_workers_run_the_plugins_functions_and_keep_nothing_of_serfd(agents, tmp_path, own_process):
    (folder := tmp_path / "work").mkdir()
    (folder / "__init__.py").write_text(f"PORT = {free_port()}{PACKAGE}")
    (folder / "sums.py").write_text("def square(number): return number * number")
    plugins = {"work": {"own_process": own_process}}
    config = {"log_level": "INFO", "plugin_dirs": [str(tmp_path)], "plugins": plugins}
    agent = agents.start("serfd", "n1", config=config)
    for method in ("fork", "forkserver", "spawn"):
        with agent.client() as client:
            client.event(method, coalesce=False)
        until(method, lambda method=method: f"{method}: [" in agent.log() or "[ERR]" in agent.log())
        assert f"work: {method}: [9, 18, 8, -{signal.SIGTERM}]" in agent.log()
    with agent.client() as client:
        client.event("linger", coalesce=False)
    agent.wait_for_log("lingering: ")
    worker = int(agent.log().partition("lingering: ")[2].split()[0])
    try:
        agent.kill()
        agent.restart()  # on the same ports
        until("the plugin listens again", lambda: agent.log().count("work: listening") == 2)
    finally:
        if not own_process:  # otherwise it has ended with the plugin's process
            os.kill(worker, signal.SIGKILL)
