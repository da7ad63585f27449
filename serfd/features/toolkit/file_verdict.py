"""Decides whether a generated file may follow the members, or has to keep its old list.

An empty or incomplete list would take working servers away from the program that reads the file.
The setting `allow_empty` accepts an empty list.
"""

from typing import NamedTuple

from serfd.agent.view.may_act import is_usual_distrust, may_write_list
from serfd.events import Trust


class FileVerdict(NamedTuple):
    """What to do with a generated file."""

    objection: str
    """Why the selected members may be wrong for the file; empty if they are right."""
    is_refused: bool
    """Whether the selected members must not be written. Distrust alone does not refuse them if
    they come from the last trusted list, or if the file has no content to lose."""
    is_problem: bool
    """Whether a person should hear of the objection, because it is no part of a start or leave."""


def judge(
    trust: Trust, *, has_members: bool, is_complete: bool, has_content: bool, allow_empty: bool
) -> FileVerdict:
    """Return whether the selected members may be written.

    Args:
        trust: how far this node trusts its member list.
        has_members: whether any member is selected.
        is_complete: whether the members come from a trusted list: the current one, or the last.
        has_content: whether the file exists and is not empty.
        allow_empty: the file's setting.
    """
    is_untrusted = not may_write_list(trust, allow_empty=allow_empty)
    is_empty = not (has_members or allow_empty)
    would_lose = has_content and not is_complete
    objection = "no member is selected" if is_empty else ""
    if is_untrusted:
        objection = trust.reason
    return FileVerdict(
        objection,
        is_refused=is_empty or (is_untrusted and would_lose),
        is_problem=bool(objection) and has_content and not is_usual_distrust(trust),
    )
