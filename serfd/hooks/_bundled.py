"""What only the bundled plugins need. It is in no reference, and may change in any release.

A name moves to `serfd.hooks` when a guide teaches it. Everything here must also work in a plugin
with `own_process`, where `agent._agent` forwards to the daemon and only values travel.
"""

from collections.abc import Callable, Mapping

from serfd.agent.outages.rules import vanished
from serfd.agent.outages.values import UNMET
from serfd.agent.view import may_act
from serfd.agent.view.may_act import Situation
from serfd.host.plugin_agent import PluginAgent
from serfd.problems import Causes, due_to_any
from serfd.toolkit.remembered import Remembered

__all__ = [
    "UNMET",
    "Causes",
    "Remembered",
    "Situation",
    "due_to_any",
    "expect_service",
    "expected_instances",
    "may_act",
    "situation_of",
    "vanished",
]


def situation_of(agent: PluginAgent) -> Situation:
    """Return the facts by which the rules of `may_act` judge this member now."""
    # In a process of its own, the plugin has a copy of the members, and its trust belongs to that.
    return agent._agent.outages.situation()._replace(trust=agent.trust)


def expected_instances(agent: PluginAgent) -> Mapping[str, int]:
    """Return how many instances this member expects of each service, by its name in lower case."""
    return agent._agent.outages.expected


def expect_service(agent: PluginAgent, service: str) -> Callable[[], None]:
    """Expect an instance of a service, until the result is called or the plugin stops.

    The setting `expected_instances` has precedence.
    """
    return agent._while_running(lambda: agent._agent.expectations.expect(service))
