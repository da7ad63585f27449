"""`PluginState`: the states of a plugin, the steps between them, and what each one allows."""

from collections.abc import Mapping, Set
from enum import Enum, auto


class PluginState(Enum):
    """A plugin's state, from `start` to `stop`; `PluginRunner` holds and changes it."""

    LOADED = auto()
    """The plugin is built; events wait until `start` is called."""
    STARTING = auto()
    """The plugin's `start` hook is running."""
    START_FAILED = auto()
    """The plugin's `start` hook has failed, or its process has ended; it will be started again."""
    RUNNING = auto()
    MISCONFIGURED = auto()
    """The plugin runs, but its hook `reload` has failed: it may use old settings, or a mixture."""
    STOPPING_EARLY = auto()
    """The plugin has been told to stop, but its `start` is still under way."""
    DRAINING = auto()
    """The plugin has been told to stop, and handles the events that still wait."""
    DRAINED = auto()
    """The plugin is stopping and all its hook calls have ended, so its `stop` hook may be
    called."""
    STOPPING = auto()
    """The plugin's `stop` hook is running."""
    STOPPED = auto()


NEXT: Mapping[PluginState, Set[PluginState]] = {
    PluginState.LOADED: {PluginState.STARTING, PluginState.STOPPED},
    PluginState.STARTING: {
        PluginState.RUNNING, PluginState.START_FAILED, PluginState.STOPPING_EARLY,
    },
    PluginState.START_FAILED: {PluginState.STARTING, PluginState.STOPPED},
    PluginState.RUNNING: {
        PluginState.MISCONFIGURED, PluginState.DRAINING, PluginState.START_FAILED,
    },
    PluginState.MISCONFIGURED: {PluginState.DRAINING, PluginState.START_FAILED},
    PluginState.STOPPING_EARLY: {PluginState.DRAINING, PluginState.STOPPED},
    PluginState.DRAINING: {PluginState.DRAINED},
    PluginState.DRAINED: {PluginState.STOPPING},
    PluginState.STOPPING: {PluginState.STOPPED},
    PluginState.STOPPED: frozenset(),
}  # fmt: skip
"""For each state of a plugin, the states that it may enter next."""

RUNNING: Set[PluginState] = {PluginState.RUNNING, PluginState.MISCONFIGURED}
"""The states in which a plugin gets queries and HTTP requests."""
DELIVERING: Set[PluginState] = {*RUNNING, PluginState.DRAINING}
"""The states in which a plugin gets the events from its mailbox."""
ENDING: Set[PluginState] = {
    PluginState.STOPPING_EARLY,
    PluginState.DRAINING,
    PluginState.DRAINED,
    PluginState.STOPPING,
    PluginState.STOPPED,
}
"""The states of a plugin that has been told to stop."""

SHOWN: Mapping[PluginState, str] = {
    PluginState.LOADED: "loaded",
    PluginState.STARTING: "starting",
    PluginState.START_FAILED: "failing",
    PluginState.RUNNING: "running",
    PluginState.MISCONFIGURED: "failing",
    PluginState.STOPPING_EARLY: "starting",
    PluginState.DRAINING: "running",
    PluginState.DRAINED: "running",
    PluginState.STOPPING: "stopping",
    PluginState.STOPPED: "stopped",
}
"""The word that `serfctl plugins` shows for each state of a plugin."""
