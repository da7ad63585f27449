"""`KeptList`: the members that a generated file keeps while none is selected."""

from collections.abc import Callable, Sequence
from typing import Literal

from msgspec.structs import replace

from serfd.agent.view.selection import NOT_WELL, Selection
from serfd.agent.view.watches import Watch
from serfd.events import Instance, Member, Status, health_in, is_alive
from serfd.features.toolkit.file_settings import FileSettings
from serfd.features.toolkit.run_progress import service_names
from serfd.plugin_host.api.plugin_agent import PluginAgent


class KeptList:
    """Remembers the last list, and replaces its dead members as long as others may serve.

    The check of n1 fails, and then that of n2, so the file keeps n2. Now n2 crashes. It certainly
    serves nobody, whereas n1 still may: the file gets n1.
    """

    def __init__(
        self, agent: PluginAgent, settings: FileSettings, changed: Callable[[], None]
    ) -> None:
        self._agent = agent
        # Select as the file does, but keep the members that it excludes only for bad health.
        self._selection = Selection(
            tags=settings.tags, exclude=set(settings.exclude).difference(NOT_WELL)
        )
        self._services = service_names(settings.service)
        self._changed = changed
        self._candidates: Watch | None = None
        """The members that the file would select if they were well. Open only while it is used."""
        self.members: Sequence[Member] | None = None
        """Those in the file, as they were when they were selected; None if that is unknown."""

    def replacement(self) -> Sequence[Member] | None:
        """Return the list to write instead of the kept one; None if that may stay.

        From now on until `close`, `changed` is called whenever the result may be another.
        """
        if self._candidates is None:
            self._candidates = self._agent.watch(self._is_candidate, lambda _: self._changed())
        candidates = self._candidates.members
        alive = [member for member in candidates if member.status is Status.ALIVE]
        if not alive:
            return None
        if self.members is None:  # serfd has restarted, so any candidate may be in the file
            staying = []
            has_dead = len(alive) < len(candidates)
        else:
            staying = [
                member for member in self.members if is_alive(self._agent.member(member.name))
            ]
            has_dead = len(staying) < len(self.members)
        if not has_dead:
            return None
        # Never an empty list, for which templates and reload commands are not prepared.
        return (
            staying
            or [with_critical_as("warning", member) for member in alive if self._may_serve(member)]
            or None
        )

    def close(self) -> None:
        """Stop following the members."""
        if self._candidates is not None:
            self._candidates.close()
            self._candidates = None

    def _is_candidate(self, member: Member) -> bool:
        if not self._selection(member):
            return False
        return not self._services or bool(self._instances(member))

    def _may_serve(self, member: Member) -> bool:
        if not self._services:
            return health_in(member.tags) != "maint"
        return any(service.health != "maint" for service in self._instances(member))

    def _instances(self, member: Member) -> list[Instance]:
        catalog = self._agent.catalog
        return [
            instance for name in self._services for instance in catalog.instances([member], name)
        ]


def with_critical_as(health: Literal["passing", "warning"], member: Member) -> Member:
    """Return the member with this health for its critical instances, so that a file lists them."""
    services = tuple(
        replace(service, health=health) if service.health == "critical" else service
        for service in member.services
    )
    return replace(member, services=services)
