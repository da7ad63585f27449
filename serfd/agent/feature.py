"""`Feature`: the base class of the optional features, which `Agent` builds and calls by hooks."""

from typing import Self, cast

from serfd.agent.agent import Agent
from serfd.config.settings import Config


class Feature:
    """A feature's state on one node. Its methods with `hookimpl` implement `FeatureHooks`."""

    def __init__(self, agent: Agent, config: Config) -> None:
        """Only the features that are listed before this one exist yet."""
        self._agent = agent

    @classmethod
    def of(cls, agent: Agent) -> Self:
        """Return the agent's instance of this feature."""
        return cast(Self, agent.feature(cls.__name__))
