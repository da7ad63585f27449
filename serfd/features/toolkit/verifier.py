"""`Verifier`: asks a running program which version of a generated file it uses.

A reload command that succeeds proves little. HAProxy ignores a signal that comes while it reloads,
and no signal tells that the new configuration has failed to start. So drains wait until the program
shows the digest of the current file.
"""

import re
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from math import inf
from typing import NamedTuple
lazy from ssl import SSLContext

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectError

from serfd.base.limits import Backoff
from serfd.base.problems import PRINTED, NodeProblem, ProblemSlot
from serfd.config.commands import Command
from serfd.config.durations import Seconds
from serfd.config.redaction import HIDDEN, redacted
from serfd.features.toolkit.file_digest import BLANK, digests_in
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.http.exchange import Url, tls_context
from serfd.system.http.fetch import Request, fetch
from serfd.system.subprocesses.command import argv_of
from serfd.system.subprocesses.process import as_one_line, last_lines
from serfd.system.tasks import Tasks
from serfd.system.timer import Timer

ASK_AGAIN = Backoff(first=0.05, longest=2.0)
"""The growing pauses, in seconds, between questions to a program that has not shown the file."""
ASK_INTERVAL = Seconds(30.0)
"""Seconds between questions to a program that uses the current file."""
RELOAD_AGAIN = Backoff(first=2.0, longest=600.0)
"""The growing pauses, in seconds, before a reload that had no effect is repeated. They grow long
because each reload may leave old workers behind."""
OUTAGE_AFTER = Seconds(60.0)
"""Seconds after which it is an outage that a program uses another version of its file."""
STDERR_SHOWN_MAX = 250
"""Characters from the end of a failed command's standard error that `serfctl status` shows."""

_CREDENTIALS = re.compile(r"""(?<![^\s'"])[^\s'":/]+:(?!//)\S*@""")
"""Matches the user and the password of a URL that lacks its scheme."""


class VersionQuestion(NamedTuple):
    """How to ask for the version of a file, and which answer is right."""

    target: str
    verify: Command
    timeout: Seconds
    digest: str
    """The digest in the file; empty if the file has none."""


class _NoAnswerError(Exception):
    """The program has not said which version it uses; the message says why, unless it hangs."""


def url_in(verify: Command) -> Url | None:
    """Return the URL that a setting `verify` is; None for a command. Raises ValueError."""
    if not (isinstance(verify, str) and verify.lower().startswith(("http://", "https://"))):
        return None
    try:
        return Url.parse(verify)
    except ValueError:
        raise ValueError("verify is not of the form http://HOST[:PORT]/PATH") from None


@dataclass(eq=False, repr=False)
class Verifier:
    """Holds back drains, asks for reloads and lists a problem until a program uses its file."""

    _agent: PluginAgent
    _: KW_ONLY
    hold: Callable[[str], None]
    reload: Callable[[], None]

    def __post_init__(self) -> None:
        """Nothing is asked before `expect`.

        Args:
            agent: the plugin's agent.
            hold: is told why drains have to wait, or the empty string if they need not.
            reload: repeats the reload, if the file has such a command.
        """
        self._problem = ProblemSlot(self._agent.report_problem)
        self._question: VersionQuestion | None = None
        self._asking = Tasks(self._agent.logger)
        self._tls: SSLContext | None = None
        self._repeated_reloads = 0
        self._behind_since = inf
        """Since when all answers have shown another version than the file's."""
        self._silence_timer = Timer.in_plugin(self._agent, self._warn_of_silence)
        """Is set while the program is asked in vain. It stands still during a reload."""
        self._silence_left_at_reload = inf
        self._is_silent = False
        """Whether that timer has run out, so that drains no longer wait for an answer."""
        self._why_silent = ""
        self._agent.at_stop(self.pause)

    def expect(self, question: VersionQuestion) -> None:
        """Ask from now on whether the program uses this version of the file."""
        if not question.digest:
            self.pause()
            self._question = question
            cause = f"{question.target} has no digest, which the setting verify needs"
            remedy = f"put {{{{ digest }}}} into its template, or the word {BLANK.decode()} into it"
            self._settle(NodeProblem("file", cause, remedy, subject=question.target))
            return
        if question != self._question:
            self.pause()
            self._question = question
            self._repeated_reloads = 0
            # Drains wait for the new version, unless the program has stopped answering anyway.
            if not self._is_silent:
                self.hold(f"{question.target} is not yet in use")
        if not self._asking:
            _ = self._asking.start(self._follow(question), f"Verifying {question.target}")

    def pause(self) -> None:
        """Ask nothing until the next `expect`, because the program is being reloaded."""
        if self._silence_timer.is_set:
            self._silence_left_at_reload = self._silence_timer.due - self._agent.reactor.seconds()
            self._silence_timer.cancel()
        self._asking.cancel()

    def close(self) -> None:
        """Ask no longer, and end all that has followed from the answers."""
        self.pause()
        self._end_silence()
        self._question = None
        self._settle(None)

    async def _follow(self, question: VersionQuestion) -> None:
        """Ask again and again; while the program shows another digest, repeat the reload."""
        now = self._agent.reactor.seconds
        misses = 0
        reload_at = inf
        while True:
            shown = await self._shown_digests(question)
            if question.digest in shown:
                self._confirm_version(question)
                misses = 0
                reload_at = inf
                await self._agent.sleep(ASK_INTERVAL)
                continue
            misses += 1
            pause = ASK_AGAIN.pause(misses)
            # Only another digest proves that the reload had no effect; silence repeats none. The
            # first such answer sets `reload_at`, and `min` keeps later ones from postponing it.
            if shown:
                self._hold_for_other_version(question)
                if now() >= reload_at:
                    self._repeated_reloads += 1
                    reload_at = inf
                    self.reload()
                reload_at = min(reload_at, now() + RELOAD_AGAIN.pause(self._repeated_reloads + 1))
                pause = min(pause, max(0.0, reload_at - now()))
            await self._agent.sleep(pause)

    async def _shown_digests(self, question: VersionQuestion) -> list[str]:
        # The time limit spans all questions without an answer. After a reload it goes on with what
        # was left, so that repeated reloads cannot keep drains waiting for ever.
        if not self._is_silent:
            self._silence_timer.set_within(min(self._silence_left_at_reload, question.timeout))
        try:
            shown = await self._ask(question)
        except _NoAnswerError as error:
            # Keep the old wording if only numbers in the output differ, such as a time. Each new
            # wording would be a changed problem, and so news for the other members.
            why = str(error)
            if _gist(why) != _gist(self._why_silent):
                self._why_silent = why
            if self._is_silent:
                self._warn_of_silence()
            return []
        self._end_silence()
        return shown

    def _end_silence(self) -> None:
        self._silence_timer.cancel()
        self._silence_left_at_reload = inf
        self._is_silent = False
        self._why_silent = ""

    # What follows from an answer.

    def _confirm_version(self, question: VersionQuestion) -> None:
        if self._repeated_reloads or self._problem.current is not None:
            self._agent.logger.info("%s: the program uses it now", question.target)
        self._repeated_reloads = 0
        self._settle(None)

    def _hold_for_other_version(self, question: VersionQuestion) -> None:
        """Hold back drains, as the program uses another version; list a problem if that lasts."""
        now = self._agent.reactor.seconds()
        self._behind_since = min(self._behind_since, now)
        lasted = now - self._behind_since
        cause = f"{question.target}: the program still uses another version of this file"
        remedy = "see in the program's log why it does not load the file, or restart the program"
        problem = NodeProblem(
            "file", cause, remedy, subject=question.target, is_outage=lasted >= OUTAGE_AFTER
        )
        self.hold(cause)
        # A program needs a moment to load the file, so a short delay is no problem.
        self._list(problem if lasted >= min(question.timeout, OUTAGE_AFTER) else None)

    def _warn_of_silence(self) -> None:
        assert self._question is not None
        target, _, timeout, _ = self._question
        why = self._why_silent or f"no answer within {timeout:g} s"
        cause = f"{target}: cannot verify that the program uses this file: {why}"
        remedy = "start the program, or correct the setting verify"
        self._is_silent = True
        self._settle(NodeProblem("file", cause, remedy, subject=target))

    def _settle(self, problem: NodeProblem | None) -> None:
        """Let drains go on, because the program is not known to use another version."""
        self._behind_since = inf
        self.hold("")
        self._list(problem)

    def _list(self, problem: NodeProblem | None) -> None:
        before = self._problem.current
        if problem is not None and (before is None or _headline(problem) != _headline(before)):
            self._agent.logger.warning("%s", problem.cause)
        self._problem.set(problem)

    # The question.

    async def _ask(self, question: VersionQuestion) -> list[str]:
        """Return the digests that the program shows, at least one. Raises _NoAnswerError."""
        url = url_in(question.verify)
        asked = Deferred.fromCoroutine(self._get(url) if url else self._run(question.verify))
        try:
            answer = await asked.addTimeout(question.timeout, self._agent.reactor)
        except TimeoutError:
            raise _NoAnswerError from None
        except (OSError, ValueError, ConnectError) as error:
            raise _NoAnswerError(_without_secrets(str(error))) from None
        shown = digests_in(answer)
        if not shown:
            raise _NoAnswerError("the answer has no digest")
        return shown

    async def _get(self, url: Url) -> bytes:
        response = await fetch(
            self._agent.reactor, Request(url), tls=self._context, follow_redirects=False
        )
        if not 200 <= response.status < 300:
            raise _NoAnswerError(f"{url.origin} answers with status {response.status}")
        return response.body

    async def _context(self) -> "SSLContext":
        if self._tls is None:
            self._tls = await self._agent.in_thread(tls_context, "", verify=True)
        return self._tls

    async def _run(self, command: Command) -> bytes:
        result = await self._agent.run(argv_of(command), timeout=None)
        if result.status != 0:
            # Not the standard output, which may be a whole configuration with its secrets.
            stderr = _without_secrets(result.stderr.decode("utf-8", "backslashreplace"))
            output = as_one_line(last_lines(stderr.encode()), STDERR_SHOWN_MAX)
            printed = PRINTED + output if output else ""
            raise _NoAnswerError(f"the command failed: {result.status_text}{printed}")
        return result.stdout


def _without_secrets(text: str) -> str:
    """Return an error as it may be shown. It quotes a URL that was taken for a program's name."""
    return redacted(_CREDENTIALS.sub(f"{HIDDEN}@", text))


def _gist(why: str) -> tuple[str, str]:
    """Return why there is no answer, and what the program has printed apart from numbers."""
    reason, _, output = why.partition(PRINTED)
    return reason, re.sub(r"\d+", "", output)


def _headline(problem: NodeProblem) -> tuple[str, bool]:
    """Return what must change for a problem to be logged again; the output may change often."""
    return problem.cause.partition(PRINTED)[0], problem.is_outage
