"""What `agent.run` does about a program that fails: `check=True` raises, and else it may warn."""

import os
import shlex
from collections.abc import Sequence
from logging import Logger
from subprocess import CalledProcessError

from twisted.python.failure import Failure

from serfd.base.denials import run_as_hint
from serfd.base.program_output import ProgramOutput
from serfd.config.redaction import redacted
from serfd.system.subprocesses.process import ProcessResult, last_lines
from serfd.system.subprocesses.quoted_arguments import without_arguments


class ProgramFailed(CalledProcessError):
    """Its message has neither arguments nor output, because other members get a hook's error."""

    def __init__(self, argv: Sequence[str], result: ProcessResult, fix: str) -> None:
        super().__init__(result.status, argv, result.stdout, result.stderr)
        self._ending = _ending(result) + (fix and run_as_hint(result.stderr, fix))

    def __str__(self) -> str:
        return f"{self.cmd[0]}: {self._ending}"

    def __repr__(self) -> str:
        return f"{type(self).__name__}({str(self)!r})"


def check_result(
    result: ProcessResult, argv: Sequence[str], fix: str = ""
) -> ProcessResult | Failure:
    """Return the result of a program that has succeeded, or else a `ProgramFailed`.

    `fix` says how the program would get `run_as`; it is empty if the program has that already.
    """
    if not _has_failed(result):
        return result
    error = ProgramFailed(argv, result, fix)
    if lines := _last_lines(result, argv):
        error.__cause__ = ProgramOutput(*lines)
    # A traceback would hold the Deferred, which then seems to be kept for a later `await`.
    return Failure(error)


def warn_of_failure(logger: Logger, argv: Sequence[str], result: ProcessResult) -> None:
    """Log a result that nothing has awaited, if the program has failed."""
    if _has_failed(result):
        line = "agent.run() was never awaited, and %s has failed: %s"
        output = ProgramOutput(*_last_lines(result, argv))
        logger.warning(line, argv[0], _ending(result), extra={"details": str(output)})


def _has_failed(result: ProcessResult) -> bool:
    return result.status != 0 or result.timed_out


def _ending(result: ProcessResult) -> str:
    return "did not finish within its timeout" if result.timed_out else result.status_text


def _last_lines(result: ProcessResult, argv: Sequence[str]) -> list[str]:
    """Return the end of stderr, without the secrets that are hidden in a script's output too."""
    # Stdout is the plugin's data, and may be a secret that the program has fetched.
    stderr = redacted(result.stderr.decode(errors="backslashreplace"))
    shown = without_arguments(stderr, shlex.join(map(os.fsdecode, argv)))
    return list(last_lines(shown.rstrip().encode()))
