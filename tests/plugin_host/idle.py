"""A plugin without hooks, whose agent a test uses."""

from serfd.hooks import Agent


class Idle:
    def __init__(self, agent: Agent) -> None:
        self.agent = agent
