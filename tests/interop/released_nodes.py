"""Start daemons of the last release, and run serfctl."""

import sys

import pytest

from tests.end_to_end.processes import SERFCTL, run
from tests.releases.sources import LAST, last_release_in


@pytest.fixture
def start_release(agents, tmp_path):
    def start(name, *options, config=None):
        source = last_release_in(tmp_path / LAST)
        agent = agents.prepare(
            "serfd", name, *options, config=config, env={"PYTHONPATH": str(source)},
            command=[sys.executable, "-m", "serfd.daemon"],
        )  # fmt: skip
        agents.launch(agent)
        assert LAST in agent.log()
        return agent

    return start


def serfctl(agent, command):
    name, *arguments = command.split()
    return run(SERFCTL, name, f"-rpc-addr={agent.rpc_addr}", *arguments)
