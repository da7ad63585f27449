"""`GeneratedFile`: a file rendered from the members, and a reload of the program that reads it.

A program that works must keep working. A command can check a new file before it atomically replaces
the old one. After a failure the old file stays, and the next attempt follows automatically.

This module has the classes that plugins use, and the steps of one run. `Runs` starts a run soon
after the members have changed or the file has been damaged, and repeats one that has failed.
`GeneratedFile._bring_up_to_date` is the run:

1. `FileMembers` says whom the file is to list, or that it is left alone.
2. The plugin's `render` function makes the content, in a thread.
3. If that differs from the file, `FileOnDisk` puts it in place, once `check` has accepted it.
4. `FilePrograms` runs `reload` if that is due, and has `verify` ask whether it has worked.
5. The outcome goes to `serfctl status`, and to the drains that wait for this file.
"""

import os
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.python.failure import Failure

from serfd.agent.arguments import checked, checks_arguments
from serfd.base.denials import permission_hint
from serfd.base.problems import PRINTED, NodeProblem, ProblemSlot
from serfd.base.text import error_message
from serfd.config.durations import Seconds
from serfd.config.outside_secrets import without_outside_secrets
from serfd.config.redaction import redacted
from serfd.events import Member
from serfd.features.toolkit.file_digest import Digests
from serfd.features.toolkit.file_members import FileMembers
from serfd.features.toolkit.file_on_disk import FileOnDisk, content_of
from serfd.features.toolkit.file_programs import FilePrograms, ProgramError
from serfd.features.toolkit.file_settings import FileSettings, common_file_settings
from serfd.features.toolkit.run_progress import Phrases
from serfd.features.toolkit.runs import Runs
from serfd.features.toolkit.verifier import url_in
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.plugin_host.api.specs import hookimpl
from serfd.system.permissions.kinds import Influence
from serfd.system.permissions.needs import Needs
from serfd.system.storage.full_disk import due_to_disk

RENDER_TIME_MAX = Seconds(20.0)
"""Seconds after which rendering a generated file's content is given up."""
RETRY = Seconds(60.0)
"""Seconds until a file that could not be rendered, or that its check refused, is tried again."""
VERIFY_INTERVAL = Seconds(30.0)
"""Seconds between checks of whether another program has changed or deleted the generated file."""


class RenderError(Exception):
    """The file cannot be rendered now; the message, which is logged, says why."""


Render: TypeAlias = Callable[[Sequence[Member], Member, bytes | None], bytes]
"""Returns a file's content, given the selected members, this node, and the current content (None:
there is no file). It runs in a thread, one call at a time, and may raise RenderError."""


@checks_arguments
class GeneratedFile:
    """A file rendered from the members, and rewritten soon after they change."""

    @checked
    def __init__(self, agent: PluginAgent, settings: FileSettings, render: Render) -> None:
        self._agent = agent
        self._settings = common_file_settings(settings)
        self._render = render
        self.on_rendered: Callable[[], None] = lambda: None
        """Called on the loop after each successful rendering, which itself runs in a thread."""
        self._template: Callable[[], str] = lambda: ""
        self._runs = Runs(agent, self._bring_up_to_date, self._inputs)
        self._progress = self._runs.progress
        self._is_rendering = False
        """Whether a thread is still rendering the file, even if that rendering has timed out."""
        self._digests = Digests()
        self._has_failed = False
        self._problem = ProblemSlot(agent.report_problem)
        self._hanging = ProblemSlot(agent.report_problem)
        self._disk = FileOnDisk(agent, lambda: self._settings.target, self._report_hanging)
        self._programs = FilePrograms(
            agent, lambda: self._settings, self._runs, self._disk, self._count_failure
        )
        self._listed = FileMembers(
            agent,
            lambda: self._settings,
            self._runs,
            self._disk,
            self.changed,
            is_for_monitoring=settings._is_for_monitoring,
            is_for_names=settings._is_for_names,
        )
        self._me = agent.watch(
            lambda member: member.name == agent.name, self._runs.follow, trusted=False
        )
        self._cleanups = [
            self._me.close,
            agent.on_trust_change(self._verify),  # which a reload of the daemon calls too
            agent.every(VERIFY_INTERVAL, self._verify),
            agent.at_stop(self._programs.stop_sharing),
            self._programs.stop_verifying,
        ]
        self._configure_runs()

    def start(self) -> None:
        """Bring the file up to date now, and whenever the selected members or this node change."""
        self._programs.share_reloads()
        self._runs.start()

    def changed(self) -> None:
        """Bring the file up to date once the members have stopped changing."""
        self._runs.changed()

    def take(self, settings: FileSettings, render: Render) -> None:
        """Switch to new settings and a new `render` function, and update the file now."""
        old = self._settings
        new = common_file_settings(settings)
        self._settings = new
        if (old.target, old.reload) != (new.target, new.reload):
            self._disk.forget_edit()
        if (old.target, old.verify) != (new.target, new.verify):
            self._programs.stop_verifying()
        self._listed.settings_changed(old)
        self._render = render
        self._configure_runs()
        self.start()

    async def stop(self) -> None:
        """Stop updating the file, and wait for a running update; cancelling aborts that update."""
        self._listed.close()
        for end in self._cleanups:
            end()
        await self._runs.stop()

    # What causes a run.

    def _configure_runs(self) -> None:
        settings = self._settings
        runs = self._runs
        runs.subject = settings.target
        runs.wait = settings.wait
        runs.wait_max = settings.wait_max
        phrases = Phrases(runs.subject, "is about to be written", "is being written and reloaded")
        self._progress.take(phrases, settings.service, settings.tags)

    def _inputs(self) -> object:
        """Return a value that differs whenever the content might."""
        return self._listed.version, self._me.version, self._agent.trust, self._agent.catalog

    async def _verify(self, _: object = None) -> None:
        """Rewrite the generated file if another program has deleted or changed it."""
        self._runs.follow()
        # Before the first rendering there is nothing to compare with. A run that is planned or
        # under way compares the file itself.
        if self._disk.was_rendered and self._runs.is_idle:
            with suppress(OSError):  # the disk hangs, which is a problem already
                if await self._disk.is_damaged_unless_hanging() and self._runs.is_following:
                    self.changed()

    # One run.

    async def _bring_up_to_date(self) -> float | None:
        """Write the file and run its `reload` command, as needed.

        Returns the seconds until a retry, or None if none is needed.
        """
        self._has_failed = False
        with self._programs.awaited_by_others():
            write = Deferred.fromCoroutine(self._write())
            # A reload that is due is tried even if the content cannot be written.
            retries = [await write.addErrback(self._not_written), await self._programs.reload()]
        if self._settings.verify:
            await self._programs.verify()
        if not self._has_failed:
            self._problem.set(None)
        retry = min((delay for delay in retries if delay is not None), default=None)
        # Only a run that leaves nothing to repeat has applied the members for a drain.
        if retry is None:
            self._progress.run_succeeded(*self._listed.old_list())
        return retry

    async def _write(self) -> float | None:
        """Render and write the file if it differs; return the seconds until a retry, or None."""
        settings = self._settings
        agent = self._agent
        # No `await` may come between these two: `begin` records which members this run has read.
        selected = self._listed.selected(has_template=bool(self._template()))
        self._runs.begin()
        path, has_content = await self._disk.find()
        members = await self._listed.to_write(
            selected, has_content=has_content, template=self._template()
        )
        if members is None:  # the file keeps its old list; a change of the members brings a new run
            return None
        marker = self._disk.marker_of(path) if settings.reload else ""
        old, new = await self._rendered(path, marker, members)
        is_new = self._disk.remember_rendering(new)
        if self._disk.is_up_to_date(old=old, new=new):
            return None
        check = partial(self._programs.check, settings)
        if not await self._disk.install(settings, path, old=old, new=new, check=check):
            agent.logger.info("%s was changed by another program in the meantime", path)
            return settings.wait_max
        agent.logger.info("%s written: %d members", path, len(members))
        agent.metrics.count("written")
        self._programs.make_reload_due(settings, new, is_new=is_new)
        return None

    async def _rendered(
        self, path: str, marker: str, members: Sequence[Member]
    ) -> tuple[bytes | None, bytes]:
        """Return the file's current content, or None, and its newly rendered content.

        If the file `marker` exists, serfd has ended before it could reload, so a reload is due.
        Raises RenderError.
        """
        if self._is_rendering:
            raise RenderError("the last rendering was given up and is still running")
        render = self._render
        me = self._agent.me
        has_digest = bool(self._settings.verify)

        thread = 0

        def read_and_render() -> tuple[bool, bytes | None, bytes]:
            nonlocal thread
            thread = threading.get_ident()
            try:
                old = content_of(path)
                is_marked = bool(marker) and os.path.exists(marker)
                new = render(members, me, old)
                return is_marked, old, self._digests.filled_in(new, old) if has_digest else new
            finally:
                self._is_rendering = False

        self._is_rendering = True
        rendering = self._agent.in_thread(read_and_render)
        try:
            is_marked, old, new = await rendering.addTimeout(RENDER_TIME_MAX, self._agent.reactor)
        except TimeoutError:
            why = f"rendering takes longer than {RENDER_TIME_MAX:g} s{_place_of(thread)}"
            raise RenderError(why) from None
        self._programs.is_reload_due |= is_marked
        self.on_rendered()
        return old, new

    # Failures.

    def _not_written(self, failure: Failure) -> float:
        """Report why the file was not written; return the seconds until the next attempt."""
        if failure.check(CancelledError):
            failure.raiseException()
        is_known = failure.check(RenderError, ProgramError, OSError)
        why = redacted(failure.getErrorMessage()) + permission_hint(failure.value)
        self._agent.logger.error(
            "leaving %s unchanged, next attempt within %g s: %s",
            self._settings.target,
            RETRY,
            why,
            extra={} if is_known else {"details": failure},
        )
        self._count_failure(failure.value)
        return RETRY

    def _count_failure(self, error: BaseException | None) -> None:
        self._agent.metrics.count("failures")
        cause = f"{self._settings.target}: {redacted(error_message(error))}"
        self._agent.failed(cause)
        if isinstance(error, ProgramError) and error.output:
            cause += PRINTED + without_outside_secrets(error.output)
        self._has_failed = True
        self._progress.run_failed(cause)
        remedy = f"correct that; serfd keeps trying{permission_hint(error)}"
        self._problem.set(NodeProblem("file", cause, remedy, due_to=due_to_disk(error)))

    def _report_hanging(self, why: str) -> None:
        cause = f"cannot keep {self._settings.target} up to date: {why}"
        self._hanging.set(NodeProblem("file", cause, "check that disk") if why else None)
        if why:
            self._agent.logger.error("%s", cause)
            if self._runs.is_running:
                self._progress.run_failed(cause)


class FilePlugin:
    """A base class for plugins that only generate a file; subclasses add `Settings`, `renderer`."""

    def __init__(self, agent: PluginAgent, settings: Any) -> None:
        self.agent = agent
        self.file = GeneratedFile(agent, settings, self.renderer(settings))

    def renderer(self, settings: Any) -> Render:
        """Return the function that renders the file with these settings."""
        raise NotImplementedError("a FilePlugin must define `renderer`")

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Any) -> None:
        if not isinstance(settings, FileSettings):
            return
        file = common_file_settings(settings)
        needs.file(file.target, "writes `target`", in_place=file.in_place)
        if file.check:
            folder = os.path.dirname(os.path.realpath(file.target))
            needs.directory(folder, "checks a new file beside `target`")
        if file.run_as:
            needs._add(Influence(file.target, file.run_as), "has `run_as`")
        else:
            needs.run(file.check, "runs `check`")
            needs.run(file.reload, "runs `reload`")
        if url_in(file.verify) is None:
            needs.run(file.verify, "runs `verify`")

    @hookimpl
    def start(self) -> None:
        self.file.start()

    @hookimpl
    def reload(self, settings: Any) -> None:
        self.file.take(settings, self.renderer(settings))

    @hookimpl
    async def stop(self) -> None:
        await self.file.stop()


def _place_of(thread: int) -> str:
    """Return the file and line that a thread is running; empty if it has not begun."""
    frame = sys._current_frames().get(thread)
    return "" if frame is None else f", and is at {frame.f_code.co_filename}:{frame.f_lineno}"
