"""Finds the members that would run a job, but are down.

serfctl does not know a job's `tags`, so each member that has the job names those members in its
answer. It adds the `tags`, because the sender may list members that died before this one joined.
"""

import json
from typing import Final

from serfd.hooks import Agent, Status

from .jobs import Job
from .run import RunRequest

NAMES_SIZE_MAX: Final = 300
"""Bytes of an answer that may name such members; further ones are only counted."""
TAGS_SIZE_MAX: Final = 200
"""Bytes of an answer that the job's `tags` may take; longer ones are left out."""


def absentees(agent: Agent, job: Job, request: RunRequest) -> dict[str, object]:
    """Return the keys of an answer that tell serfctl who has missed the run."""
    if job.drain or job.once:  # a deploy is for those that serve, and one holder is enough
        return {}
    return _for_senders_list(job, request) | _in_own_list(agent, job, request)


def _for_senders_list(job: Job, request: RunRequest) -> dict[str, object]:
    chosen_tags = request.choice.tags if request.choice else {}
    if job.tags.items() <= chosen_tags.items():
        return {"needs_all_chosen": True}
    tags = dict(job.tags)
    return {"job_tags": tags} if len(json.dumps(tags)) <= TAGS_SIZE_MAX else {}


def _in_own_list(agent: Agent, job: Job, request: RunRequest) -> dict[str, object]:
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
    return (
        {"absent": fitting_names(names, NAMES_SIZE_MAX), "absent_total": len(names)}
        if names
        else {}
    )


def fitting_names(names: list[str], room: int) -> list[str]:
    """Return as many names as fit into `room` bytes, with their quotes and commas."""
    fitting = []
    size = 0
    for name in names:
        size += len(ascii(name)) + 1
        if size > room:
            break
        # JSON has only valid text, but a member's name may be any bytes.
        fitting.append(name.encode(errors="replace").decode())
    return fitting
