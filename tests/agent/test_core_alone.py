"""The plain `Agent` serves RPC and runs plugins, without any optional feature."""

import subprocess
import sys

import pytest
from twisted.internet.defer import Deferred

from serfd.agent.agent import Agent
from serfd.config.settings import Config
from serfd.plugin_host.host import PluginHost
from serfd.plugin_host.loader import Loader
from serfd.rpc.server import RpcFactory
from tests.agent.network import Network
from tests.rpc.client import OK, Client

DROP_IN = """
from serfd.hooks import hookimpl

failed = []

@hookimpl
def member_failed(members):
    failed.extend(member.name for member in members)
"""


def test_it_serves_join_and_members_and_tells_a_drop_in_of_a_failure(tmp_path):
    network = Network()
    agent, _ = network.agent("n1", "10.0.0.1")
    network.agent("n2", "10.0.0.2")
    assert type(agent) is Agent
    (tmp_path / "notes.py").write_text(DROP_IN)
    config = Config(drop_in_dir=str(tmp_path), own_process=False)
    [notes] = Loader(config, agent).load()
    host = PluginHost(agent, network, hook_timeout=config.hook_timeout)
    host.attach([notes])
    steps = []
    host.reload([notes]).addBoth(steps.append)
    client = Client(RpcFactory(agent, agent.log, auth="", clock=network)).shake_hands()

    def members():
        return {each["Name"]: each["Status"] for each in client.ask("members")[1]["Members"]}

    client.send({"Command": "join", "Seq": 1}, {"Existing": ["10.0.0.2"]})
    network.run(1)
    assert client.received() == [OK, {"Num": 1}]
    assert members() == {"n1": "alive", "n2": "alive"}
    assert notes.module.failed == []

    network.fail("10.0.0.2")
    network.run(30)
    assert notes.module.failed == ["n2"]

    async def stop():
        await host.stop()
        await agent.stop()

    Deferred.fromCoroutine(stop()).addBoth(steps.append)
    network.run(1)
    assert steps == [None, None]


@pytest.mark.slow
def test_the_node_and_its_rpc_import_no_feature():
    program = "import sys, serfd.agent.local_node, serfd.rpc.server; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "serfd.agent.agent" in loaded
    assert "serfd.features" not in loaded
