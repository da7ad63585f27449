"""`SettingsView`: the settings of a generated file, as the parts of `GeneratedFile` read them.

The real class is `FileSettings`. It is public, so it stays in the module `generated_file`, and the
parts cannot import it from there, because that module imports them.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from serfd.config.durations import Seconds
from serfd.system.subprocesses.command import Command


class SettingsView(Protocol):
    """The fields that `FileMembers`, `FileOnDisk` and `FilePrograms` use."""

    @property
    def target(self) -> str:
        """The file's absolute path."""

    @property
    def tags(self) -> Mapping[str, str]:
        """For each tag that a listed member needs, a pattern of its value."""

    @property
    def service(self) -> str | Sequence[str]:
        """If not empty, a listed member needs a healthy instance of one of these services."""

    @property
    def exclude(self) -> Sequence[str]:
        """The tags that no listed member may have, each `TAG=VALUE`."""

    @property
    def statuses(self) -> Sequence[str]:
        """The statuses that a listed member may have."""

    @property
    def allow_empty(self) -> bool:
        """Whether the file is written even if no member is selected, or no other is alive."""

    @property
    def check(self) -> Command:
        """The command that checks new content; empty for none."""

    @property
    def check_timeout(self) -> Seconds:
        """The time limit of `check` and `verify`."""

    @property
    def reload(self) -> Command:
        """The command that runs after the file has changed; empty for none."""

    @property
    def reload_timeout(self) -> Seconds:
        """The time limit of `reload`."""

    @property
    def verify(self) -> Command:
        """The URL or command that shows which version the program uses; empty for none."""

    @property
    def in_place(self) -> bool:
        """Whether the file is overwritten instead of being replaced by a rename."""

    @property
    def mode(self) -> str:
        """The permissions of a new file, in octal digits."""
