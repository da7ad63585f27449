"""Audits what drains and deploys promise, by the samples in a `deploys.Log`."""

from itertools import pairwise

from serfd.sim.faults import Kind
from serfd.sim.truth import DOWN, SILENT
from tests.sweep.audits import RECOVERY, Complaint
from tests.sweep.deploys import DRAIN_TIMEOUT, SERVICE, TICK


def complaints(log, audit, healthy_min, forced=()):
    """`forced` are the times for which machines were in maintenance as a whole."""
    yield from _listed_during_a_job(log, audit)
    yield from _refused_versions(log, audit)
    yield from _minimum(log, audit, healthy_min, forced)
    yield from _holds(log, audit)
    for at, key, version in log.installs if log.forged else ():
        if audit.shares.judges("only signed requests run", log.forged) and version in log.forged:
            yield Complaint(at, f"forged request: {key} runs version {version}")


def versions_in_the_end(fleet, audit):
    """With `converge`, all machines agree on the last success, and have that version.

    One may differ only if it says so, and either serves nothing or is needed for `healthy_min`.
    """
    plan, log, now = fleet.plan, fleet.deploys.log, fleet.now
    if not plan.converges:
        return  # without that setting, nothing is promised, so the run is no case of this check
    up = [key for key in plan.deployed if fleet.machines[key].daemon]
    agents = {key: fleet.machines[key].daemon.agent for key in up}
    wanted = {key: _last_success(agent) for key, agent in agents.items()}
    if not audit.shares.judges("all end on one version", set(wanted.values()) - {None}):
        return
    if len(set(wanted.values())) > 1:
        yield Complaint(now, f"versions in the end: the last successes are {wanted}")
    installed = {key: version for _, key, version in log.installs}
    serving = {key for key, health in log.samples[-1].healths.items() if health == "passing"}
    for key in filter(fleet.deploys.has_container, up):
        is_told = any(it.subject == f"version of {SERVICE}" for it in agents[key].problems())
        is_needed = len(serving - {key}) < plan.healthy_min
        has_given_up = key not in serving and any(
            "one attempt" in it.remedy for it in agents[key].problems()
        )
        if installed.get(key) != wanted[key] and not (is_told and (is_needed or has_given_up)):
            has = f"{key} has {installed.get(key)}, not {wanted[key]}"
            yield Complaint(now, f"version in the end: {has}")


def _last_success(agent):
    """Return the version that a daemon would tell others is the last success, or None."""
    for service in agent.overview._past_deploys._reported.values():
        return next((int(it.version) for it in service.deploys if it.result == "succeeded"), None)
    return None


def _listed_during_a_job(log, audit):
    """No balancer lists a machine while its job runs, unless the drain could not ask it."""
    for job in log.jobs:
        ailing = audit.truth.ailing(job.since - RECOVERY, job.since, SILENT)
        is_cut_off = job.who in audit.truth.ailing(job.since - RECOVERY, job.since, SILENT - DOWN)
        for sample in (one for one in log.samples if job.since <= one.at < job.until):
            for reader, listed in sample.lists.items():
                is_asked = reader == job.who or not (reader in ailing or is_cut_off)
                is_due = is_asked and not _is_overridden(log, job, sample.at)
                if audit.shares.judges("not listed during its job", is_due) and job.who in listed:
                    yield Complaint(sample.at, f"listed during its job: {reader} has {job.who}")


def _refused_versions(log, audit):
    """A container whose job fails is never announced as healthy."""
    for sample in log.samples:
        for key in sample.refused & sample.healths.keys():
            jobs = [one for one in log.jobs if one.who == key and one.since <= sample.at]
            is_due = not _is_overridden(log, jobs[-1], sample.at)
            is_served = sample.healths[key] == "passing"
            if audit.shares.judges("a refused version is not served", is_due) and is_served:
                yield Complaint(sample.at, f"refused version: {key} serves it")


def _minimum(log, audit, healthy_min, forced):
    """A drain leaves `healthy_min` instances, but for those lost otherwise since it has asked."""
    for before, after in pairwise(log.samples):
        healthy = {key for key, health in after.healths.items() if health == "passing"}
        for key, health in after.healths.items():
            if (before.healths.get(key), health) != ("passing", "maint"):
                continue
            since = before.at - DRAIN_TIMEOUT - TICK
            lost = audit.truth.ailing(since, after.at, DOWN) | {
                one.who
                for one in (*log.outages, *log.jobs)
                if one.since <= after.at and since <= one.until and _is_unplanned(log, one)
            }
            # An instance whose whole machine is withdrawn, or leaves, serves nobody anyway.
            away = {it.who for it in forced if it.since <= since and after.at < it.until}
            idle = {it.who for it in forced if it.since <= after.at and before.at <= it.until}
            idle |= audit.truth.ailing(before.at, after.at, {Kind.LEAVE})
            # No drain either: an operator has returned it during its job, which has now failed.
            idle |= {it.who for it in log.jobs if before.at <= it.until <= after.at} & after.refused
            is_due = audit.shares.judges("healthy_min holds", key not in idle)
            if is_due and len(((healthy - away) | lost) - {key}) < healthy_min:
                yield Complaint(after.at, f"below healthy_min: {key} leaves {sorted(healthy)}")


def _holds(log, audit):
    """What an operator has drained stays away, whatever deploys, containers and daemons do."""
    for hold in log.holds:
        for sample in (one for one in log.samples if hold.since <= one.at < hold.until):
            audit.shares.judges("an operator's withdrawal survives", condition=True)
            if sample.healths.get(hold.who) not in (None, "maint"):
                yield Complaint(sample.at, f"lost withdrawal: {hold.who} serves again")


def _is_overridden(log, job, at):
    """Whether an operator has ended all withdrawals on the machine since the job began."""
    return any(one.who == job.who and job.since <= one.since <= at for one in log.overrides)


def _is_unplanned(log, span):
    return span.what == "restart" or _is_overridden(log, span, span.until)
