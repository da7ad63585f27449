"""`FileReader`: tells a drain when a generated file has its change, and has been reloaded."""

from collections.abc import Callable, Collection, Mapping

from serfd.agent.drain.values import MaintenanceChange
from serfd.agent.services.node_health import TAG
from serfd.agent.view.selection import Selection
from serfd.events import SERVICES_TAG
from serfd.host.plugin_agent import PluginAgent
from serfd.net.wakeup import Wakeup


class FileReader:
    """Follows the *runs* of one file: each renders it, and writes and reloads it if necessary."""

    def __init__(self, agent: PluginAgent, is_current: Callable[[], bool]) -> None:
        """`is_current` says whether the latest run has read the members as they are now."""
        self._agent = agent
        self._is_current = is_current
        self._target = ""
        self._tags: Mapping[str, str] = {}
        self._service: str | None = None
        self.close: Callable[[], None] = lambda: None
        self._begun = self._succeeded = 0
        """The numbers of the latest run, and of the latest one without a failure."""
        self._failure = ""
        self._refusal = ""
        self._kept: Collection[str] | None = None
        self.changes = Wakeup(agent.reactor)
        """To be woken when the result of `is_current` may have changed."""

    def take(self, target: str, service: str, tags: Mapping[str, str]) -> None:
        """Use the file's settings."""
        self._target = target
        self._tags = {tag: it for tag, it in tags.items() if tag not in (TAG, SERVICES_TAG)}
        if service != self._service:
            before, self.close = self.close, self._agent.add_reader(self._apply, service=service)
            self._service = service
            before()

    def run_begins(self) -> None:
        """A run reads the members."""
        self._begun += 1
        self.changes.wake()

    def run_failed(self, why: str) -> None:
        """The file could not be written, or not reloaded."""
        self._failure = why
        self.changes.wake()

    def run_succeeded(self, refusal: str = "", kept: Collection[str] | None = None) -> None:
        """With a `refusal` the file has kept its members: `kept`, or None if they are unknown."""
        self._succeeded, self._failure = self._begun, ""
        self._refusal, self._kept = refusal, kept
        self.changes.wake()

    async def _apply(self, change: MaintenanceChange) -> None:
        member = self._agent.member(change.member)
        is_selectable = member is None or Selection(tags=self._tags)(member)
        if not (is_selectable or change.member == self._agent.name):
            return
        needed, said = self._begun + 1, ""
        while True:
            if self._is_current():
                needed = min(needed, self._begun)
            has_run = self._succeeded >= needed
            if has_run and not self._keeps(change):
                return
            if self._failure:
                why = self._failure
            elif has_run:
                why = f"{self._target} keeps its old list, because {self._refusal}"
            elif self._begun < needed:
                why = f"{self._target} is about to be written"
            else:
                why = f"{self._target} is being written and reloaded"
            if why != said:
                change.explain(said := why, is_stuck=has_run and not self._failure)
            await self.changes.wait()

    def _keeps(self, change: MaintenanceChange) -> bool:
        may_have = self._kept is None or change.member in self._kept
        return change.is_withdrawn and bool(self._refusal) and may_have
