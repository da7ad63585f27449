"""Reports what no problem shows: refusals, failed requests, and work for which nobody waits."""

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.hooks import Agent

from .run import Run
from .timing import LOG_PAUSE


class RefusalLog:
    """Counts the refused messages about jobs, and logs at most one every `LOG_PAUSE` seconds."""

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._count_since_logged = 0

    def log(self, what: str, why: object) -> None:
        """Note that a message is refused; `what` is "request" or "report"."""
        self._agent.metrics.count("refused")
        self._count_since_logged += 1
        if self._count_since_logged == 1:
            self._agent.logger.warning("Refused a %s about a job: %s", what, why)
            self._agent.later(LOG_PAUSE, self._log_further)

    def _log_further(self) -> None:
        if self._count_since_logged > 1:
            self._agent.logger.warning(
                "Further refused messages about jobs: %d", self._count_since_logged - 1
            )
        self._count_since_logged = 0


def record_failure(agent: Agent, run: Run, how: str) -> None:
    """Add a requested run that has failed here to the history, since its sender may be gone.

    `JobOutcomes` records the runs of timers. As there, `how` has no arguments and no output.
    """
    _record(agent, run, f"has failed: {how}")


def record_not_run(agent: Agent, run: Run, why: str) -> None:
    """Like `record_failure`, for a run that was meant for this member and could not start."""
    _record(agent, run, f"was not run: {why}")


def _record(agent: Agent, run: Run, what: str) -> None:
    if not run.is_scheduled:
        author = f", requested on {run.request.author}" if run.request.author else ""
        kind = "deploy" if run.job.drain else "job"
        agent.record(kind, f"job {run.name!r} {what} (run {run.id}{author})")


def report_if_fails(agent: Agent, work: Deferred[None], what: str) -> None:
    """If `work` fails, log the error after the words `what`, and count a plugin failure."""

    def failed(failure: Failure) -> None:
        agent.logger.error("%s: %s", what, failure.value)
        agent.failed(f"{what}: {failure.value}")

    _ = work.addErrback(failed)
