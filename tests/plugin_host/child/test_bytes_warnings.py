"""A plugin that takes a payload for a string is told so, with its line."""

import re

import pytest

pytestmark = pytest.mark.daemon

PLUGIN = """\

from serfd.hooks import hookimpl
library = {"__name__": "library"}
exec("def compare(value): return value == 'v2'", library)

@hookimpl
def start(agent):
    agent.user_event("deploy", "v2")
    agent.user_event("deploy", b"caf\\xe9")

@hookimpl
def user_event(agent, event):
    library["compare"](event.payload)
    is_wrong = event.payload == "v2"
    wrong = f"{event.payload}"
    agent.logger.info("got %a, %s.", event.text, type(event.payload) is bytes)
"""


@pytest.mark.parametrize("own_process", [False, True])
def test_each_of_its_own_lines_gets_one_warning(agents, tmp_path, own_process):
    (tmp_path / "probe.py").write_text(PLUGIN)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"probe": {"own_process": own_process}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("got 'v2', True.")
    agent.wait_for_log("got 'caf\\udce9', True.")
    places = re.findall(r"([^/ ]+): \S*BytesWarning", agent.log())
    assert places == ["probe.py:14", "probe.py:15"]


WITH_WORKERS = """\
import asyncio, multiprocessing
from concurrent.futures import ProcessPoolExecutor
from serfd.hooks import hookimpl
library = {"__name__": "library"}
exec("def compare(value): return value == 'v2'", library)

def work(value):
    return library["compare"](value)

@hookimpl
async def start(agent):
    try:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            result = await asyncio.wrap_future(pool.submit(work, b"v2"))
    except Exception as error:
        result = repr(error)
    agent.logger.info("the worker says %s.", result)
"""


@pytest.mark.parametrize("own_process", [False, True])
def test_a_worker_starts_and_warns_of_no_library(agents, tmp_path, own_process):
    (tmp_path / "probe.py").write_text(WITH_WORKERS)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"probe": {"own_process": own_process}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("the worker says")
    assert "the worker says False." in agent.log()
    assert "BytesWarning" not in agent.log()
