"""The scripts, jobs and generated files' commands that a configuration has written down.

All functions take the configuration's top `Table` or one below it, and raise ConfigError.
"""

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from serfd.base.errors import ConfigError
from serfd.config.durations import Seconds
from serfd.system.handlers import file_commands
from serfd.system.handlers.handler import CONCURRENCY, Handler, parse_handler
from serfd.system.handlers.job_command import JOB_TIMEOUT, JobCommand
from serfd.system.handlers.table import Table

SCRIPT = "script"
RUNNER = "runner"
FILE_PLUGINS = ("template", "hosts", "prometheus_sd")
FILE_STEPS = ("check", "reload")


class WrittenScripts(NamedTuple):
    """A table of the plugin `script`. The fields are its settings."""

    run_as: str
    handlers: Sequence[Handler]
    handlers_dir: str
    concurrency: int
    timeout: Seconds


class WrittenJob(NamedTuple):
    """A job in the runner's table `table`."""

    table: str
    name: str
    run_as: str
    program: JobCommand
    timeout: Seconds


class WrittenFile(NamedTuple):
    """A table of one of `FILE_PLUGINS`. Both mappings have the `FILE_STEPS` that it sets."""

    run_as: str
    target: str
    commands: Mapping[str, str | Sequence[str]]
    timeouts: Mapping[str, Seconds]


def plugin_of(top: Table, name: str) -> str:
    """Return the plugin that the table [plugins.NAME] enables; empty if there is no such table."""
    plugins = top.table("plugins")
    return plugins.table(name).text("plugin", name) if name in plugins.values else ""


def scripts_of(top: Table, name: str) -> WrittenScripts:
    """Read a table of scripts. That which is named `script` has Serf's `event_handlers` too."""
    table = top.table("plugins").table(name)
    specs = [*(top.texts("event_handlers") if name == SCRIPT else ()), *table.texts("handlers")]
    try:
        handlers = [parse_handler(spec) for spec in specs]
    except ValueError:  # its message has the command line
        raise ConfigError(f"a handler of [plugins.{name}] names an unknown event") from None
    folder = table.text("handlers_dir")
    if folder and not os.path.isabs(folder):
        raise ConfigError(f"{table.place}handlers_dir is not an absolute path")
    return WrittenScripts(
        run_as=table.text("run_as"),
        handlers=handlers,
        handlers_dir=folder,
        concurrency=table.number("concurrency", CONCURRENCY),
        timeout=table.seconds("timeout", Seconds(0.0)),
    )


def job_tables(top: Table, name: str) -> Iterator[tuple[str, Table]]:
    """Yield the name and the table of each job in a runner's table."""
    jobs = top.table("plugins").table(name).table("jobs")
    for job in jobs.values:
        yield job, jobs.table(job)


def job_of(runner: str, name: str, table: Table) -> WrittenJob:
    """Read one of the `job_tables`."""
    command = table.command("command", may_be_line=False)
    program = JobCommand(tuple(command), table.text("unit"), table.texts_by_name("arguments"))
    try:
        program.check()
    except ValueError as error:
        raise ConfigError(f"{table.place.rstrip('.')}: {error}") from None
    timeout = table.seconds("timeout", JOB_TIMEOUT)
    return WrittenJob(runner, name, table.text("run_as"), program, timeout)


def file_of(top: Table, name: str) -> WrittenFile:
    """Read the table of a generated file."""
    table = top.table("plugins").table(name)
    is_hosts = plugin_of(top, name) == "hosts"
    target = table.text("target", file_commands.HOSTS_FILE if is_hosts else "")
    if not os.path.isabs(target):
        raise ConfigError(f"{table.place}target is not an absolute path")
    commands = {step: table.command(step, may_be_line=True) for step in FILE_STEPS}
    return WrittenFile(
        run_as=table.text("run_as"),
        target=target,
        commands={step: command for step, command in commands.items() if command},
        timeouts={
            "check": table.seconds("check_timeout", file_commands.CHECK_TIMEOUT),
            "reload": table.seconds("reload_timeout", file_commands.RELOAD_TIMEOUT),
        },
    )
