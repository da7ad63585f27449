"""`FilePrograms`: decides when a generated file's commands `check`, `reload` and `verify` run.

- `check` runs on new content before that replaces the file. If it fails, the old file stays.
- `reload` is due once the file has changed, and stays due until it has succeeded. Files with the
  same command wait for each other and get one reload, which `SharedReloads` arranges.
- `verify` asks the running program which version of the file it uses, by a digest in the content.
  After each run, the `Verifier` is told the right digest and goes on asking by itself. While the
  program shows another one, the verifier holds back drains and makes the reload due again.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from math import inf

from serfd.base.denials import run_as_hint
from serfd.base.limits import Backoff
from serfd.config.commands import Command
from serfd.features.toolkit.file_digest import digests_in
from serfd.features.toolkit.file_on_disk import FileOnDisk
from serfd.features.toolkit.file_settings import FileSettings
from serfd.features.toolkit.runs import Runs
from serfd.features.toolkit.shared_reloads import SharedReloads, Sharer
from serfd.features.toolkit.verifier import Verifier, VersionQuestion
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.run_as.commands import Launch
from serfd.system.subprocesses.command import argv_of
from serfd.system.subprocesses.process import as_one_line, last_lines
lazy from serfd.system.run_as import requests

RELOAD_RETRY = Backoff(first=1.0, longest=60.0)
"""The growing pauses, in seconds, before a file's failed `reload` command is run again."""
OUTPUT_SHOWN_MAX = 350
"""Characters from the end of a failed check's or reload's output that `serfctl status` shows."""


class ProgramError(Exception):
    """The `check` or `reload` command of a generated file has failed."""

    def __init__(self, message: str, lines: Sequence[str]) -> None:
        super().__init__(message)
        self.output = as_one_line(lines, OUTPUT_SHOWN_MAX)


@dataclass(eq=False, repr=False)
class FilePrograms:
    """Runs the commands of one generated file, and knows whether a reload is due."""

    _agent: PluginAgent
    _settings: Callable[[], FileSettings]
    """Returns the current settings, which may be replaced during any `await`."""
    _runs: Runs
    """The file's runs, each of which writes the file if needed and then calls `reload`."""
    _disk: FileOnDisk
    """The file as it is."""
    _failed: Callable[[BaseException], None]
    """Counts and lists the error of a `reload` command."""

    def __post_init__(self) -> None:
        self.is_reload_due = False
        self._reload_failures_in_a_row = 0
        self._write_deadline = -inf
        self._reloads = self._agent.shared(SharedReloads)
        self._sharer = Sharer(
            lambda: (self._settings().run_as, *argv_of(self._settings().reload)),
            # The run under way or the planned one, whichever should have written it later.
            lambda: max(
                self._write_deadline, self._runs.begins_by + self._settings().check_timeout
            ),
            self._runs.hurry,
        )
        self._digest: str | None = None
        """The digest in the file when it was last written or read; empty if it had none."""
        self._verifier = Verifier(
            self._agent, hold=self._runs.progress.hold, reload=self._reload_again
        )

    def share_reloads(self) -> None:
        """Let other files with the same `reload` command wait for this one whenever it is due."""
        self._reloads.add(self._sharer)

    def stop_sharing(self) -> None:
        """Let no other file wait for this one any longer."""
        self._reloads.remove(self._sharer)

    def stop_verifying(self) -> None:
        """Forget the file's digest, and ask the program nothing until the next `verify`."""
        self._digest = None
        self._verifier.close()

    # The steps of a run, in their order.

    @contextmanager
    def awaited_by_others(self) -> Iterator[None]:
        """Make shared reloads wait for the run in this block, for at most `check_timeout`."""
        self._write_deadline = self._agent.reactor.seconds() + self._settings().check_timeout
        try:
            yield
        finally:
            self._write_deadline = -inf

    async def check(self, settings: FileSettings, path: str) -> None:
        """Run the `check` command on the new file at `path`. Raises ProgramError or OSError."""
        await self._run("check", settings.check, settings.run_as, settings.check_timeout, path)

    def make_reload_due(self, settings: FileSettings, content: bytes, *, is_new: bool) -> None:
        """Make the reload due, because a run with these settings has written the file.

        `is_new` is false if the run has only restored the content, perhaps because a reload that
        failed had moved the file away. The pauses between failing reloads then keep growing.
        """
        self._digest = _digest_of(content) if settings.verify else None
        self.is_reload_due = bool(settings.reload)
        if is_new:
            self._reload_failures_in_a_row = 0

    async def reload(self) -> float | None:
        """Run the file's `reload` command if due; return the seconds until a retry, or None."""
        settings = self._settings()
        agent = self._agent
        if not (self.is_reload_due and settings.reload):
            self.is_reload_due = False
            self._reloads.needs_none(self._sharer)
            return None
        self._verifier.pause()
        before = await self._disk.content_hash(settings.target)
        # The file is written, so no other file's reload need wait for it.
        self._write_deadline = -inf
        run = partial(self._run, "reload", settings.reload, settings.run_as)
        try:
            await self._reloads.reload(self._sharer, agent.reactor, run, settings.reload_timeout)
        except (ProgramError, OSError) as error:
            self._reload_failures_in_a_row += 1
            retry = RELOAD_RETRY.pause(self._reload_failures_in_a_row)
            agent.logger.error("%s: %s; next attempt in %g s", settings.target, error, retry)
            self._failed(error)
            return retry
        self.is_reload_due = False
        self._reload_failures_in_a_row = 0
        agent.logger.info("%s: reloaded", settings.target)
        agent.metrics.count("reloads")
        await self._disk.finish_reload(settings.target, before=before)
        return None

    async def verify(self) -> None:
        """Have the verifier ask for the file as it is now, even if this run has not written it."""
        with suppress(OSError):
            content = await self._disk.content()
            if content is not None:  # the reload command may have moved the file away
                self._digest = _digest_of(content)
        # A file that serfd has not yet replaced, such as a package's own, need not have a digest.
        is_foreign = not self._digest and await self._disk.is_damaged()
        settings = self._settings()
        digest = self._digest
        if digest is None or is_foreign or not settings.verify or self._runs.is_stopping:
            self._verifier.close()
        else:
            self._verifier.expect(
                VersionQuestion(settings.target, settings.verify, settings.check_timeout, digest)
            )

    def _reload_again(self) -> None:
        settings = self._settings()
        if settings.reload:
            self._agent.logger.warning(
                "%s: the program uses another version, reloading again", settings.target
            )
            self.is_reload_due = True
            self._runs.repeat()

    async def _run(
        self, what: str, command: Command, user: str, timeout: float, path: str | None = None
    ) -> None:
        """Run the `check` or `reload` command; if it fails, log its output and raise."""
        launch = Launch(argv_of(command, path))
        if user:
            request = requests.for_file(self._agent.plugin, user, what, command)
            launch = self._agent._launch_as(user, request, launch)
        result = await self._agent.run(launch.argv, stdin=launch.stdin, timeout=timeout)
        if result.status == 0 and not result.timed_out:
            return
        lines = list(last_lines(result.stdout + result.stderr))
        for line in lines:
            self._agent.logger.error("%s: %s: %s", self._settings().target, what, line)
        how = f"not finished after {timeout:g} s" if result.timed_out else result.status_text
        hint = "" if user else run_as_hint(result.stderr)
        raise ProgramError(f"its {what} failed: {how}{hint}", lines)


def _digest_of(content: bytes) -> str:
    return next(iter(digests_in(content)), "")
