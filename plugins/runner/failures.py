"""Logs what goes wrong outside a job: refused messages, and work for which nobody waits."""

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from serfd.hooks import Agent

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


def report_if_fails(agent: Agent, work: Deferred[None], what: str) -> None:
    """If `work` fails, log the error after the words `what`, and count a plugin failure."""

    def failed(failure: Failure) -> None:
        agent.logger.error("%s: %s", what, failure.value)
        agent.failed(f"{what}: {failure.value}")

    _ = work.addErrback(failed)
