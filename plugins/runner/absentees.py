"""Finds the members that would run a job, but are down.

serfctl does not know a job's `tags`, so each member that has the job names them in its answer.
"""

from typing import Final

from serfd.hooks import Agent, Status

from .jobs import Job
from .run import RunRequest

NAMES_SIZE_MAX: Final = 300
"""Bytes of an answer that may name such members; further ones are only counted."""


def absentees(agent: Agent, job: Job, request: RunRequest) -> dict[str, object]:
    """Return the keys of an answer that tell serfctl who has missed the run."""
    if job.drain or job.once:  # a deploy is for those that serve, and one holder is enough
        return {}
    if request.choice and job.tags.items() <= request.choice.tags.items():
        # The sender's own list then decides. It may have members that died before this one joined.
        return {"needs_all_chosen": True}
    down = {member.name: member for member in agent.missing_members()}
    # A member that is chosen by name counts even if it has left, or if this node does not know it.
    unknown = []
    for name in request.choice.nodes if request.choice else ():
        member = agent.member(name)
        if member is None and name not in down:
            unknown.append(name)
        elif member is not None and member.status is not Status.ALIVE:
            down[name] = member
    selected = filter(job.selects, down.values())
    names = sorted({*unknown, *(member.name for member in selected if request.is_for(member))})
    return {"absent": _first_of(names), "absent_total": len(names)} if names else {}


def _first_of(names: list[str]) -> list[str]:
    """Return as many names as fit into `NAMES_SIZE_MAX`, with their quotes and commas."""
    fitting = []
    size = 0
    for name in names:
        size += len(ascii(name)) + 1
        if size > NAMES_SIZE_MAX:
            break
        # JSON has only valid text, but a member's name may be any bytes.
        fitting.append(name.encode(errors="replace").decode())
    return fitting
