"""The daemon replaces nothing in Python for a plugin that runs in it."""

import pytest

pytestmark = pytest.mark.daemon

PLUGIN = """
import asyncio, logging, signal, threading, warnings
from twisted.internet.task import LoopingCall
from serfd.hooks import hookimpl

@hookimpl
async def start(agent):
    await agent.sleep(0)
    names = [
        asyncio.run, asyncio.BaseEventLoop.run_forever, threading.Thread.start, LoopingCall.start,
        logging.basicConfig, logging.Logger.isEnabledFor, asyncio.Task,
    ]
    replaced = sum(hasattr(name, "__wrapped__") or "serfd" in name.__module__ for name in names)
    agent.logger.info("replaced %d, alarm %s.", replaced, signal.getsignal(signal.SIGALRM).name)
"""


@pytest.mark.parametrize(("own_process", "replaced"), [(False, 0), (True, 4)])
def test_only_a_plugins_own_process_is_adapted(agents, tmp_path, own_process, replaced):
    (tmp_path / "probe.py").write_text(PLUGIN)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"probe": {"own_process": own_process}}}
    agent = agents.start("serfd", "n1", config=config)
    agent.wait_for_log("alarm SIG_DFL.")
    assert f"replaced {replaced}," in agent.log()
