"""What people are told of a failed deploy: the version, the reason, and what happens next.

The texts never quote a program's output, or an argument other than the version: both can be secret.

In a deploy, each member in turn takes a service out of use, runs a job, and returns the service. A
*withdrawal* is the stored order that keeps the service out of use on a member. A failed deploy may
leave one behind, and `serfctl status` then lists a *problem*: "SERVICE stays in maintenance: WHY".
To *catch up* is to run the job of the last successful deploy without being asked.
"""

import shlex
from collections.abc import Mapping

from serfd.hooks import Withdrawal

from ..history import KeptRuns
from ..jobs import Job
from .deploy_store import DeployStore
from .records import EXPECTED, StoredDeploy
from .steps import Step
from .withdrawals import Explanation


def failure_text(
    record: StoredDeploy,
    why: str,
    *,
    is_catch_up: bool = False,
    rollback: StoredDeploy | None = None,
) -> str:
    """Return a sentence on a deploy that has failed on this member, or on its attempt to catch up.

    `rollback` is the deploy to which the members now go back by themselves, if any.
    """
    what = f"catching up with {record.label}" if is_catch_up else record.label
    then = f"; rolling back to {rollback.as_goal}" if rollback else ""
    return f"{what} has failed (job {record.job}): {why}{then}"


def explain_withdrawal(
    withdrawal: Withdrawal, me: str, store: DeployStore, jobs: Mapping[str, Job], kept: KeptRuns
) -> Explanation:
    """Return the texts for the problem about a withdrawal that a deploy has left on this member.

    `me` is this member's name, `store` has the records of deploys, and `kept` the output of runs.
    """
    why = _why_withdrawn(withdrawal, me, store, jobs)
    job = jobs.get(withdrawal.job)
    if job is None:  # it has been removed from the settings
        return Explanation(why)
    # `job.drain` is the name of the service that the job takes out of use. `wanted` is the newest
    # deploy that has installed a version of it with success, or None.
    wanted = store.wanted(job.drain.lower())
    # The service is kept out unless somebody has begun to end the withdrawal: by ordering its end
    # once the checks pass (then it is not `is_lasting`), or by putting single instances back into
    # use (`returned` has their ids).
    is_kept_out = withdrawal.is_lasting and not withdrawal.returned
    # `as_goal` is a phrase such as "version 1.2". A member can repeat a deploy only if the record
    # has its signed `request`, which is stored for jobs with `converge`.
    goal = wanted.as_goal if wanted and wanted.request else ""
    if job.unit:  # the job starts a systemd unit instead of a command
        output = f"journalctl -u {shlex.quote(job.unit_pattern)}"
    else:
        output = str(kept.file_of(withdrawal.run))
    return Explanation(
        why,
        # What serfd keeps trying to install by itself. If this is empty, the problem's remedy tells
        # the operator to run the job again.
        retried=goal if job.converge_retry and is_kept_out else "",
        # Where to read the job's output; not for a run that a crash has left unfinished.
        output=f"{output} on {me}" if withdrawal.step == Step.FAILED else "",
    )


def _why_withdrawn(
    withdrawal: Withdrawal, me: str, store: DeployStore, jobs: Mapping[str, Job]
) -> str:
    """Return why the member `me` still has a withdrawal that a deploy has left behind."""
    # `withdrawal.run` is the deploy's id. The withdrawal's own `reason` only says that the deploy
    # has failed or was interrupted, so it is the fallback if the record cannot say why.
    record = store.get(withdrawal.run)
    if record is None:
        return withdrawal.reason
    # The record has an entry for each member that took part (`parts`), and for each that has caught
    # up later (`catch_ups`). `EXPECTED` is the blank entry of a member that has not begun.
    is_catch_up = me in record.catch_ups
    entry = (record.catch_ups if is_catch_up else record.parts).get(me, EXPECTED)
    if entry.step is not Step.FAILED or withdrawal.step != Step.FAILED:
        return withdrawal.reason
    why = entry.text
    # The entry may read "REASON; INSTANCES stays in maintenance". The problem begins with such a
    # clause already, so only the reason is kept.
    if why.endswith(" stays in maintenance"):
        why = why.rpartition("; ")[0]
    job = jobs.get(record.job)
    if is_catch_up and job and job.converge_retry:
        why += "; it is repeated until it succeeds"
    return failure_text(record, why, is_catch_up=is_catch_up, rollback=store.rollback_of(record))
