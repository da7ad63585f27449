"""Audits what drains and deploys promise, by the samples in a `deploys.Log`."""

from itertools import combinations, pairwise
from math import inf

from serfd.sim.faults import Kind
from serfd.sim.truth import DOWN, SILENT
from tests.sweep.audits import RECOVERY, Complaint
from tests.sweep.deploys import DRAIN_TIMEOUT, SERVICE, TICK, known_deploys

SPREAD = 2.0
"""Seconds in which a query reaches all machines that are well."""
SETTLED = 10.0
"""Seconds after a fault in which a machine may not know all others."""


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

    One may differ only if it says so, and is needed for `healthy_min`, serves nothing because its
    attempt has failed, or has stopped because another's has. With `converge_retry`, a failure is
    an excuse only while the job cannot succeed there, or that machine is down or was returned by
    an operator. Then one without a container is judged too.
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
    failed = _failed_to_catch_up(log)
    if plan.retries:
        failed = {key for key in failed if key not in up or _stays_failed(fleet, key, wanted[key])}
    for key in up:
        has_container = fleet.deploys.has_container(key)
        if not (has_container or plan.retries) or wanted[key] is None:
            continue
        is_told = any(it.subject == f"version of {SERVICE}" for it in agents[key].problems())
        is_needed = key in serving and len(serving - {key}) < plan.healthy_min
        has_given_up = key in failed and (key not in serving or _is_returned(log, key))
        has_stopped = key in serving and any(
            f"has failed on {other}:" in it.remedy
            for other in failed
            for it in agents[key].problems()
        )
        is_excused = is_told and (is_needed or has_given_up or has_stopped)
        if installed.get(key) != wanted[key] and not is_excused:
            has = f"{key} has {installed.get(key)}, not {wanted[key]}"
            yield Complaint(now, f"version in the end: {has}")
        elif plan.retries and key in log.samples[-1].catching_up and not is_excused:
            yield Complaint(now, f"still out in the end: {key} has not finished catching up")


def _stays_failed(fleet, key, version):
    """Whether no repetition can end a machine's failure."""
    is_hopeless = version is not None and not fleet.deploys.can_install(key, version)
    return is_hopeless or _is_returned(fleet.deploys.log, key)


def _is_returned(log, key):
    """Whether an operator has ended all withdrawals on a machine since its last job began."""
    jobs = [it for it in log.jobs if it.who == key]
    return bool(jobs) and _is_overridden(log, jobs[-1], inf)


def _failed_to_catch_up(log):
    """Return the machines whose attempt has failed: by its job, or by what happened meanwhile."""
    names = log.samples[-1].catching_up | {it.who for it in log.failed_catch_ups}
    for before, after in pairwise(log.samples):
        names |= before.catching_up - after.healths.keys()
    return names


def _last_success(agent):
    """Return the version that a daemon would tell others is the last success, or None."""
    return next((int(it.version) for it in known_deploys(agent) if it.result == "succeeded"), None)


def brakes(fleet, audit, forced):
    """Yield what deploys that should have stopped, and steps that nobody asked for, have done."""
    log, truth, judges = fleet.deploys.log, audit.truth, audit.shares.judges
    yield from _automatic_steps(log, audit, fleet.plan.at_once, forced)
    yield from _repetitions(log, audit)
    for at, stopper, version in log.stops:
        ailing = truth.ailing(at - SETTLED, at + SPREAD)
        for key in fleet.plan.deployed:
            is_due = judges("a stopped deploy begins nowhere", ailing.isdisjoint({key, stopper}))
            for began, who, what in log.installs if is_due else ():
                if (who, what) == (key, version) and began > at + SPREAD:
                    yield Complaint(began, f"stopped deploy: {key} runs version {version}")
    daemons = filter(None, (fleet.machines[key].daemon for key in fleet.plan.deployed))
    records = (record for each in daemons for record in known_deploys(each.agent))
    successes = {int(it.version) for it in records if it.version and it.result == "succeeded"}
    for job, at, version in log.deaths:
        is_due = job.who not in truth.ailing(job.since, at + SPREAD)
        if judges("a version that dies is not kept", is_due) and version in successes:
            yield Complaint(at, f"dead version: {version} has died on {job.who}, and has succeeded")


def _automatic_steps(log, audit, at_once, forced):
    """At most `at_once` machines stop serving unasked.

    None does while one that served nothing is catching up, or after that has failed on one.
    """
    out, served_at = set(), {}
    for before, after in pairwise(log.samples):
        serving = {key for key, it in before.healths.items() if it == "passing"} - before.failing
        # An instance stays `passing` while its whole machine is withdrawn.
        serving -= {it.who for it in forced if it.since <= before.at < it.until}
        served_at |= dict.fromkeys(serving, before.at)
        taken = (after.catching_up - out) & serving
        out = (out & after.catching_up) | taken
        if not taken:
            continue
        latest = {it.who: it for it in log.jobs if it.since <= after.at}.values()
        ended = (it for it in latest if it.until < after.at - SPREAD)
        failed = {it.who for it in ended if it in log.failed_catch_ups}
        failed &= after.catching_up - taken
        running = (it for it in log.catch_ups if it.since - SPREAD < after.at < it.until)
        idle = {it.who for it in running if served_at.get(it.who, 0.0) < after.at - SPREAD}
        repairing = idle - out
        # A machine does not ask those that it takes for failed.
        ailing = audit.truth.ailing(after.at - SETTLED, after.at, SILENT)
        if audit.shares.judges("automatic steps do no harm", ailing.isdisjoint(taken)):
            if len(out - ailing) > at_once:
                yield Complaint(after.at, f"more than at_once: {sorted(out)} catch up together")
            if failed - ailing:
                yield Complaint(after.at, f"second host: {min(taken)} follows {min(failed)}")
            if repairing - ailing:
                yield Complaint(after.at, f"no wait: {min(taken)} goes beside {min(repairing)}")


def _repetitions(log, audit):
    """Failed attempts are repeated on one machine at a time."""
    repeated = [
        job
        for key in sorted({it.who for it in log.catch_ups})
        for before, job in pairwise(it for it in log.jobs if it.who == key)
        if before in log.failed_catch_ups and job in log.catch_ups
    ]
    for one, other in combinations(sorted(repeated, key=lambda it: it.since), 2):
        ailing = audit.truth.ailing(one.since - SETTLED, other.since, SILENT)
        is_due = ailing.isdisjoint({one.who, other.who})
        if other.since < one.until and is_due:
            yield Complaint(other.since, f"repeated together: on {one.who} and {other.who}")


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
            idle |= audit.truth.ailing(before.at, after.at, {Kind.LEAVE}) | before.failing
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
