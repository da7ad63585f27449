"""What people are told of a failed deploy: the version, the reason, and what happens next.

The texts never quote a program's output, or an argument other than the version: both can be secret.
"""

import shlex

from serfd.hooks import Withdrawal

from ..history import KeptRuns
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
    withdrawal: Withdrawal, me: str, store: DeployStore, kept: KeptRuns
) -> Explanation:
    """Return the texts for the problem about a withdrawal that a deploy has left on this member."""
    why = _why_withdrawn(withdrawal, me, store)
    job = store.jobs.get(withdrawal.job)
    if job is None:  # it has been removed from the settings
        return Explanation(why)
    wanted = store.wanted(job.service)
    is_being_returned = not withdrawal.is_lasting or withdrawal.returned
    # A member can repeat a deploy only if the record has its signed request.
    goal = wanted.as_goal if wanted and wanted.request else ""
    if job.unit:  # the job starts a systemd unit instead of a command
        output = f"journalctl -u {shlex.quote(job.unit_pattern)}"
    else:
        output = str(kept.files.file_of(withdrawal.run))
    return Explanation(
        why,
        retried=goal if job.converge_retry and not is_being_returned else "",
        # Not for a run that a crash has left unfinished.
        output=f"{output} on {me}" if withdrawal.step == Step.FAILED else "",
    )


def _why_withdrawn(withdrawal: Withdrawal, me: str, store: DeployStore) -> str:
    """Return why the member `me` still has a withdrawal that a deploy has left behind."""
    # The withdrawal's own reason only says that the deploy has failed or was interrupted.
    record = store.get(withdrawal.run)
    if record is None:
        return withdrawal.reason
    is_catch_up = me in record.catch_ups
    entry = (record.catch_ups if is_catch_up else record.parts).get(me, EXPECTED)
    if entry.step is not Step.FAILED or withdrawal.step != Step.FAILED:
        return withdrawal.reason
    why = entry.text
    # The entry may read "REASON; INSTANCES stays in maintenance". The problem begins with such a
    # clause already, so only the reason is kept.
    if why.endswith(" stays in maintenance"):
        why = why.rpartition("; ")[0]
    job = store.jobs.get(record.job)
    if is_catch_up and job and job.converge_retry:
        why += "; it is repeated until it succeeds"
    return failure_text(record, why, is_catch_up=is_catch_up, rollback=store.rollback_of(record))
