"""`SeenFailures`: the failed events that other members have reported to this one.

A member answers only for its own runs, so one that goes away takes its failures with it. Without
this record, a failed deploy would look harmless as soon as its host is switched off.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from serfd.agent.asking import NoAnswer
from serfd.agent.event_outcomes import OutcomeState, PluginOutcome
from serfd.base.bounded import BoundedMap

BAD_STATES = {OutcomeState.FAILED, OutcomeState.SKIPPED, OutcomeState.REPLACED}
"""One outcome in such a state makes an event a failure."""
SEEN_FAILURES_MAX = 1024
"""Pairs of an event and a member; one more pushes out the pair that was reported longest ago."""


class SeenFailures:
    """A member's next answer about an event replaces its last."""

    def __init__(self) -> None:
        self._failures: BoundedMap[tuple[bytes, str], list[PluginOutcome]]
        self._failures = BoundedMap(SEEN_FAILURES_MAX)

    def note(self, digest: bytes, answers: Mapping[str, list[PluginOutcome] | NoAnswer]) -> None:
        """Take the members' answers about the event with this digest."""
        for member, answer in answers.items():
            if isinstance(answer, NoAnswer):
                continue
            failed = [outcome for outcome in answer if outcome.state in BAD_STATES]
            if failed:
                self._failures.renew((digest, member), list(map(_as_last_report, failed)))
            else:
                self._failures.pop((digest, member), None)

    def of(self, digest: bytes) -> dict[str, list[PluginOutcome]]:
        """Return the last reported failures of an event, by member."""
        pairs = self._failures.items()
        return {member: failed for (event, member), failed in pairs if event == digest}


def _as_last_report(outcome: PluginOutcome) -> PluginOutcome:
    """Return a failure without a script's output, which may be long."""
    detail = f"{outcome.detail} (its last report)".lstrip()
    return replace(outcome, detail=detail, full_error="")
