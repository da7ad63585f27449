"""The hooks by which the core calls its optional features. Users' plugins have other hooks.

A feature marks its methods with `hookimpl`, and may leave out any hook or argument. The core calls
`agent.features.hook.NAME`. pluggy begins with the feature that was built last, so a feature stops
before those that it builds on. Only `serfd.features` lists the features.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Protocol

from pluggy import HookimplMarker, HookspecMarker
from twisted.internet.defer import Deferred

from serfd.agent.reminder import Reminder
from serfd.config.settings import Config

PROJECT = "serfd_features"
"""pluggy's name for these hooks."""

hookimpl = HookimplMarker(PROJECT)
_hookspec = HookspecMarker(PROJECT)


class FeatureHooks(Protocol):
    """The specifications of the hooks."""

    # Start and reload. A member inside an application gets only `start`.

    @_hookspec
    def configure(self, config: Config) -> None:
        """Take the settings that a reload may change; called before `start` and at each reload."""

    @_hookspec
    def start(self, config: Config) -> None:
        """Read stored state, before the node sends anything. Raises ConfigError."""

    @_hookspec
    def rpc_commands(self) -> Mapping[str, Any]:
        """Return the feature's `RpcCommand`s, by their name in requests."""

    @_hookspec
    def prepare_reload(self, config: Config) -> Callable[[], None]:
        """Check a configuration, and return a function that applies it. Raises ConfigError.

        This must change nothing: the reload may yet fail, and `serfd --check` calls it too.
        """

    # Status.

    @_hookspec
    def reminders(self) -> Sequence[Reminder]:
        """Return the feature's notes for `serfctl status`."""

    # Changes of the users' plugins.

    @_hookspec
    def declare_unloaded(self, plugins: Sequence[str], is_start: bool) -> None:  # noqa: FBT001 - pluggy passes it by position
        """Take the names of the plugins whose files were refused."""

    @_hookspec
    def declare_readers(self, reads: Mapping[str, Sequence[str]]) -> None:
        """Take the names of the services by which each plugin routes traffic."""

    @_hookspec
    def keep_providers(self, plugins: Container[str]) -> None:
        """Drop what other plugins than these have provided."""

    # Stop. A member inside an application gets only `stop`.

    @_hookspec
    def prepare_stop(self) -> None:
        """Take notice that the plugins are about to stop with the daemon."""

    @_hookspec
    def stop(self) -> Deferred[Any] | None:
        """End all timers, after the plugins have stopped; fires when state files are written."""
