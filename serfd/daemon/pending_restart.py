"""`PendingRestart`: the settings that a reload has read, but that only a restart applies."""

import logging

from serfd.base.problems import NodeProblem, ProblemSlot, Report
from serfd.config.durations import DefaultSeconds
from serfd.config.settings import Config, reloadable_settings

_log = logging.getLogger("serfd.agent")


class PendingRestart:
    """Lists a problem for as long as such settings differ from those of the start."""

    def __init__(self, config: Config, report: Report) -> None:
        """`config` is the configuration of the start."""
        self._running = config
        self._problem = ProblemSlot(report)

    def update(self, config: Config, *, switches_tls: bool) -> list[str]:
        """Take the configuration of a reload; return the names of the settings that wait."""
        applied = reloadable_settings()
        waiting = [
            key
            for key in config.__struct_fields__
            if key not in applied and _differ(getattr(config, key), getattr(self._running, key))
        ]
        for key in waiting:
            _log.warning("%s has changed: needs a restart", key)
        if switches_tls:
            _log.warning("rpc_tls is switched on or off: needs a restart")
            waiting.append("rpc_tls")
        cause = f"changed settings wait for a restart: {', '.join(waiting)}"
        remedy = "restart serfd, or undo the change and reload"
        problem = NodeProblem("restart", cause, remedy, subject="configuration", may_pass=False)
        self._problem.set(problem if waiting else None)
        return waiting


def _differ(new: object, old: object) -> bool:
    return new != old or isinstance(new, DefaultSeconds) != isinstance(old, DefaultSeconds)
