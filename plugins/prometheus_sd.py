"""Write the members as targets for Prometheus, in the format of its `file_sd_configs`.

    [plugins.prometheus_sd]
    target = "/etc/prometheus/serf.json"
    tags = { role = "web" }
    port = 9100

Prometheus notices a changed file by itself. Each member is a group with its targets and, for
relabelling, the labels `__meta_serf_name`, `__meta_serf_ip`, `__meta_serf_status` and
`__meta_serf_tag_TAG`. Without `port` and `port_tag`, the targets are the instances of services.
Except `port` and `port_tag`, the settings are those of all plugins that write files,
`serfd.hooks.FileSettings`.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, ClassVar, Literal

import msgspec

from serfd.hooks import (
    Agent,
    Catalog,
    FilePlugin,
    FileSettings,
    Member,
    Meta,
    RenderError,
    Watch,
    prometheus_group,
    prometheus_instances,
)
from serfd.hooks._bundled import is_alive


class Plugin(FilePlugin):
    """Renders the targets; `FilePlugin` does the rest."""

    class Settings(FileSettings, frozen=True, kw_only=True):
        """The table [plugins.prometheus_sd]."""

        _is_for_monitoring: ClassVar[bool] = True
        _has_launcher: ClassVar[bool] = True

        statuses: Annotated[
            tuple[Literal["alive", "leaving", "left", "failed"], ...], Meta(min_length=1)
        ] = ("alive", "failed")
        """Only members with one of these statuses. A failed one stays, with `up == 0`."""

        exclude: tuple[str, ...] = ("health=maint",)
        """Leave out members with one of these tags. `health=critical` also leaves out critical
        instances."""

        port: Annotated[int, Meta(ge=1, le=65_535)] | None = None
        """The port of each member's target; none: members without `port_tag` are left out."""

        port_tag: str = ""
        """A tag with the member's own port, or several separated by commas."""

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._living: Mapping[str, str] = {}
        """The names of the living members by their addresses, whether selected or not."""
        super().__init__(agent, settings)
        watch = agent.watch(is_alive, self._living_changed, trusted=False)
        self._living = _names_by_address(watch.members)

    def renderer(self, settings: Settings) -> Targets:
        agent = self.agent
        return Targets(settings, agent.logger, lambda: agent.catalog, lambda: self._living)

    def _living_changed(self, watch: Watch) -> None:
        living = _names_by_address(watch.members)
        if living != self._living:
            self._living = living
            self.file.changed()


def _names_by_address(members: Sequence[Member]) -> dict[str, str]:
    return {member.address: member.name for member in members}


@dataclass(eq=False, repr=False)
class Targets:
    """The content of the file."""

    settings: Plugin.Settings
    log: logging.Logger
    catalog: Callable[[], Catalog] = Catalog
    living: Callable[[], Mapping[str, str]] = dict

    def __post_init__(self) -> None:
        self._warned_of: set[str] = set()

    def __call__(self, members: Sequence[Member], me: Member, old: bytes | None) -> bytes:
        """Return a group for each member or instance, as JSON. Raises RenderError."""
        groups: list[Mapping[str, object]] = []
        left_out: dict[str, str] = {}
        # A dead host whose address has passed to another would be scraped, and seem to be up.
        # While this node distrusts its list, `members` may have one as failed that is back itself.
        living = self.living()
        members = [
            member
            for member in members
            if is_alive(member) or living.get(member.address, member.name) == member.name
        ]
        if self.settings.port is None and not self.settings.port_tag:
            instances = self.catalog().instances(members, self.settings.service)
            if "health=critical" in self.settings.exclude:
                instances = [instance for instance in instances if instance.service.is_healthy]
            groups = [*prometheus_instances(instances)]
            members = ()  # the instances are the targets, so the loop below adds none
        for member in members:
            try:
                groups.append(
                    prometheus_group(
                        member, port=self.settings.port, port_tag=self.settings.port_tag
                    )
                )
            except ValueError as error:
                left_out[member.name] = str(error)
        for name, why in left_out.items():
            if name not in self._warned_of:
                self.log.warning("leaving out %r: %s", name, why)
        self._warned_of = set(left_out)
        if not (groups or self.settings.allow_empty):
            raise RenderError("no member has a port")
        return msgspec.json.format(msgspec.json.encode(groups)) + b"\n"
