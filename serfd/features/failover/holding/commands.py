"""Runs the programs of a resource, such as `gained`, and reports how they have failed."""

import re

from serfd.config.commands import Command
from serfd.plugin_host.api.plugin_agent import PluginAgent
from serfd.system.subprocesses.command import argv_of
from serfd.system.subprocesses.process import last_lines

OUTPUT_MAX = 2048
"""How many bytes from the end of a failed command's stdout, and of its stderr, are logged."""
SHOWN_MAX = 100
"""The most characters of a failed command that the log shows."""


class HolderError(Exception):
    """A resource cannot be taken or released now; the message, which is logged, says why."""


async def run_command(agent: PluginAgent, name: str, command: Command, timeout: float) -> None:
    """Run a command for a resource, if there is one.

    If it fails, log the end of its output and raise HolderError.
    """
    if command:
        await command_output(agent, name, command, timeout)


async def command_output(
    agent: PluginAgent, name: str, command: Command, timeout: float, *, pid_file: str = ""
) -> bytes:
    """Run a resource's command like `run_command`, and return the end of its stdout."""
    argv = argv_of(command)
    shown = _without_arguments(command)
    shown = shown if len(shown) <= SHOWN_MAX else f"{shown[:SHOWN_MAX]}..."
    try:
        result = await agent.run(argv, timeout=timeout, output_max=OUTPUT_MAX, pid_file=pid_file)
    except OSError as error:
        raise HolderError(f"{shown}: {error.strerror}") from None
    if result.status == 0 and not result.timed_out:
        return result.stdout
    for line in last_lines(result.stdout + result.stderr):
        # As with scripts, the plugin `http` shows what follows the quoted name only to admins.
        agent.logger.error("'%s': %s", name, line)
    how = f"not finished after {timeout:g} s" if result.timed_out else result.status_text
    raise HolderError(f"{shown}: {how}")


def _without_arguments(command: Command) -> str:
    """Return a command as errors name it: without its arguments, which may hold a secret."""
    words = command.split() if isinstance(command, str) else command
    if isinstance(command, str) and not re.match(r"\s*[\w./-]+(\s|$)", command):
        return "its shell command"
    return f"{words[0]} ..." if len(words) > 1 else words[0]
