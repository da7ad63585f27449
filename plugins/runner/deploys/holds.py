"""Decides whether a member that starts must keep a service out of use.

n3 is down while n1 and n2 get version 2. It joins before its plugins start, so the hold must be in
place before it gossips. Otherwise n1 would send requests to version 1 until the plugin has started.
"""

from serfd.hooks import Agent

from ..jobs import Job
from ..timing import HOLD_TIME
from .deploy_store import DeployStore
from .withdrawals import Withdrawals


def hold_before_gossip(agent: Agent, store: DeployStore) -> None:
    """Withdraw the services that may have missed a deploy; `CatchUp` ends these holds later."""
    if is_added_by_reload(agent, store):
        return
    withdrawals = Withdrawals(agent, store.jobs)
    for name, job in store.jobs.items():
        has_service = store.installed(job.service).id or withdrawals.instances(job.service)
        if has_service and may_have_missed(agent, job, store, seconds_away=store.seconds_stopped):
            withdrawals.hold(name)


def is_added_by_reload(agent: Agent, store: DeployStore) -> bool:
    """Whether the plugin is new on a member that has been running, and so was not away."""
    return agent.uptime > HOLD_TIME and not store.records()


def may_have_missed(agent: Agent, job: Job, store: DeployStore, *, seconds_away: float) -> bool:
    """Whether others may have run a job with `converge` that is also meant for this member."""
    if not (job.converge and job.selects(agent.me)):
        return False
    records = store.of(job.service)
    meant_for = {name for record in records for name in (*record.parts, *record.left_out)}
    # Each member of a deploy waits for both of these times, so no deploy is shorter.
    return seconds_away >= job.drain_delay + job.healthy_for and meant_for != {agent.name}
