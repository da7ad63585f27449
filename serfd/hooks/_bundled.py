"""What only the bundled plugins need. It is in no reference, and may change in any release.

A name moves to `serfd.hooks` when a guide teaches it. Everything here must also work in a plugin
with `own_process`, where `agent._agent` forwards to the daemon and only values travel.
"""

from serfd.agent.view import may_act
from serfd.agent.view.may_act import Situation
from serfd.host.plugin_agent import PluginAgent
from serfd.problems import Causes, due_to_any

__all__ = ["Causes", "Situation", "due_to_any", "may_act", "situation_of"]


def situation_of(agent: PluginAgent) -> Situation:
    """Return the facts by which the rules of `may_act` judge this member now."""
    # In a process of its own, the plugin has a copy of the members, and its trust belongs to that.
    return agent._agent.outages.situation()._replace(trust=agent.trust)
