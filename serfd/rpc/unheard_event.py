"""Finds out whether an event that this node has just sent is meant for members out of reach."""

from serfd.agent.agent import Agent
from serfd.agent.view.may_act import has_lost_several
from serfd.base.unheard import ALONE, CUT_OFF
from serfd.client.envelopes import PREFIX
from serfd.events import Trust
from serfd.protocol.serf.choices import chosen_among


def why_unheard(agent: Agent, wire_name: str) -> str:
    """Return `CUT_OFF` or `ALONE`; empty if another member may get the event, or none needs it."""
    situation = agent.outages.situation()
    if situation.trust is Trust.ISOLATED:
        is_cut_off = has_lost_several(situation)
    elif agent.table.anyone_else:
        return ""
    else:
        # After a restart, only the stored members show that this node has had a cluster.
        missing = agent.outages.missing_members()
        if not missing and situation.trust is not Trust.JOINING:
            return ""
        # Those that went while others were in reach are no sign that this node is cut off.
        doubted = [it for it in missing if not agent.outages.is_certainly_missing(it.name)]
        is_cut_off = len(doubted) > 1
    if wire_name.startswith(PREFIX):
        members = (*agent.members(), *agent.outages.missing_members())
        if chosen_among(members, wire_name) == {agent.name}:
            return ""
    return CUT_OFF if is_cut_off else ALONE
