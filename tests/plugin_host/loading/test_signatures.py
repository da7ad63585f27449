"""A plugin's annotations may name classes that it has not imported."""

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

HEAD = """
from typing import TYPE_CHECKING
from serfd.hooks import hookimpl, keep_in_step
if TYPE_CHECKING:
    from serfd.hooks import Agent, Member
"""
PLUGINS = {
    "hook": """
@hookimpl
def start(agent: Agent) -> None:
    agent.logger.info("has run")
""",
    "hook with keywords": """
@hookimpl
def start(*, agent: Agent) -> None:
    agent.logger.info("has run")
""",
    "constructor": """
class Plugin:
    def __init__(self, agent: Agent) -> None:
        self.agent = agent
    @hookimpl
    def start(self):
        self.agent.logger.info("has run")
""",
    "keep_in_step": """
class Plugin:
    def __init__(self, agent):
        self.agent = agent
        keep_in_step(agent, self.update)
    def update(self, members: list[Member]) -> None:
        self.agent.logger.info("has run")
""",
    "listeners": """
@hookimpl
def start(agent):
    def tick(member: Member | None = None) -> Agent:
        agent.logger.info("has run")
    agent.follow(tick)
    agent.every(1, tick)
""",
}


@pytest.mark.parametrize("code", PLUGINS.values(), ids=PLUGINS)
def test_a_plugin_runs_with_imports_that_are_only_for_type_checkers(serf_cluster, tmp_path, code):
    (tmp_path / "typed.py").write_text(HEAD + code)
    cluster = serf_cluster(2)
    cluster.load(tmp_path / "typed.py")
    cluster.run(5)
    assert "has run" in cluster.log
