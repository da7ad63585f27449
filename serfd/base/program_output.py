"""`ProgramOutput`: keeps a failed program's stderr beside an error, and out of its message.

An error's message reaches other members, alerts and every client that may read. A program's output
may hold secrets, so it goes only where a script's output goes: to the log, and to the part of a
failed event that needs the right `admin`.
"""

from collections.abc import Iterable

LINE_MARK = "it printed: "
"""Begins each line of such output in the log, so that it can be hidden from a client."""


class ProgramOutput(Exception):
    """The cause of a failed program's error. Its arguments are the last lines of stderr."""

    def __str__(self) -> str:
        """Return the lines as the log shows them."""
        return "\n".join(f"{LINE_MARK}{line}" for line in self.args)


def output_behind(error: BaseException) -> ProgramOutput | None:
    """Return the output of the failed program that has led to an error, if one has."""
    waiting = [error]
    seen: set[int] = set()
    while waiting:
        error = waiting.pop(0)
        if isinstance(error, ProgramOutput):
            return error
        if id(error) not in seen:
            seen.add(id(error))
            waiting += _origins(error)
    return None


def last_line_behind(error: BaseException) -> str:
    """Return the last line of `output_behind`; empty if there is none."""
    output = output_behind(error)
    return "" if output is None else str(output.args[-1])


def _origins(error: BaseException) -> Iterable[BaseException]:
    """Yield the errors that a traceback shows along with this one."""
    if isinstance(error, BaseExceptionGroup):
        yield from error.exceptions
    if error.__cause__ is not None:
        yield error.__cause__
    elif error.__context__ is not None and not error.__suppress_context__:
        yield error.__context__
