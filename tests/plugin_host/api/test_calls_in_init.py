"""A plugin's `__init__` may keep the agent's methods, although some work only from its start on."""

import gc

import pytest

from tests.plugin_host.hosting import start, turns

pytestmark = pytest.mark.usefixtures("both_modes")

KEEPS = """
import asyncio
from serfd.hooks import HttpAnswer, HttpRequest

class Plugin:
    def __init__(self, agent):
        self.seen = agent._agent.seen
        self.as_task = agent.as_task
        self.ask_plugin = agent.ask_plugin

    @hookimpl
    def user_event(self):
        self.as_task(self.work())

    async def work(self):
        await asyncio.sleep(0)
        answer = await self.ask_plugin("a", HttpRequest("GET", "/", "", {}))
        self.seen.append(answer.body)

    @hookimpl
    def http_request(self):
        return HttpAnswer(200, "text/plain", b"hello")
"""
CALLS = """
from twisted.internet.protocol import Factory
from serfd.hooks import HttpRequest

async def work(): ...

class Plugin:
    def __init__(self, agent):
        agent.{call}
"""


def test_methods_that_were_kept_work_once_the_plugin_runs(agent, clock, host, plugins):
    plugins.write("a", KEEPS)
    start(host, plugins, "a")
    agent.user_event_happens()
    turns(clock)
    assert agent.seen == [b"hello"]


@pytest.mark.parametrize(
    "call",
    [
        "as_task(work())",
        "listen('127.0.0.1:0', Factory())",
        "listen_udp('127.0.0.1:0', print)",
        "ask_plugin('b', HttpRequest('GET', '/', '', {}))",
    ],
)
def test_a_call_is_refused_with_advice(call, plugins, recwarn):
    plugins.write("a", CALLS.format(call=call))
    method = call.partition("(")[0]
    error = plugins.error("a")
    assert f"agent.{method}() was called before the plugin has started" in error
    assert "call it in the hook start" in error
    gc.collect()
    assert not recwarn.list
