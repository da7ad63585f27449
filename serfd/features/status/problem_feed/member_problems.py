"""The problems of all members, as a plugin that follows them gets them."""

from msgspec import Struct

from serfd.base.problems import NodeProblem

PASSING_TIME = 60.0
"""Seconds for which a lesser problem that may pass must last before a person is told of it."""


class MemberProblem(Struct, frozen=True):
    """A problem that one member reports about itself."""

    member: str
    problem: NodeProblem
    """Its `subject` is never empty: a problem without one is named after its first cause."""
    due_in: float
    """Seconds until a person should be told of it; 0 if that is the case now."""


class MemberProblems(Struct, frozen=True):
    """The problems of the living members."""

    problems: list[MemberProblem]
    silent: list[str]
    """Members that announce problems but have not answered, so the list may lack some of theirs."""


def delay_of(problem: NodeProblem) -> float:
    """Return for how many seconds a problem must last before a person is told of it."""
    return PASSING_TIME if problem.may_pass and not problem.is_outage else 0.0
