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
from typing import Annotated

import msgspec

from serfd.hooks import (
    Catalog,
    FilePlugin,
    FileSettings,
    Member,
    Meta,
    RenderError,
    prometheus_group,
    prometheus_instances,
)


class Plugin(FilePlugin):
    """Renders the targets; `FilePlugin` does the rest."""

    class Settings(FileSettings, frozen=True, kw_only=True):
        """The table [plugins.prometheus_sd]."""

        port: Annotated[int, Meta(ge=1, le=65_535)] | None = None
        """The port of each member's target; none: members without `port_tag` are left out."""

        port_tag: str = ""
        """A tag with the member's own port, or several separated by commas."""

    def renderer(self, settings: Settings) -> "Targets":
        return Targets(settings, self.agent.logger, lambda: self.agent.catalog)


class Targets:
    """The content of the file."""

    def __init__(
        self,
        settings: Plugin.Settings,
        log: logging.Logger,
        catalog: Callable[[], Catalog] = Catalog,
    ) -> None:
        self._catalog = catalog
        self._settings = settings
        self._log = log
        self._warned_of: set[str] = set()

    def __call__(self, members: Sequence[Member], me: Member, old: bytes | None) -> bytes:
        """Return a group for each member or instance, as JSON. Raises RenderError."""
        groups: list[Mapping[str, object]] = []
        left_out: dict[str, str] = {}
        if self._settings.port is None and not self._settings.port_tag:
            instances = self._catalog().instances(members, self._settings.service)
            groups = [*prometheus_instances(instances)]
            members = ()  # the instances are the targets, so the loop below adds none
        for member in members:
            try:
                groups.append(
                    prometheus_group(
                        member, port=self._settings.port, port_tag=self._settings.port_tag
                    )
                )
            except ValueError as error:
                left_out[member.name] = str(error)
        for name, why in left_out.items():
            if name not in self._warned_of:
                self._log.warning("leaving out %r: %s", name, why)
        self._warned_of = set(left_out)
        if not (groups or self._settings.allow_empty):
            raise RenderError("no member has a port")
        return msgspec.json.format(msgspec.json.encode(groups)) + b"\n"
