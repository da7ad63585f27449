"""`OpenRuns`: finds the runs of jobs with `at_once` that began before the plugin's start.

A member keeps such a run open until all have finished it, and refuses the job meanwhile. A restart
or a reload makes it forget the run, so it asks the others before its first turn. A stored run would
not do: the member may have missed the reports that end it.
"""

from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Final

from serfd.hooks import Agent, Status, Topic
from serfd.hooks._bundled import request

from .jobs import Job
from .run import Run, Runs
from .slots import Slots

_TOPIC: Final = Topic("open-run", str, str)
"""The question is a job's name. The answer is the id of its open run, or empty."""


@dataclass(eq=False, repr=False)
class OpenRuns:
    """Asks the other members for a job's open run, and tells them this member's."""

    agent: Agent
    jobs: Mapping[str, Job]
    _: KW_ONLY
    runs: Runs
    slots: Slots
    running: Callable[[str], str]
    """Gets a job's name, and returns the id of the run whose program runs here, or ""."""

    def __post_init__(self) -> None:
        self._known_jobs: set[str] = set()
        """The jobs that have no open run from before the plugin's start."""
        self.agent.answer(_TOPIC, self._open_for)

    def may_have_forgotten(self, name: str) -> bool:
        """Whether the job with this name may have an open run that only other members know."""
        return name not in self._known_jobs

    async def find_other(self, run: Run) -> str:
        """Return the id of another run of this job that is open on some member, or "".

        A member that does not answer has none, so that a dead one does not block the job.
        """
        agent = self.agent
        asked = [
            request(agent, member.name, _TOPIC, run.name)
            for member in agent.members(status=Status.ALIVE, tags=run.job.tags)
            if member.name != agent.name
        ]
        for question in asked:
            answer = await question
            if isinstance(answer, str) and answer not in ("", run.id):
                return answer
        self._known_jobs.add(run.name)
        return ""

    def _open_for(self, asker: str, name: str) -> str:
        """Return the id of the run for which the asker must refuse a job, or ""."""
        if name not in self.jobs:
            return ""
        # The program comes first, because it may belong to a run that this member has forgotten.
        run = self.runs.begun.get(name)
        running = self.running(name)
        if run is None or running not in ("", run.id):
            return running
        member = self.agent.member(asker)
        is_chosen = member is None or run.request.is_for(member)
        # If only the asker's part is left, nothing more will run: the asker has forgotten it.
        is_over = self.slots.lacks_only(run.id, asker)
        return run.id if is_chosen and not is_over else ""
