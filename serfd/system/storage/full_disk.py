"""Names a full disk as the one cause of all files that cannot be written for lack of space.

The owner of a file passes the reason for a failed write through `write_failure`, and makes a
problem of it with `unwritten`. When the node's problems are read, `with_full_disk` adds one for the
disk, and makes it their cause (`due_to`).
"""

import errno
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from serfd.base.problem_ids import problem_id
from serfd.base.problems import NodeProblem, printable, unwritable

_DISK = "disk"
"""The kind of a full disk's problem. As a `due_to` without a subject, it means this node's."""


class _NoSpace(str):
    """The reason for a failed write, if that is a full disk."""

    __slots__ = ()


def due_to_disk(error: BaseException | None) -> str:
    """Return the `due_to` of a problem that an error causes; empty unless a disk is full."""
    while error is not None:
        is_full = isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)
        if is_full or getattr(error, "sqlite_errorname", "") == "SQLITE_FULL":
            return _DISK
        error = error.__context__  # errors are reworded on their way
    return ""


def write_failure(text: str, error: BaseException) -> str:
    """Return `text`, the reason for a failed write, marked for `unwritten` if the disk is full."""
    return _NoSpace(text) if due_to_disk(error) else text


def failure_of(write: Callable[..., None], *args: object) -> str:
    """Call `write`, and return why the disk has refused, or an empty string."""
    try:
        write(*args)
    except OSError as error:
        return write_failure(error.strerror or str(error), error)
    return ""


def unwritten(cause: str, failure: str) -> NodeProblem:
    """Return the problem of a file that cannot be written; `write_failure` has made `failure`."""
    problem = unwritable(str(cause))  # msgspec encodes no subclass of str
    return replace(problem, due_to=_DISK if isinstance(failure, _NoSpace) else "")


def with_full_disk(problems: Sequence[NodeProblem], node: str) -> list[NodeProblem]:
    """Return a node's problems; if files lack space, with one more that theirs are due to."""
    files = [problem for problem in problems if problem.due_to == _DISK]
    if not files:
        return list(problems)
    disk = NodeProblem(
        _DISK,
        printable(f"a disk is full: {files[0].cause}"),
        "free some space, or inodes if df -i shows none; serfd then writes its files again",
        nodes=(node,),
        subject=printable(node),
        may_pass=all(problem.may_pass for problem in files),
    )
    due_to = problem_id(disk.kind, disk.subject)
    return [
        disk,
        *(
            replace(problem, due_to=due_to) if problem.due_to == _DISK else problem
            for problem in problems
        ),
    ]
