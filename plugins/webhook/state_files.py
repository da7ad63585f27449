"""Opens the plugin's files in its `state_dir`, which the daemon may lack."""

from collections.abc import Callable

from serfd.hooks import Agent, ConfigError, StateFile


def state_file(agent: Agent, name: str, current: Callable[[], object], *, loss: str) -> StateFile:
    """Return a file whose faults are listed as problems.

    Without a `state_dir` it stores nothing, and the log has the words `loss` for what follows.
    """
    try:
        path = agent.state_dir / name
    except ConfigError as error:
        agent.logger.info("%s: %s", loss, error)
        path = None
    file = StateFile(path, current, agent.in_thread, agent.reactor)
    file.problem.connect(agent.report_problem)
    return file
