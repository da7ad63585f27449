"""Tells an alert that serfd has given up from one whose problem is over.

n3 has the only database, and dies. Later serfd forgets n3, as it does after a written
`reconnect_timeout`. Nothing is down any more in its view, but nobody has repaired anything.
"""

from serfd.hooks import Agent
from serfd.hooks._bundled import has_lost_sight_of, is_alive

from ..alert import INSTANCE, MEMBER, RESOURCE, SERVICE, Alert


def is_unwatched(agent: Agent, alert: Alert) -> bool:
    """Whether an alert is no longer found only because this node has forgotten a dead host."""
    if alert.name == SERVICE:
        instances = agent.services(alert.labels.get("service", ""))
        is_serving = any(instance.is_healthy for instance in instances)
        hosts = [] if is_serving else alert.absent_members
    elif alert.name == RESOURCE:
        has_candidate = any(is_alive(agent.member(name)) for name in alert.members)
        hosts = [] if has_candidate else alert.members
    else:
        hosts = alert.members if alert.name in (MEMBER, INSTANCE) else []
    return any(has_lost_sight_of(agent, name) for name in hosts)
