"""The daemon's requests to the launcher, in JSON; `reading` is the other side.

A request names a command by its `digest`. So it has no secret of a command line, and a command that
root has edited does not run before the daemon has reloaded.
"""

import json
from collections.abc import Iterator, Mapping, Sequence

from serfd.base.digests import sha256
from serfd.system.handlers import written
from serfd.system.handlers.script_event import ScriptEvent
from serfd.system.handlers.table import Table

VERSION = 1


def digest(user: str, command: str | Sequence[str]) -> str:
    """Return what stands for a command as it is written, and for its user."""
    words = command if isinstance(command, str) else list(command)
    digits: str = sha256(json.dumps([user, words]).encode()).hexdigest()
    return digits[:32]


def for_script(
    table: str,
    user: str,
    script: str,
    event: ScriptEvent,
    *,
    filters: Sequence[str],
    node: str,
    tags: Mapping[str, str],
) -> bytes:
    """Ask for the command line of the handler with these `filters`, or a file of `handlers_dir`."""
    return _encoded(
        "script",
        table=table,
        command=digest(user, script),
        filters=list(filters),
        event=event.kind,
        name=event.name,
        ltime=event.ltime,
        payload=event.payload.hex(),
        members=[member._replace(tags=dict(member.tags)) for member in event.members],
        changes=event.changes,
        node=node,
        tags=dict(tags),
    )


def for_job(
    table: str, user: str, job: str, words: Sequence[str], values: Mapping[str, str]
) -> bytes:
    """Ask for a job, whose command has these `words` before the values are filled in."""
    return _encoded("job", table=table, command=digest(user, words), job=job, values=dict(values))


def for_file(table: str, user: str, step: str, command: str | Sequence[str]) -> bytes:
    """Ask for one of the `FILE_STEPS` of a generated file."""
    return _encoded("file", table=table, command=digest(user, command), step=step)


def for_check(top: Table, name: str) -> bytes:
    """Ask whether the launcher would run all that a table has for other users."""
    return _encoded("check", table=name, commands=list(digests_of(top, name)))


def digests_of(top: Table, name: str) -> Iterator[str]:
    """Yield a `digest` for each command with `run_as` in a table. Raises ConfigError."""
    plugin = written.plugin_of(top, name)
    if plugin == written.SCRIPT:
        scripts = written.scripts_of(top, name)
        lines = [handler.script for handler in scripts.handlers]
        yield from (digest(scripts.run_as, line) for line in (*lines, scripts.handlers_dir) if line)
    elif plugin == written.RUNNER:
        for job, table in written.job_tables(top, name):
            if user := table.text("run_as"):
                yield digest(user, written.job_of(name, job, table).program.words)
    elif plugin in written.FILE_PLUGINS:
        file = written.file_of(top, name)
        yield from (digest(file.run_as, command) for command in file.commands.values())


def _encoded(kind: str, **fields: object) -> bytes:
    return json.dumps({"version": VERSION, "kind": kind, **fields}, separators=(",", ":")).encode()
