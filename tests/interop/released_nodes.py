"""Start daemons of earlier releases, and run their serfctl."""

import sys

import pytest

from tests.releases.sources import code_of
from tests.system.processes import SERFCTL, run


@pytest.fixture
def start_release(agents, tmp_path):
    def start(version, name, *options, config=None):
        source = code_of(version, tmp_path / version)
        agent = agents.prepare(
            "serfd", name, *options, config=config, env={"PYTHONPATH": str(source)},
            command=[sys.executable, "-m", "serfd.daemon"],
        )  # fmt: skip
        agents.launch(agent)
        assert version in agent.log()
        return agent

    return start


def serfctl(agent, command):
    name, *arguments = command.split()
    return run(SERFCTL, name, f"-rpc-addr={agent.rpc_addr}", *arguments)
