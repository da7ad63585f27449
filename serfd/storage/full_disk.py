"""Names a full disk as the one cause of all files that cannot be written for lack of space."""

import errno
import os
from collections.abc import Sequence

from msgspec.structs import replace

from serfd.problems import NodeProblem, printable

_SIGNS = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT), "database or disk is full")
"""What the system and SQLite say of a full disk. Their errors reach a problem only as text, also
from plugins and their processes."""


def with_full_disk(problems: Sequence[NodeProblem], node: str) -> list[NodeProblem]:
    """Return a node's problems; if files lack space, with one more that theirs are due to."""
    files = [each for each in problems if _lacks_space(each)]
    if not files:
        return list(problems)
    disk = NodeProblem(
        "disk",
        printable(f"a disk is full: {files[0].cause}"),
        "free some space, or inodes if df -i shows none; serfd then writes its files again",
        nodes=(node,),
        subject=printable(node),
        may_pass=all(each.may_pass for each in files),
    )
    due_to = f"{disk.kind} {disk.subject}"
    return [disk, *(replace(it, due_to=due_to) if _lacks_space(it) else it for it in problems)]


def _lacks_space(problem: NodeProblem) -> bool:
    return problem.kind == "file" and any(sign in problem.cause for sign in _SIGNS)
