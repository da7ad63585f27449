"""Finds the command that a request names in root's files, and builds what its program gets.

The functions raise ConfigError.
"""

import os
import pwd
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from serfd.base.denials import OUTDATED
from serfd.base.errors import ConfigError
from serfd.base.text import cut, shown
from serfd.base.user_files import is_litter
from serfd.system.handlers import file_commands, script_files, written
from serfd.system.handlers.handler import command
from serfd.system.handlers.script_event import ScriptEvent
from serfd.system.handlers.table import Table
from serfd.system.handlers.written import WrittenFile, WrittenScripts
from serfd.system.run_as.accounts import DaemonUser, program_user
from serfd.system.run_as.known_keys import check_keys
from serfd.system.run_as.paths import Paths
from serfd.system.run_as.programs_in import name_for_log
from serfd.system.run_as.reading import Request
from serfd.system.run_as.refusal import Refusal
from serfd.system.run_as.requests import digest, digests_of
from serfd.system.subprocesses.command import argv_of


class Order(NamedTuple):
    """One run that root's files allow."""

    label: str
    """The job or the program, for the log."""
    user: pwd.struct_passwd
    argv: Sequence[str]
    timeout: float
    """Seconds; 0 is no limit."""
    queues: Sequence[Sequence[str]]
    """It needs a place in one of these queues of its table, each of which has `concurrency`."""
    concurrency: int = 1
    stdin: bytes | None = None
    """None stands for /dev/null."""
    variables: Mapping[str, str] = {}


class Orders:
    """What one table [plugins.NAME] lets the daemon ask for."""

    def __init__(self, top: Table, name: str, daemon: DaemonUser, paths: Paths) -> None:
        self._top = top
        self._name = name
        self._daemon = daemon
        self._paths = paths
        self._plugin = written.plugin_of(top, name)
        check_keys(top, name, self._plugin)

    def find(self, request: Request) -> Order:
        """Return the order for a request that is no check."""
        fields = request.fields
        if request.event and self._plugin == written.SCRIPT:
            order = self._for_script(fields["command"], fields["filters"], request.event)
            variables = request.event.variables(fields["node"], fields["tags"])
            if any("\0" in value for value in variables.values()):
                raise Refusal("a variable of the event has a NUL character")
            return order._replace(stdin=request.stdin, variables=variables)
        if request.kind == "job" and self._plugin == written.RUNNER:
            return self._for_job(fields["command"], fields["job"], fields["values"])
        if request.kind == "file" and self._plugin in written.FILE_PLUGINS:
            return self._for_file(fields["command"], fields["step"])
        raise self._lacks(f"no such {request.kind}")

    def check(self, digests: Sequence[str]) -> None:
        """Refuse the table unless it has these commands, and each would run."""
        if not set(digests) <= set(digests_of(self._top, self._name)):
            raise Refusal(
                f"the launcher's files lack commands of [plugins.{cut(self._name)}]; write them in "
                "the configuration that serfd-run-as@.service names, and not on the command line"
            )
        if self._plugin == written.SCRIPT:
            scripts = written.scripts_of(self._top, self._name)
            user = self._user(scripts.run_as)
            for handler in scripts.handlers:
                self._paths.check_command(argv_of(handler.script), user)
            for path in self._script_files(scripts, user):
                self._paths.check_command([path], user)
        elif self._plugin == written.RUNNER:
            for name, table in written.job_tables(self._top, self._name):
                if table.text("run_as"):
                    job = written.job_of(self._name, name, table)
                    self._paths.check_command(job.program.words, self._user(job.run_as))
        elif self._plugin in written.FILE_PLUGINS:
            file = written.file_of(self._top, self._name)
            self._user(file.run_as)
            for step, line in file.commands.items():
                self._for_file(digest(file.run_as, line), step)

    def _for_script(self, wanted: str, filters: Sequence[str], event: ScriptEvent) -> Order:
        scripts = written.scripts_of(self._top, self._name)
        user = self._user(scripts.run_as)
        for script, words, argv in self._scripts_for(event, scripts, user):
            if digest(scripts.run_as, script) != wanted:
                continue
            self._paths.check_command(words, user)
            # A script gets its events one after the other, and only queries side by side.
            if event.kind == "query":
                queues = _query_queues(scripts, script, filters, event)
                concurrency = scripts.concurrency
            else:
                queues, concurrency = [["events", script if scripts.concurrency > 1 else ""]], 1
            label = f"{name_for_log(words, user)} for {event.kind}"
            return Order(label, user, argv, scripts.timeout, queues, concurrency)
        raise self._lacks(f"no such handler for {event.kind}")

    def _scripts_for(
        self, event: ScriptEvent, scripts: WrittenScripts, user: pwd.struct_passwd
    ) -> Iterator[tuple[str, Sequence[str], Sequence[str]]]:
        """Yield each script that gets an event, its words to check, and the command to run."""
        for handler in scripts.handlers:
            if handler.times(event.kind, event.name):
                yield handler.script, argv_of(handler.script), command(handler.script, event.kind)
        folders = script_files.folders_for(event.kind, event.name)
        for path in self._script_files(scripts, user, folders):
            yield path, [path], [path]

    def _script_files(
        self, scripts: WrittenScripts, user: pwd.struct_passwd, only: Sequence[str] | None = None
    ) -> Iterator[str]:
        """Yield the scripts in `handlers_dir`: of all events, or of those with `only` folders."""
        if not scripts.handlers_dir:
            return
        self._paths.check_folder(scripts.handlers_dir, user)
        for name in filter(script_files.EVENT_FOLDER.fullmatch, _names_in(scripts.handlers_dir)):
            if only is None or name in only:
                folder = os.path.join(scripts.handlers_dir, name)
                self._paths.check_folder(folder, user)
                for path in (os.path.join(folder, file) for file in _names_in(folder)):
                    if not script_files.fault(path, is_for_other_user=True):
                        yield path

    def _for_job(self, wanted: str, name: str, values: Mapping[str, str]) -> Order:
        table = dict(written.job_tables(self._top, self._name)).get(name)
        if table is None:
            raise self._lacks(f"no job {shown(name)}")
        job = written.job_of(self._name, name, table)
        user = self._user(job.run_as)
        if digest(job.run_as, job.program.words) != wanted:
            raise self._lacks(f"another command or user for the job {shown(name)}")
        self._paths.check_command(job.program.words, user)
        try:
            argv = job.program.argv(values)
        except ValueError as error:
            raise Refusal(f"job {shown(name)}: {error}") from None
        if values:
            # A value may complete a path of root's. By itself, it may be any text.
            naming = [
                full for word, full in zip(job.program.words, argv, strict=True) if "/" in word
            ]
            try:
                self._paths.check_command(argv, user, naming=naming)
            except Refusal:  # its message would have the value
                raise Refusal(
                    f"job {shown(name)}: these values lead to a program or a path that others can "
                    "change; choose other values, or let only root write there"
                ) from None
        return Order(f"the job {shown(name)}", user, argv, job.timeout, [["job", name]])

    def _for_file(self, wanted: str, step: str) -> Order:
        file = written.file_of(self._top, self._name)
        user = self._user(file.run_as)
        line = file.commands.get(step)
        if line is None or digest(file.run_as, line) != wanted:
            raise self._lacks(f"another command or user for {step}")
        files = [each for each in self._generated_files() if each.run_as == file.run_as]
        sharing = [each for each in files if _command_of(each, step) == _command_of(file, step)]
        generated = {os.path.normpath(each.target) for each in files}
        generated |= {os.path.dirname(os.path.normpath(each.target)) for each in sharing}
        self._paths.check_command(argv_of(line), user, generated=generated)
        if step == "check":
            real = self._paths.behind_roots_links(file.target)
            new = file_commands.helper_file(real, self._name, file_commands.NEW)
            return Order(step, user, argv_of(line, new), file.timeouts[step], [[step]])
        # Files with the same command get one reload, within the longest of their limits.
        timeout = max(each.timeouts[step] for each in sharing)
        return Order(step, user, argv_of(line), timeout, [[step]])

    def _generated_files(self) -> list[WrittenFile]:
        files = []
        for name in self._top.table("plugins").values:
            with suppress(ConfigError):  # such as a table that needs the daemon's variables
                if written.plugin_of(self._top, name) in written.FILE_PLUGINS:
                    files.append(written.file_of(self._top, name))
        return files

    def _user(self, run_as: str) -> pwd.struct_passwd:
        if not run_as:
            raise self._lacks("no run_as for it")
        return program_user(run_as, self._daemon)

    def _lacks(self, what: str) -> Refusal:
        return Refusal(f"[plugins.{cut(self._name)}] has {what}; {OUTDATED}")


def _names_in(folder: str) -> list[str]:
    try:
        return sorted(name for name in os.listdir(folder) if not is_litter(name))
    except OSError:  # the plugin warns of it
        return []


def _query_queues(
    scripts: WrittenScripts, script: str, filters: Sequence[str], query: ScriptEvent
) -> list[list[str]]:
    """Return the queues of the handlers that give a query to a script, or that of its file.

    Of several, those with the request's `filters` count, so that no run takes another's slot.
    """
    handlers = [each for each in scripts.handlers if each.script == script]
    numbers = [at for at, each in enumerate(handlers) if each.times(query.kind, query.name)]
    named = [at for at in numbers if list(handlers[at].filters) == filters]
    return [["queries", script, str(number)] for number in named or numbers or [0]]


def _command_of(file: WrittenFile, step: str) -> list[str]:
    return list(argv_of(file.commands.get(step, ())))
