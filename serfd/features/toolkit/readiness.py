"""Whether a node is a working member of its cluster, for health checks."""

from serfd.agent.cluster_view import ClusterView
from serfd.events import Status


def why_not_ready(agent: ClusterView, *, members_min: int = 1) -> str:
    """Return why this node is not ready, or an empty string if it is.

    It is ready if it is alive, trusts its view, and sees `members_min` living members, itself
    included.
    """
    me = agent.me.status
    if me is not Status.ALIVE:
        return f"this node is {me.text}"
    if not agent.trust:
        return agent.trust.reason
    alive = agent.status_counts()[Status.ALIVE]
    if alive < members_min:
        return f"{alive} members are alive, expected at least {members_min}"
    return ""
