"""`PluginStats`: the state and the numbers of one plugin."""

from msgspec import Struct


class PluginStats(Struct, frozen=True):
    """One plugin's numbers since it was built."""

    name: str
    state: str
    """`loaded`, `starting`, `running`, `failing`, `stopping` or `stopped`."""
    source: str
    """The plugin's file, or the installed package."""
    durable: bool
    """Whether the events in its mailbox survive a restart of the daemon."""
    calls: int
    """Hooks and functions called, including `start` and `stop`."""
    errors: int
    """Calls that raised."""
    timeouts: int
    """Calls that were cancelled because they took too long."""
    merged: int
    """Changes of members that were delivered together with others."""
    lost: int
    """Events not handled: the mailbox was full, the hook failed, or the plugin had to stop."""
    waiting: int
    """Events in the mailbox now."""
    seconds: float
    """The seconds for which the plugin's code has run in the daemon, or has made it wait."""
    last_error: str
    """The text of the plugin's last error; empty if it has had none."""
    stalls: int = 0
    """How often the plugin blocked the daemon for more than 100 ms."""
    stalled_hook: str = ""
    """The hook or function that did so last."""
    is_stalling: bool = False
    """Whether the plugin's last stall was within the last five minutes."""
    own_process: bool = False
    pid: int = 0
    """The plugin's own process; 0 if none is running."""
    restarts: int = 0
    """How often that process was replaced after a crash or a kill."""
    set_aside: int = 0
    """Events given up because the process ended on each attempt. They also count as `lost`, unless
    `resync_members` makes up for them."""
    is_bundled: bool = False
    """Whether the plugin comes with serfd."""
    outage: str = ""
    """Why the plugin does not run although it should; empty if it runs."""
    held_up_by: str = ""
    """The hook that has postponed an event with `RetryLater` for over a minute; empty if none."""
    hook_error: str = ""
    """The last error of each hook that keeps failing; empty if none does."""
    hooks: tuple[str, ...] = ()
    """The names of the hooks that the plugin has."""
    once: bool = False
    """Whether one member of the cluster handles each event, instead of all."""
