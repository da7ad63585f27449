"""`RestartWait`: keeps other members from taking a resource while its holder's serfd restarts.

Say n1 holds a database with `wait_for_restart = "30s"`, n2 is next, and serfd on n1 is upgraded:

1. The old daemon on n1 stops the database. Unless n1 is drained, it does not give the lease back,
   but leaves its request standing with the voters for 30 s from the end of that stop.
2. n2 would bid, but that request is in the way of all members except n1.
3. The new daemon on n1 finds the request, and does not end it yet. Otherwise n2 would take the
   database in the moment before n1 can bid.
4. n1 holds again, and ends the old request when it has started the database. It also ends it if
   the wait is in vain: another member holds, n1 is no candidate, or a check in `requires` fails.

If n1 does not return, n2 takes over after the 30 s. The voters end the wait at once if n1 leaves or
is forced to (`protocol/extensions/leases/voter.py`).
"""

from dataclasses import dataclass

from serfd.features.failover.leases.lease import Lease
from serfd.plugin_host.api.plugin_agent import PluginAgent


@dataclass(eq=False, repr=False)
class RestartWait:
    """Carries out the setting `wait_for_restart`, as one more user of the lease."""

    _agent: PluginAgent
    _lease: Lease

    def __post_init__(self) -> None:
        self._was_held = self._awaits_last_stop = False
        self._has_ended_old_request = False
        """Whether the request of an earlier daemon has served its purpose."""
        # A lease ends an earlier daemon's request only when all its users have "acted". So this
        # keeps that request standing until `update` says otherwise (step 3).
        self._lease.set_acted(self, has_acted=False)

    def update(self, *, is_running: bool, has_failing_check: bool) -> None:
        """Call it after each change of the lease or the resource, before the resource stops."""
        lease = self._lease
        resources = self._agent.resources
        was_held, self._was_held = self._was_held, lease.is_held
        # Step 1. The whole daemon must be ending: a mere reload is no restart.
        if was_held and lease.view.is_closed and resources.is_stopping and not resources.is_drained:
            self._awaits_last_stop = True
            lease.await_restart()  # at once: a slow stop may outlast the daemon
        elif self._awaits_last_stop and not is_running:
            self._awaits_last_stop = False
            lease.await_restart()  # the wait counts from here
        view = lease.view
        # Step 4. The order means nothing before the voters are known. If the holder is this node,
        # its `Holder` keeps the request until it has started.
        is_out = bool(view.voters) and self._agent.name not in view.order
        if not self._has_ended_old_request and (lease.holder or is_out or has_failing_check):
            self._has_ended_old_request = True
            lease.set_acted(self, has_acted=True)
