"""`FileSettings`: the settings common to all plugins that write files."""

import os
import re
from contextlib import suppress
from typing import Annotated, ClassVar, Literal

from msgspec import Meta, Struct

from serfd.agent.view.selection import NOT_WELL, Selection, lacks_tags
from serfd.config.commands import Command
from serfd.config.durations import Seconds
from serfd.features.toolkit.common_settings import common_settings
from serfd.features.toolkit.runs import WAIT, WAIT_MAX
from serfd.features.toolkit.verifier import url_in
from serfd.system.handlers.file_commands import CHECK_TIMEOUT, RELOAD_TIMEOUT
from serfd.system.subprocesses.command import argv_of


class FileSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings common to all plugins that write files."""

    _is_for_monitoring: ClassVar[bool] = False
    """True in the plugin `prometheus_sd`, whose file also lists what has stopped working."""

    _is_for_names: ClassVar[bool] = False
    """True in the plugin `hosts`, whose file leads from each name to the host, running or not."""

    _has_launcher: ClassVar[bool] = False
    """True in the bundled plugins, whose tables the launcher of `run_as` knows how to read."""

    target: str
    """The file to write, an absolute path."""

    tags: dict[str, str] = {}
    """Only members with these tags: a regular expression for each whole value."""

    service: str = ""
    """Only members with a healthy instance of this service."""

    exclude: tuple[str, ...] = NOT_WELL
    """Leave out members with one of these tags."""

    statuses: Annotated[
        tuple[Literal["alive", "leaving", "left", "failed"], ...], Meta(min_length=1)
    ] = ("alive",)
    """Only members with one of these statuses: `alive`, `leaving`, `left`, `failed`."""

    wait: Seconds = WAIT
    """After members change, wait until they have been quiet for this long before writing."""

    wait_max: Seconds = WAIT_MAX
    """Write at most this long after the first change, even if changes continue."""

    check: Command = ()
    """A program to check a new file, `{}`; if it fails, the old file stays."""

    check_timeout: Seconds = CHECK_TIMEOUT
    """The `check` program fails, and `verify` has no answer, if it takes longer than this."""

    reload: Command = ()
    """A program to run after the file has changed, and again until it succeeds."""

    reload_timeout: Seconds = RELOAD_TIMEOUT
    """The `reload` program fails if it takes longer than this."""

    run_as: str = ""
    """Run `check` and `reload` as this user, outside serfd's sandbox. Only in bundled plugins."""

    verify: Command = ()
    """A URL or a program that shows the digest of the file that the running program uses."""

    allow_empty: bool = False
    """Write the file even if no member is selected, or no other member is alive."""

    in_place: bool = False
    """Overwrite the file instead of replacing it, for a file that is a mount point."""

    mode: str = "0644"
    """Permissions of a new file; an existing file keeps its own."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        # A subclass may give one of these names its own meaning, so check only the shared ones.
        if type(self) is not FileSettings:
            common_file_settings(self).__post_init__()
            return
        if not os.path.isabs(self.target):
            raise ValueError(f"target is {self.target!r}, expected an absolute path")
        selection_of(self)
        if not 0 <= self.wait <= self.wait_max:
            raise ValueError("wait must not be longer than wait_max")
        if min(self.check_timeout, self.reload_timeout) <= 0:
            raise ValueError("check_timeout and reload_timeout must be longer than 0")
        if self.check and not any("{}" in part for part in argv_of(self.check)):
            raise ValueError("check must contain {} in place of the new file's path")
        if self.run_as and not (self.check or self.reload):
            raise ValueError("run_as needs check or reload: serfd writes the file as its own user")
        url_in(self.verify)
        if not re.fullmatch("0?[0-7]{3}", self.mode):
            raise ValueError(f"mode is {self.mode!r}, expected three octal digits like '0644'")


class ServiceListSettings(FileSettings, frozen=True, kw_only=True):
    """`FileSettings` for a file that can be about several services."""

    service: str | tuple[str, ...] = ""  # type: ignore[assignment]
    """Only members with a healthy instance of this service, or of any in this list."""

    def __post_init__(self) -> None:
        """Check the values that types cannot describe."""
        super().__post_init__()
        if isinstance(self.service, tuple) and not (self.service and all(self.service)):
            raise ValueError(f"service is {list(self.service)}, expected one or more names")


def common_file_settings(settings: FileSettings) -> FileSettings:
    """Return only the settings that all file-writing plugins share, without a subclass's own."""
    # These names stay serfd's even if a plugin's subclass redeclares them. A plugin may
    # already use the name of a setting that is added later, so the list never grows.
    shared = [
        "target", "tags", "statuses", "wait", "wait_max", "check", "check_timeout", "reload",
        "reload_timeout", "allow_empty", "mode",
    ]  # fmt: skip
    # These two are shared only if their values make sense to serfd.
    with suppress(ValueError, TypeError, AttributeError):
        lacks_tags(tuple(settings.exclude))
        shared.append("exclude")
    if isinstance(settings.in_place, bool):
        shared.append("in_place")
    if isinstance(settings, ServiceListSettings):
        shared.append("service")
    return common_settings(settings, FileSettings(target="/", exclude=()), shared)


def selection_of(settings: FileSettings) -> Selection:
    """Return what a file's settings ask of a member, apart from `service`. Raises ValueError."""
    return Selection(statuses=settings.statuses, tags=settings.tags, exclude=settings.exclude)
