"""Stores the results and output of past runs of jobs, in one file for each run."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import Final

import msgspec

from serfd.hooks import Agent, DiskDeadline, NodeProblem, ProblemSlot, Struct, write_atomically

RUNS_MAX: Final = 100
"""The most past runs whose result and output are kept, besides each job's latest failed run."""
DAYS_MAX: Final = 7
"""Days for which the record of a run is kept."""
OUTPUT_MAX: Final = 262_144
"""The most bytes that are kept from the end of a program's stdout, and likewise of its stderr."""


class EndedRun(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A run that has ended, as `GET /v1/runner/runs/ID` shows it."""

    id: str
    job: str
    exit: int | None
    """The exit status, or minus the number of a signal; None if the program did not start."""
    seconds: float
    stdout: str
    stderr: str
    is_lost: bool = False
    """Whether serfd stopped during the run, so that the result is unknown and `exit` is None."""


class KeptRuns:
    """Writes and reads the records of runs in threads, and waits at most 5 s for the disk."""

    def __init__(
        self, agent: Agent, directory: Path, on_failures: Callable[[Mapping[str, Path]], None]
    ) -> None:
        """`on_failures` gets the file of each job's latest failed run, whenever that may be new."""
        self._on_failures = on_failures
        self._agent = agent
        self.files = RunHistory(directory)
        self._problem = ProblemSlot(agent.report_problem)
        self._disk = DiskDeadline(agent.reactor, self._report_hanging)

    async def keep(self, record: EndedRun) -> None:
        """Store the record of a run, or log why that has failed."""
        try:
            await self._disk.run(self._agent.in_thread, self.files.write, record)
        except OSError as error:
            self._agent.logger.error("The output of job %r is lost: %s", record.job, error)
            failures = {job: file for job, file in self.files.failures.items() if job != record.job}
            self._on_failures(failures)
        else:
            self._on_failures(self.files.failures)

    async def list_failures(self) -> None:
        """Look for the failed runs that were stored before the plugin's start."""
        with suppress(OSError):
            await self._disk.run(self._agent.in_thread, self.files.find_failures)
            self._on_failures(self.files.failures)

    async def read(self, run: str) -> bytes | None:
        """Return the JSON of a run's record, or None if there is none. Raises OSError."""
        return await self._disk.run(self._agent.in_thread, self.files.read, run)

    def _report_hanging(self, why: str) -> None:
        cause = f"cannot keep the output of jobs in {self.files.directory}: {why}"
        self._problem.set(NodeProblem("file", cause, "check that disk") if why else None)


class RunHistory:
    """The files of past runs. Its methods block, so they are called in a thread."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._writing = Lock()
        self._failed_jobs: dict[tuple[float, Path], str] = {}
        """For each file and its date, the job that has failed in that run; empty if none has."""
        self.failures: Mapping[str, Path] = {}
        """The file of each job's latest failed run, as of the last `write` or `find_failures`."""

    def write(self, record: EndedRun) -> None:
        """Write a run's record to its file, and delete the oldest records beyond the limits.

        Raises OSError.
        """
        with self._writing:
            self.directory.mkdir(mode=0o700, exist_ok=True)
            file = self.file_of(record.id)
            write_atomically(file, msgspec.json.encode(record))
            with suppress(FileNotFoundError):  # the plugin from before a reload deletes them too
                self._delete_old(now=file.stat().st_mtime)

    def find_failures(self) -> None:
        """Update `failures` from the files. Raises OSError."""
        with self._writing:
            self._scan(now=self.directory.stat().st_mtime)

    def read(self, run: str) -> bytes | None:
        """Return the stored JSON record of the run with the valid id `run`, or None."""
        try:
            return self.file_of(run).read_bytes()
        except FileNotFoundError:
            return None

    def file_of(self, run: str) -> Path:
        """Return the path of a run's file, without touching the disk."""
        return self.directory / f"{run}.json"

    def _delete_old(self, now: float) -> None:
        """Delete records beyond `DAYS_MAX`, and beyond `RUNS_MAX` except each latest failure."""
        for place, (date, file) in enumerate(self._scan(now)):
            is_surplus = place >= RUNS_MAX and file not in self.failures.values()
            if is_surplus or now - date > DAYS_MAX * 86_400:
                file.unlink()
                self.failures = {job: kept for job, kept in self.failures.items() if kept != file}

    def _scan(self, now: float) -> list[tuple[float, Path]]:
        """Update `failures`, and return all files with their dates, newest first."""
        dated = [(file.stat().st_mtime, file) for file in self.directory.iterdir()]
        # A file from the future was written before the clock was set back, so it is not the newest.
        dated.sort(key=lambda dated_file: (dated_file[0] > now, -dated_file[0], dated_file[1]))
        known = self._failed_jobs
        self._failed_jobs = {
            dated_file: known[dated_file] if dated_file in known else _failed_job(dated_file[1])
            for dated_file in dated
        }
        self.failures = {job: file for (_, file), job in reversed(self._failed_jobs.items()) if job}
        return dated


def _failed_job(file: Path) -> str:
    """Return the name of the job if the file is the record of a failed run; otherwise nothing."""
    try:
        record = msgspec.json.decode(file.read_bytes(), type=EndedRun)
    except OSError, ValueError, msgspec.MsgspecError:
        return ""
    return "" if record.exit == 0 else record.job
