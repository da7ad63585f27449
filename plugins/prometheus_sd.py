"""Write the members as targets for Prometheus, in the format of its `file_sd_configs`.

    [plugins.prometheus_sd]
    target = "/etc/prometheus/serf.json"
    tags = { role = "web" }
    port = 9100

Prometheus notices a changed file by itself. Each member is a group with its targets and, for
relabelling, the labels `__meta_serf_name`, `__meta_serf_ip`, `__meta_serf_status` and
`__meta_serf_tag_TAG`.
Except `port` and `port_tag`, the settings are those of all plugins that write files,
`serfd.hooks.FileSettings`.
"""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Annotated

from serfd.hooks import FilePlugin, FileSettings, Member, Meta, RenderError, prometheus_group


class Plugin(FilePlugin):
    """Renders the targets; `FilePlugin` does the rest."""

    class Settings(FileSettings, frozen=True, kw_only=True):
        """The table [plugins.prometheus_sd]."""

        port: Annotated[int, Meta(ge=1, le=65_535)] | None = None
        """The port of each member's target; none: members without `port_tag` are left out."""

        port_tag: str = ""
        """A tag with the member's own port, or several separated by commas."""

        def __post_init__(self) -> None:
            """Check the values that types cannot describe."""
            super().__post_init__()
            if self.port is None and not self.port_tag:
                raise ValueError("port or port_tag is missing")

    def renderer(self, settings: Settings) -> "Targets":
        return Targets(settings, self.agent.logger)


class Targets:
    """The content of the file."""

    def __init__(self, settings: Plugin.Settings, log: logging.Logger) -> None:
        self._settings = settings
        self._log = log
        self._logged: set[str] = set()

    def __call__(self, members: Sequence[Member], me: Member, old: bytes | None) -> bytes:
        """Return a group for each member, as JSON. Raises RenderError."""
        groups: list[Mapping[str, object]] = []
        left_out: dict[str, str] = {}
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
            if name not in self._logged:
                self._log.warning("leaving out %r: %s", name, why)
        self._logged = set(left_out)
        if not (groups or self._settings.allow_empty):
            raise RenderError("no member has a port")
        return json.dumps(groups, indent=2).encode() + b"\n"
