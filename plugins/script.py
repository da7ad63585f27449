"""Run Serf's event scripts: the programs that `event_handlers` lists for events and queries.

    [plugins.script]
    handlers_dir = "/etc/serfd/handlers.d"

also runs the programs in its directories `member-failed`, `user:deploy`, `all` and so on.
"""

import logging
import math
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Annotated, NamedTuple, TypeVar

from twisted.internet.defer import Deferred, TimeoutError

from serfd.hooks import (
    BUILT_IN_QUERIES,
    Agent,
    AnswerTooLong,
    CommandError,
    Member,
    Meta,
    Needs,
    NodeProblem,
    ProblemSet,
    Query,
    QueuedRun,
    RunLimits,
    RunQueues,
    Seconds,
    ServiceChange,
    ServiceEvent,
    Struct,
    UserEvent,
    hookimpl,
    is_litter,
    last_lines,
)
from serfd.hooks._bundled import (
    FAILURES_MAX,
    follow_reloads,
    note_handlers,
    problem_id,
    program_of,
    public_command,
    redacted,
    resync_of,
)

SERVICE_CHANGED, SERVICE_UPDATED = _ONLY_BY_NAME = "service-changed", "service-updated"
"""The events about services. Serf lacks them, so a script runs for them only if its filter or its
directory names them; the filter `*` and the directory `all` do not."""
_FILTERS = (
    "*", "member-join", "member-leave", "member-failed", "member-update", "member-reap", "user",
    "query", *_ONLY_BY_NAME,
)  # fmt: skip
OUTPUT_MAX = 8192
"""Bytes of a script's output to keep, counted from its end."""
SLOW = Seconds(1.0)
"""The log names a script that runs longer than this, once per run."""
LAST_START = Seconds(1.0)
"""Seconds that waiting scripts get to start when serfd stops."""

_SHELL = ("/bin/sh", "-c")
# What the script of a query writes to stderr is part of the answer, in the order of writing.
_SHELL_OF_QUERIES = ("/bin/sh", "-c", 'exec /bin/sh -c "$0" 2>&1')
# A path and words that a shell passes on unchanged: the program is started without the shell.
_PROGRAM = re.compile(r"[\w.+-]*/[\w./+-]*( +[\w./+:,=@%-]+)*", re.ASCII)
_BACKUP = re.compile(r"\..*|.*~|#.*#|.*\.(bak|orig|rej|swp|dpkg-\w+|ucf-\w+|rpm\w+)")
_CANNOT_START = (126, 127)
"""The statuses with which a shell says that a program is not executable, or was not found."""
_OPEN = "others may write to it"
_ESCAPES = str.maketrans({"\t": "\\t", "\n": "\\n"})

T = TypeVar("T")

log = logging.getLogger("serfd.plugins.script")


class Handler(NamedTuple):
    """One entry of `event_handlers`."""

    filters: tuple[str, ...]
    script: str

    def times(self, event: str, name: str) -> int:
        """Return how often the script runs for an event: once for each matching filter."""
        if event in _ONLY_BY_NAME:
            return self.filters.count(event)
        matching = ("*", event, f"{event}:", f"{event}:{name}")
        return sum(item in matching for item in self.filters)


@dataclass(eq=False, slots=True, kw_only=True)
class Run(QueuedRun):
    """A script to run for an event. Its queue is the handler, or a directory in `handlers_dir`."""

    argv: Sequence[str]
    script: str
    """The script, as the log shows it."""
    event: str
    """The kind of event in Serf's words: `member-join`, `user`, `query`."""
    what: Sequence[Member] | ServiceEvent | UserEvent | Query
    ended: Deferred[None] | None = None
    """For the last script of a query: fires when the script has ended and sent its answer."""
    after: list["Run"] = field(default_factory=list)
    """The runs for earlier changes of the same members that must end before this one starts.

    Until then, the later runs of its queue pass it.
    """
    has_succeeded: bool = False
    when_over: list[Callable[..., None]] = field(default_factory=list)
    """Called with `has_succeeded` when the run has ended or was dropped."""

    @property
    def is_ready(self) -> bool:
        """Whether all runs that this one waits for are over."""
        return not self._may_be_passed and (self.before is None or self.before.is_over)

    @property
    def _may_be_passed(self) -> bool:
        while self.after and self.after[-1].is_over:
            self.after.pop()
        return bool(self.after)

    def _end(self) -> None:
        self.is_over, self.after = True, []
        while self.when_over:
            self.when_over.pop()(has_succeeded=self.has_succeeded)

    @property
    def input(self) -> bytes:
        """The script's standard input, as section 6 of docs/spec/agent.md defines it."""
        if isinstance(self.what, ServiceEvent):
            lines = (_change_line(change, self.event) for change in self.what.changes)
            return "".join(lines).encode("utf-8", "surrogateescape")
        if not isinstance(self.what, UserEvent | Query):
            return member_lines(self.what)
        payload = self.what.payload
        return payload + b"\n" if payload and not payload.endswith(b"\n") else payload

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that name a user event or query, and its Lamport time."""
        match self.what:
            case UserEvent(ltime=ltime, name=name):
                return {"SERF_USER_EVENT": name, "SERF_USER_LTIME": str(ltime)}
            case Query(ltime=ltime, name=name):
                return {"SERF_QUERY_NAME": name, "SERF_QUERY_LTIME": str(ltime)}
            case _:
                return {}


class MemberOrder:
    """Keeps each member's changes in order across handlers, so that no join overtakes a leave.

    A handler that gets both of two changes, as one for `*` does, sees them in order by itself. So
    it neither waits for another handler nor holds one up. The changes of a member's services keep
    their place among its changes only within each handler.
    """

    def __init__(self) -> None:
        self._latest: dict[str, dict[tuple[str, str], tuple[Run, Set[str]]]] = {}
        """By member, queue and event: the latest run that is not over, and its event's queues."""

    def split(self, named: Iterable[tuple[str, T]], runs: Sequence[Run]) -> list[list[T]]:
        """Group an event's parts by the runs that they wait for, so that none delays another.

        `named` has each part with the name of its member, and `runs` are all of the event's runs.
        """
        queues = {each.queue for each in runs}
        groups: dict[frozenset[Run], list[T]] = {}
        for name, part in named:
            awaited = (other for run in runs for other in self._awaited(name, run, queues))
            groups.setdefault(frozenset(awaited), []).append(part)
        return list(groups.values())

    def add(self, run: Run, names: Sequence[str], queues: Set[str]) -> None:
        """Let a run about these members wait for earlier ones, as its `before` does.

        `queues` are those of all the event's runs.
        """
        key = run.queue, run.event
        earlier = dict.fromkeys(run.before.after if isinstance(run.before, Run) else ())
        for name in dict.fromkeys(names):
            earlier |= dict.fromkeys(self._awaited(name, run, queues))
            self._latest.setdefault(name, {})[key] = run, queues
        run.after += earlier

        def remove(**_: object) -> None:
            for name in names:
                if (latest := self._latest.get(name, {})).get(key, (None,))[0] is run:
                    del latest[key]
                    if not latest:
                        del self._latest[name]

        run.when_over.append(remove)

    def _awaited(self, name: str, run: Run, queues: Set[str]) -> Iterator[Run]:
        """Yield the runs about a member that a new run could overtake, and must not."""
        for other, its_queues in self._latest.get(name, {}).values():
            if other.queue == run.queue:
                if other._may_be_passed:
                    yield other
            elif run.event in _ONLY_BY_NAME or other.event in _ONLY_BY_NAME:
                continue
            elif other.queue not in queues and run.queue not in its_queues:
                yield other


class FailingScripts:
    """Lists a problem for each script that keeps failing, until it succeeds or serfd reloads."""

    def __init__(self, agent: Agent) -> None:
        self._in_a_row: dict[str, int] = {}
        self._problems = ProblemSet(agent.report_problem)
        # With `resync_members`, the plugin's own problem may report the same failures.
        self._due_to = problem_id("plugin", agent.plugin)
        follow_reloads(agent, self._forget_all)

    def failed(self, run: Run, shown: str, why: str) -> None:
        """Count a failure of the run's script, which a problem calls `shown`."""
        self._in_a_row[run.script] = count = self._in_a_row.get(run.script, 0) + 1
        if count >= FAILURES_MAX:
            cause = f"script '{shown}' keeps failing, last for {run.event}: {redacted(why)}"
            remedy = "see its output in the log; after a fix, run serfctl reload"
            self._problems.set(
                run.script, NodeProblem("script", cause, remedy, subject=shown, due_to=self._due_to)
            )

    def forget(self, script: str) -> None:
        """Forget the failures of a script, and end its problem."""
        self._in_a_row.pop(script, None)
        self._problems.set(script, None)

    def _forget_all(self) -> None:
        for script in list(self._in_a_row):
            self.forget(script)


class ScriptDirectories:
    """The scripts in directories named after events; the directories are read at each event."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._logged: dict[str, str] = {}
        """By path, why a script or directory does not run; kept so that the log says it once."""

    def scripts(self, event: str, name: str) -> Iterator[tuple[str, str]]:
        """Yield directory and path of each script, sorted by name within a directory."""
        # Compare names only: a name from the network must not become part of a path.
        there = self._list(self._root)
        for folder in (event,) if event in _ONLY_BY_NAME else ("all", event, f"{event}:{name}"):
            if folder in there:
                for script in self._list(os.path.join(self._root, folder)):
                    path = os.path.join(self._root, folder, script)
                    if self._is_usable(path, problem(path)):
                        yield folder, path

    def _list(self, folder: str) -> list[str]:
        """Return the sorted names in a directory; none if it cannot be used."""
        names: list[str] = []
        try:
            why = _OPEN if os.stat(folder).st_mode & stat.S_IWOTH else ""
            if not why:
                names = sorted(name for name in os.listdir(folder) if not is_litter(name))
        except OSError as error:
            why = str(error.strerror)
        return names if self._is_usable(folder, why) else []

    def _is_usable(self, path: str, why: str) -> bool:
        """Return whether `why`, the reason to skip a path, is empty; log the reason if new."""
        if not why:
            self._logged.pop(path, None)
        elif self._logged.get(path) != why:
            self._logged[path] = why
            log.warning("%s is left out: %s", path, why)
        return not why


class Plugin:
    """Runs scripts; those of one event one after the other, in the order of the configuration.

    The scripts of one handler run in the order of their events, those of different events side by
    side, unless they are about the same member. A run that waits for that reason is passed. The
    scripts for queries have their own queues, because the node that asks does not wait long.
    """

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.script]; `event_handlers` of the main table run first."""

        handlers: tuple[str, ...] = ()
        """Strings "FILTER=SCRIPT", as in `event_handlers`."""

        concurrency: Annotated[int, Meta(ge=1, le=64)] = 4
        """At most this many scripts run at a time for events, and for queries per handler."""

        timeout: Seconds = Seconds(0.0)
        """A script that runs longer is killed with all its child processes; 0: no limit."""

        queue: Annotated[int, Meta(ge=1, le=100_000)] = 1024
        """At most this many runs of one handler wait to start; then the oldest is dropped."""

        handlers_dir: str = ""
        """A directory with directories named after events, whose scripts are all run."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            for spec in self.handlers:
                parse_handler(spec)
            if self.timeout < 0:
                raise ValueError("timeout must not be negative")
            if self.handlers_dir and not os.path.isabs(self.handlers_dir):
                raise ValueError(
                    f"handlers_dir is {self.handlers_dir!r}, expected an absolute path"
                )

        @property
        def for_events(self) -> RunLimits:
            """The limits on scripts for events."""
            return RunLimits(1, running=self.concurrency, waiting_per_queue=self.queue)

        @property
        def for_queries(self) -> RunLimits:
            """The limits on scripts for queries."""
            return RunLimits(self.concurrency, running=math.inf, waiting_per_queue=self.queue)

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._agent = agent
        self._events = RunQueues(self._invoke_for_event, settings.for_events, log)
        self._queries = RunQueues(self._invoke_for_query, settings.for_queries, log)
        self._order = MemberOrder()
        self._failing = FailingScripts(agent)
        self._update_scripts: Set[str] = set()
        """With `resync_members`, the scripts that get `member-update`."""
        self._updates: dict[object, ServiceChange] = {}
        """The last update of each service instance, held back while events wait in the mailbox."""
        self._take(settings)
        agent.follow_services(self._services_updated, updates=True)

    def _take(self, settings: Settings) -> None:
        self._settings = settings
        self._handlers = [parse_handler(spec) for spec in settings.handlers]
        self._directories = (
            ScriptDirectories(settings.handlers_dir) if settings.handlers_dir else None
        )
        self._events.limits, self._queries.limits = settings.for_events, settings.for_queries

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Declare that the plugin runs each handler's command; it does not read the scripts."""
        for spec in settings.handlers:
            needs.run(parse_handler(spec).script, "runs a handler")
        if os.path.normpath(settings.handlers_dir).split("/")[1:2] in (["home"], ["root"]):
            needs.run([settings.handlers_dir], "runs the scripts in `handlers_dir`")  # hidden

    @hookimpl
    def start(self) -> None:
        """Tell the log the handlers, and `resync_members` which changes of members have scripts."""
        note_handlers(self._agent, [each.script for each in self._handlers])
        if (resync := resync_of(self._agent)) is None:
            return
        scripts = {
            it: self._scripts(f"member-{it}") for it in ("join", "leave", "failed", "update")
        }
        self._update_scripts = updates = scripts["update"]
        resync.follow(
            [f"member_{kind}" for kind in scripts if scripts[kind]],
            has_plain_pair=bool(scripts["join"] - updates and scripts["leave"] - updates),
        )

    @hookimpl
    def member_join(self, members: Sequence[Member]) -> None:
        """Run the scripts for `member-join`."""
        self._put_members("member-join", members)

    @hookimpl
    def member_leave(self, members: Sequence[Member]) -> None:
        """Run the scripts for `member-leave`."""
        self._put_members("member-leave", members)

    @hookimpl
    def member_failed(self, members: Sequence[Member]) -> None:
        """Run the scripts for `member-failed`."""
        self._put_members("member-failed", members)

    @hookimpl
    def member_update(self, members: Sequence[Member]) -> None:
        """Run the scripts for `member-update`."""
        self._put_members("member-update", members)

    @hookimpl
    def member_reap(self, members: Sequence[Member]) -> None:
        """Run the scripts for `member-reap`."""
        self._put_members("member-reap", members)

    @hookimpl
    def service_changed(self, changes: Sequence[ServiceChange]) -> None:
        """Run the scripts for `service-changed`."""
        self._put_updates(before=changes[-1].time)
        self._put_services(SERVICE_CHANGED, changes)

    @hookimpl
    def user_event(self, event: UserEvent) -> None:
        """Run the scripts for `user`."""
        self._put(self._events, "user", event.name, event)

    # Scripts run for every query, even if another plugin answers it. They answer through the agent,
    # so that no plugin waits for them.
    @hookimpl(tryfirst=True)
    def query(self, query: Query) -> Deferred[None] | None:
        """Run the scripts for `query`; they respond themselves, so no other plugin waits for them.

        For a query that serfd answers itself if no plugin does, the result fires when the scripts
        have ended. Otherwise serfd's answer would always come before theirs.
        """
        ended: Deferred[None] | None = Deferred() if query.name in BUILT_IN_QUERIES else None
        has_scripts = self._put(self._queries, "query", query.name, query, ended)
        return ended if has_scripts else None

    @hookimpl
    def events_lost(self, count: int) -> None:
        """Log the loss: no script runs for these events."""
        log.warning("%d user events were dropped, no scripts run for them", count)
        self._review_updates()

    @hookimpl
    def reload(self, settings: Settings) -> None:
        """Use the new settings from the next event on. Running and waiting scripts continue."""
        self._take(settings)
        self.start()
        if (resync := resync_of(self._agent)) is not None:
            resync.repeat_joins()  # for new scripts; the others have succeeded, and do not run

    @hookimpl
    async def stop(self) -> None:
        """Leave scripts running, because one of them may be restarting serfd.

        Waiting scripts get a moment to start. If a reload has disabled the plugin, they all run
        later, in their order.
        """
        self._put_updates()
        for queues in (self._events, self._queries):
            if queues.waiting:
                limit = min(LAST_START, self._agent.hook_timeout / 4)
                try:
                    await queues.all_started().addTimeout(limit, self._agent.reactor)
                except TimeoutError:
                    log.warning(
                        "%d scripts are still waiting: they will not run if serfd ends",
                        queues.waiting,
                    )
        if running := self._events.running + self._queries.running:
            log.info("%d scripts are left running", running)

    def _services_updated(self, event: ServiceEvent) -> None:
        self._updates |= {change.instance.key: change for change in event.changes}
        self._review_updates()

    def _review_updates(self) -> None:
        """Check soon whether the mailbox is empty, if updates wait. Each event must call this."""
        if self._updates:
            self._agent.later(0, self._put_updates_in_turn)

    def _put_updates_in_turn(self) -> None:
        """Queue the scripts for `service-updated`, unless events still wait in the mailbox.

        Such an event may be older, and would then tell a script the old port after the new one.
        """
        if not self._updates:
            return
        if not any(it.waiting for it in self._agent.plugins() if it.name == self._agent.plugin):
            self._put_updates()

    def _put_updates(self, before: float = math.inf) -> None:
        """Queue the scripts for `service-updated`, for the updates that are older than `before`."""
        keys = [key for key, change in self._updates.items() if change.time < before]
        if changes := tuple(map(self._updates.pop, keys)):
            self._put_services(SERVICE_UPDATED, changes)

    def _put(
        self,
        queues: RunQueues[Run],
        event: str,
        name: str,
        what: UserEvent | Query,
        ended: Deferred[None] | None = None,
    ) -> bool:
        """Queue the scripts for an event, if it has any; `ended` fires after the last one."""
        runs = self._runs(event, name, what)
        if runs:
            runs[-1].ended = ended
        for before, run in pairwise(runs):
            run.before = before
        queues.put(runs)
        return bool(runs)

    def _put_services(self, event: str, changes: Sequence[ServiceChange]) -> None:
        """Queue the scripts for changes of services."""
        if not (runs := self._runs(event, "", ())):
            return
        queues, needed = {each.queue for each in runs}, []
        for group in self._order.split(((it.instance.member.name, it) for it in changes), runs):
            what, before = ServiceEvent(tuple(group)), None
            for whole in runs:
                before = run = replace(whole, what=what, before=before, after=[], when_over=[])
                needed.append(run)
                self._order.add(run, [it.instance.member.name for it in group], queues)
        self._events.put(needed)

    def _put_members(self, event: str, members: Sequence[Member]) -> None:
        """Queue the scripts for a change of members; for a repeated one, those that have failed."""
        if not (runs := self._runs(event, "", members)):
            return
        queues, resync = {each.queue for each in runs}, resync_of(self._agent)
        done = {each.script: set[str]() for each in runs}
        scripts = None if resync is None else resync.scripts
        if scripts is not None:
            for script, skipped in done.items():
                skipped.update(scripts.done_by(script, gets_updates=script in self._update_scripts))
        needed = []
        for group in self._order.split(((it.name, it) for it in members), runs):
            before = None
            for whole in runs:
                left = [each for each in group if each.name not in done[whole.script]]
                if names := [each.name for each in left]:
                    before = run = replace(whole, what=left, before=before, after=[], when_over=[])
                    needed.append(run)
                    self._order.add(run, names, queues)
                    if scripts is not None and (report := scripts.begin(run.script, names)):
                        run.when_over.append(report)
        self._events.put(needed)

    def _scripts(self, event: str) -> Set[str]:
        """Return the scripts that run for a change of members."""
        return {run.script for run in self._runs(event, "", ())}

    def _runs(
        self, event: str, name: str, what: Sequence[Member] | ServiceEvent | UserEvent | Query
    ) -> list[Run]:
        """Return a run of each script for an event, in the order of the configuration."""
        self._review_updates()
        found: list[tuple[str, Sequence[str], str]] = []
        for number, handler in enumerate(self._handlers):
            # The script is part of the name: after a reload the number may be another handler's.
            queue = f"{number} {handler.script}"
            found += [(queue, command(handler.script, event), handler.script)] * handler.times(
                event, name
            )
        if self._directories is not None:
            for folder, script in self._directories.scripts(event, name):
                found.append((folder, (script,), script))
        return [
            Run(queue=queue, label=f"Script '{it}'", argv=argv, script=it, event=event, what=what)
            for queue, argv, it in found
        ]

    async def _invoke_for_event(self, run: Run) -> None:
        await self._invoke(run)

    async def _invoke_for_query(self, run: Run) -> None:
        """Run a script and answer the query with its output, unless it was answered or is over."""
        assert isinstance(run.what, Query)
        output = await self._invoke(run)
        if output:
            try:
                await self._agent.respond(run.what, output)
            except CommandError as error:
                name = f"query: {run.what.name}"
                log.warning("Failed to respond to query %r: %s", name, error)
                if isinstance(error, AnswerTooLong):
                    self._agent.failed(f"script '{self._public_name(run)}': {error}")
        if run.ended is not None and not run.ended.called:  # it is cancelled at the deadline
            run.ended.callback(None)

    async def _invoke(self, run: Run) -> bytes:
        """Run a script and return its output, which is empty if the script failed."""
        script, timeout = run.script, self._settings.timeout
        slow = self._agent.reactor.callLater(
            SLOW, log.warning, "Script '%s' slow, execution exceeding 1s", script
        )
        try:
            result = await self._agent.run(
                run.argv,
                stdin=run.input,
                env=environment(run.event, self._agent.name, self._agent.tags) | run.variables,
                timeout=timeout or None,
                output_max=OUTPUT_MAX,
            )
        except (OSError, ValueError) as error:
            self._failed(run, str(error))
            return b""
        finally:
            if slow.active():
                slow.cancel()
        self._agent.metrics.sample(f"invoke.{self._public_name(run)}", result.seconds)
        log.debug("Event '%s' script output: %s", run.event, _text(result.stdout))
        run.has_succeeded = ended_well = result.status == 0 and not result.timed_out
        lost_answer = result.stdout if run.event == "query" and not ended_well else b""
        for line in last_lines(lost_answer + result.stderr):
            log.log(logging.INFO if ended_well else logging.WARNING, "'%s': %s", script, line)
        if ended_well:
            self._failing.forget(script)
        elif result.timed_out:
            self._failed(run, f"ended after {round(timeout, 1):g}s")
        else:
            # A filter such as grep exits with 1 in silence when an event is not for it.
            is_fault = result.status < 0 or result.status in _CANNOT_START or result.stderr
            self._failed(run, result.status_text, counts=bool(is_fault))
        return result.stdout if ended_well else b""

    def _failed(self, run: Run, why: str, *, counts: bool = True) -> None:
        """Report a failed run; `counts` says whether it brings a warning in `status` nearer."""
        log.error("Error invoking script '%s': %s", run.script, why)
        shown = redacted(self._name_of(run))
        self._agent.failed(f"script '{shown}': {why}")
        # The waiting runs of a handler that a reload has removed leave no warning behind.
        if counts and self._is_configured(run.script):
            self._failing.failed(run, shown, why)

    def _public_name(self, run: Run) -> str:
        """Return a script's name for metrics: its command line, unless that may hold a secret."""
        is_public = run.argv[0] == run.script or public_command(run.script) == run.script
        return run.script if is_public else redacted(self._name_of(run))

    def _name_of(self, run: Run) -> str:
        """Return a script's name for problems, which reach chats: its program, without arguments.

        Further handlers of the same program get a number, so that each has its own problem. One
        that is just the program comes first.
        """
        program = run.script if run.argv[0] == run.script else program_of(run.script)
        scripts = dict.fromkeys([*(each.script for each in self._handlers), run.script])
        alike = [each for each in scripts if program in (each, program_of(each))]
        number = sorted(alike, key=lambda each: each != program).index(run.script) + 1
        return program if number == 1 else f"{program} #{number}"

    def _is_configured(self, script: str) -> bool:
        folder = self._settings.handlers_dir
        is_in_folder = bool(folder) and script.startswith(os.path.join(folder, ""))
        return is_in_folder or any(script == each.script for each in self._handlers)


def parse_handler(spec: str) -> Handler:
    """Parse `FILTER=SCRIPT`, or `SCRIPT` for all events. Raises ValueError. spec/agent 6."""
    before, equals, script = spec.partition("=")
    if not equals:
        return Handler(("*",), spec)
    filters = tuple((before or "*").split(","))
    for item in filters:
        if item not in _FILTERS and not item.startswith(("user:", "query:")):
            if public_command(spec) != spec:  # a refused reload shows this error to all readers
                item, script = public_command(item), "<hidden>"
            raise ValueError(
                f"Invalid event script: Event '{item}' invoking '{script}'; the events are "
                f"{', '.join(_FILTERS)}"
            )
    return Handler(filters, script)


def command(script: str, event: str) -> Sequence[str]:
    """Return the program and its arguments that run a script as `/bin/sh -c` would."""
    if event == "query":
        return (*_SHELL_OF_QUERIES, script)
    return script.split() if _PROGRAM.fullmatch(script) else (*_SHELL, script)


def problem(path: str) -> str:
    """Return why the file must not run; empty if it may."""
    if _BACKUP.fullmatch(os.path.basename(path)):
        return "it is hidden, or a backup"
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        return str(error.strerror)
    if not stat.S_ISREG(mode):
        return "it is not a regular file"
    if mode & stat.S_IWOTH:
        return _OPEN
    return "" if os.access(path, os.X_OK) else "it is not executable"


def environment(event: str, name: str, tags: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that Serf adds to a script's environment. spec/agent 6."""
    return {
        "SERF_EVENT": event,
        "SERF_SELF_NAME": name,
        "SERF_SELF_ROLE": tags.get("role", ""),
        **{f"SERF_TAG_{variable_name(tag)}": value for tag, value in tags.items()},
    }


def variable_name(tag: str) -> str:
    """Convert `my-tag.x` to `MY_TAG_X`."""
    # One character at a time, as Go does: an upper case of two letters does not count.
    upper = "".join(c.upper() if len(c.upper()) == 1 else c for c in tag)
    return re.sub(r"[^A-Z0-9_]", "_", upper)


def member_lines(members: Sequence[Member]) -> bytes:
    """Return a script's input: a line per member with its name, address, role and tags."""
    return "".join(map(_member_line, members)).encode("utf-8", "surrogateescape")


def _member_line(member: Member) -> str:
    tags = ",".join(f"{key}={value}" for key, value in member.tags.items())
    name, role, tags = (
        text.translate(_ESCAPES) for text in (member.name, member.tags.get("role", ""), tags)
    )
    return f"{name}\t{member.ip}\t{role}\t{tags}\n"


def _change_line(change: ServiceChange, event: str) -> str:
    """Return the line of a script's input that describes one change of a service instance.

    No field is empty, because a shell's `read` takes two tabs for one.
    """
    fields = ["none" if each is None else str(each) for each in change.as_json().values()]
    if event == SERVICE_UPDATED:
        fields.append(",".join(change.instance.service.tags) or "none")
    return "\t".join(each.translate(_ESCAPES) for each in fields) + "\n"


def _text(output: bytes) -> str:
    return output.decode("utf-8", "backslashreplace")
