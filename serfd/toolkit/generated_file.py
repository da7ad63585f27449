"""`GeneratedFile`: a file rendered from the members, and a reload of the program that reads it.

A program that works must keep working. A command can check a new file before it atomically replaces
the old one. After a failure the old file stays, and the next attempt follows automatically.
"""

import logging
import os
import re
import shutil
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Annotated, Any, Literal, NamedTuple, TypeAlias, TypeVar

from msgspec import Meta, Struct
from twisted.internet.defer import CancelledError, Deferred, TimeoutError, ensureDeferred, succeed
from twisted.python.failure import Failure

from serfd.agent.view.may_act import is_usual_distrust
from serfd.agent.view.selection import NOT_WELL, Selection, lacks_tags
from serfd.agent.view.watches import Watch
from serfd.arguments import checked, checks_arguments
from serfd.config.durations import Seconds
from serfd.config.redaction import redacted
from serfd.denials import permission_hint
from serfd.events import Member, Trust
from serfd.host.api.plugin_agent import PluginAgent
from serfd.host.api.specs import hookimpl
from serfd.limits import Backoff
from serfd.permissions.needs import Needs
from serfd.problems import NodeProblem, ProblemSlot
from serfd.storage import atomic_file
from serfd.storage.disk_deadline import DiskDeadline
from serfd.storage.full_disk import due_to_disk
from serfd.storage.writer import eagerly
from serfd.subprocesses.command import Command, argv_of
from serfd.subprocesses.process import as_one_line, last_lines
from serfd.toolkit.common_settings import common_settings
from serfd.toolkit.file_digest import Digests, digests_in
from serfd.toolkit.file_verdict import FileFacts, FileVerdict, judge
from serfd.toolkit.kept_list import KeptList
from serfd.toolkit.remembered import Remembered
from serfd.toolkit.run_progress import Phrases
from serfd.toolkit.runs import WAIT, WAIT_MAX, Runs, watch_served
from serfd.toolkit.shared_reloads import SharedReloads, Sharer
from serfd.toolkit.verifier import Question, Verifier, url_in

T = TypeVar("T")

RENDER_TIME_MAX = Seconds(20.0)
"""Seconds after which rendering a generated file's content is given up."""
RETRY = Seconds(60.0)
"""Seconds until a file that could not be rendered, or that its check refused, is tried again."""
VERIFY_INTERVAL = Seconds(30.0)
"""Seconds between checks of whether another program has changed or deleted the generated file."""
RELOAD_RETRY = Backoff(first=1.0, longest=60.0)
"""The growing pauses, in seconds, before a file's failed `reload` command is run again."""
OUTPUT_SHOWN_MAX = 350
"""Characters from the end of a failed check's or reload's output that `serfctl status` shows."""


class RenderError(Exception):
    """The file cannot be rendered now; the message, which is logged, says why."""


class _ProgramError(RenderError):
    """The `check` or `reload` command of a generated file has failed."""

    def __init__(self, message: str, lines: Sequence[str]) -> None:
        super().__init__(message)
        self.output = as_one_line(lines, OUTPUT_SHOWN_MAX)


Render: TypeAlias = Callable[[Sequence[Member], Member, bytes | None], bytes]
"""Returns a file's content, given the selected members, this node, and the current content (None:
there is no file). It runs in a thread, one call at a time, and may raise RenderError."""


class FileSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings common to all plugins that write files."""

    target: str
    """The file to write, an absolute path."""

    tags: dict[str, str] = {}
    """Only members with these tags: a regular expression for each whole value."""

    service: str = ""
    """Only members with a healthy instance of this service."""

    exclude: tuple[str, ...] = NOT_WELL
    """Leave out members with one of these tags."""

    statuses: Annotated[
        tuple[Literal["alive", "leaving", "left", "failed"], ...], Meta(min_length=1)
    ] = ("alive",)
    """Only members with one of these statuses: `alive`, `leaving`, `left`, `failed`."""

    wait: Seconds = WAIT
    """After members change, wait until they have been quiet for this long before writing."""

    wait_max: Seconds = WAIT_MAX
    """Write at most this long after the first change, even if changes continue."""

    check: Command = ()
    """A program to check a new file, `{}`; if it fails, the old file stays."""

    check_timeout: Seconds = Seconds(10.0)
    """The `check` program fails, and `verify` has no answer, if it takes longer than this."""

    reload: Command = ()
    """A program to run after the file has changed, and again until it succeeds."""

    reload_timeout: Seconds = Seconds(30.0)
    """The `reload` program fails if it takes longer than this."""

    verify: Command = ()
    """A URL or a program that shows the digest of the file that the running program uses."""

    allow_empty: bool = False
    """Write the file even if no member is selected, or no other member is alive."""

    in_place: bool = False
    """Overwrite the file instead of replacing it, for a file that is a mount point."""

    mode: str = "0644"
    """Permissions of a new file; an existing file keeps its own."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        if type(self) is not FileSettings:
            _common(self).__post_init__()
            return
        if not os.path.isabs(self.target):
            raise ValueError(f"target is {self.target!r}, expected an absolute path")
        _selection(self)
        if not 0 <= self.wait <= self.wait_max:
            raise ValueError("wait must not be longer than wait_max")
        if min(self.check_timeout, self.reload_timeout) <= 0:
            raise ValueError("check_timeout and reload_timeout must be longer than 0")
        if self.check and not any("{}" in part for part in argv_of(self.check)):
            raise ValueError("check must contain {} in place of the new file's path")
        url_in(self.verify)
        if not re.fullmatch("0?[0-7]{3}", self.mode):
            raise ValueError(f"mode is {self.mode!r}, expected three octal digits like '0644'")


class ServiceListSettings(FileSettings, frozen=True, kw_only=True):
    """`FileSettings` for a file that can be about several services."""

    service: str | tuple[str, ...] = ""  # type: ignore[assignment]
    """Only members with a healthy instance of this service, or of any in this list."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        super().__post_init__()
        if isinstance(self.service, tuple) and not (self.service and all(self.service)):
            raise ValueError(f"service is {list(self.service)}, expected one or more names")


def _selection(settings: FileSettings) -> Selection:
    return Selection(statuses=settings.statuses, tags=settings.tags, exclude=settings.exclude)


def _common(settings: FileSettings) -> FileSettings:
    """Return only the settings that all file-writing plugins share, without a subclass's own."""
    # The settings of 0.1.0. This list never grows.
    shared = [
        "target", "tags", "statuses", "wait", "wait_max", "check", "check_timeout", "reload",
        "reload_timeout", "allow_empty", "mode",
    ]  # fmt: skip
    # 0.2.0 shared these two as well, so they stay shared for the values that it understood.
    with suppress(ValueError, TypeError, AttributeError):
        lacks_tags(tuple(settings.exclude))  # 0.2.0 took neither None nor one string for a list
        shared.append("exclude")
    if isinstance(settings.in_place, bool):
        shared.append("in_place")
    if isinstance(settings, ServiceListSettings):
        shared.append("service")
    return common_settings(settings, FileSettings(target="/", exclude=()), shared)


class _Edit(NamedTuple):
    """Hashes of the file's content before and after its `reload` command, which may change it.

    A hash is None if the file could not be read.
    """

    before: int | None
    after: int | None


@checks_arguments
class GeneratedFile:
    """A file rendered from the members, and rewritten soon after they change."""

    @checked
    def __init__(self, agent: PluginAgent, settings: FileSettings, render: Render) -> None:
        self._agent = agent
        self._settings = _common(settings)
        self._render = render
        self.on_rendered: Callable[[], None] = lambda: None
        """Called on the loop after each successful rendering, which itself runs in a thread."""
        self._template: Callable[[], str] = lambda: ""
        """Returns the path of the file's template, if it has one."""
        self._runs = Runs(agent, self._bring_up_to_date, self._inputs)
        self._progress = self._runs.progress
        self._is_rendering = False
        """Whether a thread is still rendering the file, even if that rendering has timed out."""
        self._refusal = ""
        """Why the file is being left unchanged, as last logged; empty if it may be written."""
        self._problem = ProblemSlot(agent.report_problem)
        self._outdated = ProblemSlot(agent.report_problem)
        self._hanging = ProblemSlot(agent.report_problem)
        self._disk = DiskDeadline(agent.reactor, self._report_hanging)
        self._is_outdated = False
        self._has_failed = False
        self._reload_due = False
        self._reload_failures = 0
        self._written_by = -inf
        """The time by which the run that is under way should have written and checked the file."""
        self._reloads = agent.shared(SharedReloads)
        self._sharer = Sharer(
            lambda: argv_of(self._settings.reload),
            lambda: max(self._written_by, self._runs.begins_by + self._settings.check_timeout),
            self._runs.hurry,
        )
        self._digests = Digests()
        self._digest: str | None = None
        """The digest in the file when it was last written or read; empty if it had none."""
        self._verifier = Verifier(agent, hold=self._progress.hold, reload=self._reload_again)
        self._watch = self._new_watch()
        self._remembered = self._new_remembered()
        self._me = agent.watch(lambda it: it.name == agent.name, self._runs.follow, trusted=False)
        self._ends = [
            self._me.close,
            agent.on_trust_change(self._verify),  # which a reload of the daemon calls too
            agent.every(VERIFY_INTERVAL, self._verify),
            agent.at_stop(partial(self._reloads.remove, self._sharer)),
            self._verifier.close,
        ]
        self._kept = self._new_kept_list()
        """The members that were last written to the file from a complete member list. If the file
        is damaged while no member is selected, it is restored from them."""
        self._expected: int | None = None
        """The hash of the file's content as it was last rendered."""
        self._edit: _Edit | None = None
        """How the last successful `reload` command changed the file; None once the file is
        rewritten."""
        self._configure_runs()

    def start(self) -> None:
        """Bring the file up to date now, and whenever the selected members or this node change."""
        self._reloads.add(self._sharer)
        self._runs.start()

    def changed(self) -> None:
        """Bring the file up to date once the members have stopped changing."""
        self._runs.changed()

    def take(self, settings: FileSettings, render: Render) -> None:
        """Switch to new settings and a new `render` function, and update the file now."""
        old, new = self._settings, _common(settings)
        self._settings = new
        if (old.target, old.reload) != (new.target, new.reload):
            self._edit = None
        if (old.target, old.verify) != (new.target, new.verify):
            self._digest = None
            self._verifier.close()
        if len({(_selection(it), it.service, it.allow_empty) for it in (old, new)}) > 1:
            self._close_lists()
            self._watch, self._kept = self._new_watch(), self._new_kept_list()
            self._remembered = self._new_remembered()
        self._render = render
        self._configure_runs()
        self.start()

    async def stop(self) -> None:
        """Stop updating the file, and wait for a running update; cancelling aborts that update."""
        self._close_lists()
        self._outdated.set(None)
        for end in self._ends:
            end()
        await self._runs.stop()

    # What causes a run.

    def _configure_runs(self) -> None:
        settings, runs = self._settings, self._runs
        runs.subject, runs.wait, runs.wait_max = settings.target, settings.wait, settings.wait_max
        phrases = Phrases(runs.subject, "is about to be written", "is being written and reloaded")
        self._progress.take(phrases, settings.service, settings.tags)

    def _new_watch(self) -> Watch:
        settings = self._settings
        return watch_served(
            self._agent, _selection(settings), self._runs.follow,
            service=settings.service, trusted=not settings.allow_empty,
        )  # fmt: skip

    def _new_remembered(self) -> Remembered | None:
        # A member that has failed has no healthy instance, so `service` never selects it.
        has_failed = "failed" in self._settings.statuses and not self._settings.service
        return Remembered(self._agent, self._runs.follow) if has_failed else None

    def _close_lists(self) -> None:
        self._watch.close()
        self._kept.close()
        if self._remembered is not None:
            self._remembered.close()

    def _only_remembered(self) -> list[Member]:
        """Return the selected failed members that the member list lacks since a restart."""
        if self._remembered is None:
            return []
        found = filter(_selection(self._settings), self._remembered.by_name.values())
        return [each for each in found if self._agent.member(each.name) is None]

    def _new_kept_list(self) -> KeptList:
        settings = self._settings
        return KeptList(
            self._agent, self._follow_kept,
            tags=settings.tags, exclude=settings.exclude, service=settings.service,
        )  # fmt: skip

    def _follow_kept(self) -> None:
        if self._runs.is_following and self._kept.replacement() is not None:
            self.changed()

    def _inputs(self) -> object:
        agent = self._agent
        remembered = None if self._remembered is None else self._remembered.by_name
        return self._watch.version, self._me.version, agent.trust, agent.catalog, remembered

    async def _verify(self, _: object = None) -> None:
        """Rewrite the generated file if another program has deleted or changed it."""
        self._runs.follow()
        if self._expected is not None and self._runs.is_idle:
            with suppress(OSError):  # the disk hangs, which is a problem already
                is_damaged = await self._disk.wait(lambda: ensureDeferred(self._is_damaged()))
                if is_damaged and self._runs.is_following:
                    self.changed()

    async def _is_damaged(self) -> bool:
        found = await self._on_disk(_content_hash, self._settings.target)
        return self._unedited(found) != self._expected

    def _unedited(self, found: int | None) -> int | None:
        """Return the hash that the file would have if the reload command had left it alone."""
        if self._edit is not None and found == self._edit.after:
            return self._edit.before
        return found

    async def _bring_up_to_date(self) -> float | None:
        """Write the file and run its `reload` command, as needed.

        Returns the seconds until a retry, or None if none is needed.
        """
        self._has_failed = False
        # A reload that is due is tried even if the content cannot be written.
        self._written_by = self._agent.reactor.seconds() + self._settings.check_timeout
        try:
            write = Deferred.fromCoroutine(self._write())
            retries = [await write.addErrback(self._not_written), await self._reload()]
        finally:
            self._written_by = -inf
        if self._settings.verify:
            await self._expect_in_use()
        if not self._has_failed:
            self._problem.set(None)
        retry = min((each for each in retries if each is not None), default=None)
        if retry is None:
            kept = self._kept.members
            names = None if kept is None or not self._is_outdated else {each.name for each in kept}
            self._progress.run_succeeded(self._refusal if self._is_outdated else "", names)
        return retry

    # The content.

    async def _write(self) -> float | None:
        """Render and write the file if it differs; return the seconds until a retry, or None."""
        settings, agent = self._settings, self._agent
        selected: Sequence[Member] = self._watch.members
        if remembered := self._only_remembered():
            by_name = {each.name: each for each in (*remembered, *selected)}
            selected = tuple(by_name[name] for name in sorted(by_name))
        self._runs.begin()
        trust, is_complete = agent.trust, self._watch.is_complete
        path, has_content = await self._on_disk(_found, settings.target)
        facts = FileFacts(
            trust, has_members=bool(selected), is_complete=is_complete, has_content=has_content,
            allow_empty=self._settings.allow_empty,
        )  # fmt: skip
        if (members := await self._members_to_write(selected, facts)) is None:
            return None
        self._kept.members = members if is_complete else None
        marker = _beside(path, agent.plugin, "reload-due") if settings.reload else ""
        old, new = await self._rendered(path, marker, members)
        is_new_content = hash(new) != self._expected
        self._expected = hash(new)
        if new == old or self._unedited(hash(old)) == hash(new):
            return None
        if not await self._install(settings, path, marker, old=old, new=new):
            agent.logger.info("%s was changed by another program in the meantime", path)
            return settings.wait_max
        agent.logger.info("%s written: %d members", path, len(members))
        agent.metrics.count("written")
        self._edit = None
        self._digest = _digest_of(new) if settings.verify else None
        self._reload_due = bool(settings.reload)
        if is_new_content:  # not if a reload that failed has only moved the file away
            self._reload_failures = 0
        return None

    async def _members_to_write(
        self, selected: Sequence[Member], facts: FileFacts
    ) -> Sequence[Member] | None:
        """Return the selected members or those that stand in for them; None to leave the file."""
        verdict = judge(facts)
        if verdict.is_problem and self._expected is None and (template := self._template()):
            # A placeholder that was cut from the template has no list that could be outdated.
            is_bare = await self._on_disk(_has_only_lines_of, self._settings.target, template)
            verdict = verdict._replace(is_problem=not is_bare)
        self._report(verdict, facts.trust)
        self._is_outdated = verdict.is_refused and facts.has_content
        if not verdict.is_refused:
            self._kept.close()
            return selected
        if facts.has_content and (replacement := self._replacement(facts.trust)) is not None:
            return replacement
        if self._kept.members is not None and await self._is_damaged():
            return self._kept.members
        return None

    async def _install(
        self, settings: FileSettings, path: str, marker: str, *, old: bytes | None, new: bytes
    ) -> bool:
        """Check the new content and put it in place; return False if `old` is no longer there."""
        agent = self._agent
        beside = _beside(path, agent.plugin, "tmp")
        outcome = None
        try:
            can_replace = False
            if settings.check or old is None or not settings.in_place:
                can_replace = await self._on_disk(
                    _write_beside, beside, path, new, mode=int(settings.mode, 8),
                    must=bool(settings.check),
                )  # fmt: skip
            if settings.check:
                await self._run("check", settings.check, settings.check_timeout, beside)
            if settings.in_place and old is not None:
                can_replace = False
            outcome = await self._on_disk(
                _replace, path, old, new, beside if can_replace else "", marker
            )
        finally:
            removed = succeed(None)
            if outcome != "renamed":
                # Eagerly: after a cancellation, a successor may use the same name at once.
                removed = self._disk.watch(eagerly(agent.in_thread)(_remove, beside))
        await removed
        return outcome != "refused"

    def _report(self, verdict: FileVerdict, trust: Trust) -> None:
        """Log a new objection to the members, and list it as a problem if it is one."""
        target, before, self._refusal = self._settings.target, self._refusal, verdict.objection
        if self._refusal not in ("", before):
            is_usual = is_usual_distrust(trust)
            self._agent.logger.log(
                logging.INFO if is_usual else logging.WARNING, "%s: %s, leaving it unchanged%s",
                target, self._refusal, "" if is_usual else " (allow_empty = true would write it)",
            )  # fmt: skip
        cause = f"{target} keeps an outdated list: {self._refusal}"
        remedy = "bring a member back; allow_empty = true would write the file all the same"
        self._outdated.set(NodeProblem("file", cause, remedy) if verdict.is_problem else None)

    def _replacement(self, trust: Trust) -> Sequence[Member] | None:
        """Return the members to write if none is selected but the file still names dead ones.

        Returns None if the file is to stay as it is.
        """
        is_about_the_living = "alive" in self._settings.statuses
        if trust and is_about_the_living and not self._runs.is_stopping:
            return self._kept.replacement()
        self._kept.close()
        return None

    async def _rendered(
        self, path: str, marker: str, members: Sequence[Member]
    ) -> tuple[bytes | None, bytes]:
        """Return the file's current content, or None, and its newly rendered content.

        Raises RenderError.
        """
        if self._is_rendering:
            raise RenderError("the last rendering was given up and is still running")
        render, me, has_digest = self._render, self._agent.me, bool(self._settings.verify)

        thread = 0

        def read_and_render() -> tuple[bool, bytes | None, bytes]:
            nonlocal thread
            thread = threading.get_ident()
            try:
                old = _content(path)
                is_marked, new = bool(marker) and os.path.exists(marker), render(members, me, old)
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
        # The marker means that serfd ended before it could run the reload.
        self._reload_due |= is_marked
        self.on_rendered()
        return old, new

    def _not_written(self, failure: Failure) -> float:
        if failure.check(CancelledError):
            failure.raiseException()
        is_known = failure.check(RenderError, OSError)
        why = redacted(failure.getErrorMessage()) + permission_hint(failure.value)
        self._agent.logger.error(
            "leaving %s unchanged, next attempt within %g s: %s",
            self._settings.target, RETRY, why, extra={} if is_known else {"details": failure},
        )  # fmt: skip
        self._count_failure(failure.value)
        return RETRY

    def _count_failure(self, error: BaseException | None) -> None:
        self._agent.metrics.count("failures")
        self._agent.failed(cause := f"{self._settings.target}: {redacted(str(error))}")
        if isinstance(error, _ProgramError) and error.output:
            cause += f"; it printed: {error.output}"
        self._has_failed = True
        self._progress.run_failed(cause)
        remedy = f"correct that; serfd keeps trying{permission_hint(error)}"
        self._problem.set(NodeProblem("file", cause, remedy, due_to=due_to_disk(error)))

    def _on_disk(self, function: Callable[..., T], *args: object, **kwargs: object) -> Deferred[T]:
        """Call a function in a thread, and report a problem while the disk hangs.

        The work waits for the real end: a write that was given up could replace a later one.
        """
        return self._disk.watch(self._agent.in_thread(function, *args, **kwargs))

    def _report_hanging(self, why: str) -> None:
        cause = f"cannot keep {self._settings.target} up to date: {why}"
        self._hanging.set(NodeProblem("file", cause, "check that disk") if why else None)
        if why:
            self._agent.logger.error("%s", cause)
            if self._runs.is_running:
                self._progress.run_failed(cause)

    # The programs.

    async def _reload(self) -> float | None:
        """Run the file's `reload` command if due; return the seconds until a retry, or None."""
        settings, agent = self._settings, self._agent
        if not (self._reload_due and settings.reload):
            self._reload_due = False
            self._reloads.needs_none(self._sharer)
            return None
        self._verifier.pause()
        before = await self._on_disk(_content_hash, settings.target)
        self._written_by = -inf
        run = partial(self._run, "reload", settings.reload)
        try:
            await self._reloads.reload(self._sharer, agent.reactor, run, settings.reload_timeout)
        except (RenderError, OSError) as error:
            self._reload_failures += 1
            retry = RELOAD_RETRY.pause(self._reload_failures)
            agent.logger.error("%s: %s; next attempt in %g s", settings.target, error, retry)
            self._count_failure(error)
            return retry
        self._reload_due = False
        self._reload_failures = 0
        agent.logger.info("%s: reloaded", settings.target)
        agent.metrics.count("reloads")
        path = await self._on_disk(os.path.realpath, settings.target)
        await self._on_disk(_remove, _beside(path, agent.plugin, "reload-due"))
        after = await self._on_disk(_content_hash, settings.target)
        if settings.target == self._settings.target:
            self._edit = _Edit(before, after)
        return None

    async def _expect_in_use(self) -> None:
        """Have the verifier ask for the file as it is now, even if this run has not written it."""
        with suppress(OSError):
            content = await self._on_disk(_content, self._settings.target)
            if content is not None:  # the reload command may have moved the file away
                self._digest = _digest_of(content)
        # A file that serfd has not yet replaced, such as a package's own, need not have a digest.
        is_foreign = not self._digest and await self._is_damaged()
        settings, digest = self._settings, self._digest
        if digest is None or is_foreign or not settings.verify or self._runs.is_stopping:
            self._verifier.close()
        else:
            timeout = settings.check_timeout
            self._verifier.expect(Question(settings.target, settings.verify, timeout, digest))

    def _reload_again(self) -> None:
        settings = self._settings
        if settings.reload:
            self._agent.logger.warning(
                "%s: the program uses another version, reloading again", settings.target
            )
            self._reload_due = True
            self._runs.repeat()

    async def _run(self, what: str, command: Command, timeout: float, path: str = "") -> None:
        """Run the `check` or `reload` command; on failure, log its output and raise RenderError."""
        result = await self._agent.run(argv_of(command, path), timeout=timeout)
        if result.status == 0 and not result.timed_out:
            return
        lines = list(last_lines(result.stdout + result.stderr))
        for line in lines:
            self._agent.logger.error("%s: %s: %s", self._settings.target, what, line)
        how = f"not finished after {timeout:g} s" if result.timed_out else result.status_text
        raise _ProgramError(f"its {what} failed: {how}", lines)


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
        file = _common(settings)
        needs.file(file.target, "writes `target`", in_place=file.in_place)
        if file.check:
            folder = os.path.dirname(os.path.realpath(file.target))
            needs.directory(folder, "checks a new file beside `target`")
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


class FollowedFile(GeneratedFile):
    """An earlier name of `GeneratedFile`, with `make` for `render`."""

    def __init__(self, agent: PluginAgent, settings: FileSettings, make: Render) -> None:
        super().__init__(agent, settings, make)

    def take(self, settings: FileSettings, make: Render) -> None:
        """Switch to new settings and a new `make` function, and update the file now."""
        super().take(settings, make)


CannotMake = RenderError
"""The name that `RenderError` had in 0.1.0."""


def _beside(path: str, plugin: str, kind: str) -> str:
    """Return the path of a hidden helper file beside `path`, which `*.conf` does not match."""
    folder, name = os.path.split(path)
    return os.path.join(folder, f".{name}.serfd-{plugin}.{kind}")


def _place_of(thread: int) -> str:
    """Return the file and line that a thread is running; empty if it has not begun."""
    frame = sys._current_frames().get(thread)
    return "" if frame is None else f", and is at {frame.f_code.co_filename}:{frame.f_lineno}"


def _found(target: str) -> tuple[str, bool]:
    """Return the real path of the file and whether the file has any content."""
    path = os.path.realpath(target)
    try:
        return path, os.path.getsize(path) > 0
    except OSError:
        return path, False


def _remove(path: str) -> None:
    with suppress(OSError):
        os.unlink(path)


def _content(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except FileNotFoundError:
        return None


def _has_only_lines_of(path: str, template: str) -> bool:
    try:
        lines, fixed = ({*(_content(each) or b"").splitlines()} for each in (path, template))
    except OSError:
        return False
    return lines <= fixed


def _digest_of(content: bytes) -> str:
    return next(iter(digests_in(content)), "")


def _content_hash(path: str) -> int | None:
    """Return a hash of the file's content (of None if it is missing); None on a read error."""
    try:
        return hash(_content(path))
    except OSError:
        return None


def _write_beside(beside: str, path: str, content: bytes, *, mode: int, must: bool) -> bool:
    """Write the content to `beside` and return whether that file may replace `path`.

    It may not if it cannot have the same owner, or if it could not be created, which is an OSError
    if it `must` be.
    """
    fd = atomic_file.create(beside, 0o600, instead_of="" if must else path)
    if fd is None:
        return False
    try:
        can_replace = True
        try:
            old = os.stat(path)
        except FileNotFoundError:
            os.fchmod(fd, mode)
        else:
            try:
                os.fchown(fd, old.st_uid, old.st_gid)
            except PermissionError:
                can_replace = False
            shutil.copystat(path, beside)  # permissions and SELinux labels
        atomic_file.write_synced(fd, content)
    finally:
        os.close(fd)
    return can_replace


def _replace(
    path: str, old: bytes | None, new: bytes, beside: str, marker: str
) -> Literal["renamed", "overwritten", "refused"]:
    """Replace the content of the file, by renaming `beside` if that is not empty. Raises OSError.

    Refuse, and change nothing, if the content is no longer `old`. The marker is a file that says,
    after a crash, that a reload is due.
    """
    if _content(path) != old:
        return "refused"
    if marker:
        with suppress(OSError):
            os.close(os.open(marker, os.O_WRONLY | os.O_CREAT, 0o600))
    if beside and atomic_file.renamed(beside, path):
        atomic_file.sync_directory(path)
        return "renamed"
    atomic_file.write_in_place(path, new)
    return "overwritten"
