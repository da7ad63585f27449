"""What people are told of a failed deploy: the version, the reason, and what happens next.

None of it is a program's output or an argument other than the version, since both can be secret.

A *withdrawal* keeps a service out of use on a member; a failed deploy may leave one behind. To
*catch up* is to run the job of the last successful deploy without being asked.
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
    """Return what people are told of a withdrawal that a deploy has left on the member `me`."""
    why = _why_withdrawn(withdrawal, me, store, jobs)
    job = jobs.get(withdrawal.job)
    if job is None:
        return Explanation(why)
    wanted = store.wanted(job.drain.lower())
    is_kept_out = withdrawal.is_lasting and not withdrawal.returned
    goal = wanted.as_goal if wanted and wanted.request else ""
    if job.unit:
        output = f"journalctl -u {shlex.quote(job.unit_pattern)}"
    else:
        output = str(kept.file_of(withdrawal.run))
    return Explanation(
        why,
        retried=goal if job.converge_retry and is_kept_out else "",
        output=f"{output} on {me}" if withdrawal.step == Step.FAILED else "",
    )


def _why_withdrawn(
    withdrawal: Withdrawal, me: str, store: DeployStore, jobs: Mapping[str, Job]
) -> str:
    """Return why the member `me` still has a withdrawal that a deploy has left behind."""
    record = store.get(withdrawal.run)
    if record is None:
        return withdrawal.reason
    is_catch_up = me in record.catch_ups
    entry = (record.catch_ups if is_catch_up else record.parts).get(me, EXPECTED)
    if entry.step is not Step.FAILED or withdrawal.step != Step.FAILED:
        return withdrawal.reason
    why = entry.text
    if why.endswith(" stays in maintenance"):  # the problem begins with these words
        why = why.rpartition("; ")[0]
    job = jobs.get(record.job)
    if is_catch_up and job and job.converge_retry:
        why += "; it is repeated until it succeeds"
    return failure_text(record, why, is_catch_up=is_catch_up, rollback=store.rollback_of(record))
