"""`ChangeListeners`: calls the functions that a plugin has passed to `Owners.on_change`.

Such a function asks `Owners.mine` for its keys, and starts or stops their resources itself. The
plugin never sees the lease of a declared key, so this class tells that lease when the resource may
be running, as a `Holder` does for other leases.

Say n1 wins a lease, and its function is still starting the resource when n2 asks for a handover. n1
keeps its request with the voters until a later call of the function has stopped the resource. If n1
gave the lease back at once, n2 would start a second copy.
"""

from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import DeferredLock

from serfd.features.failover.election.elected_keys import ElectedKeys
from serfd.features.failover.leases.lease import Lease
from serfd.plugin_host.api.plugin_agent import PluginAgent, retries_of

LEASES_MAX = 64
"""The most keys that get a lease because a function of `on_change` asks `mine` for them. As many
further keys are listed without a lease."""


@dataclass(eq=False, repr=False)
class ChangeListeners:
    """Calls all functions, one round of calls at a time, and repeats a round that has failed."""

    _agent: PluginAgent
    _elected: ElectedKeys
    _retry_due: Callable[[], None]

    def __post_init__(self) -> None:
        self.functions: list[Callable[[], object]] = []
        self.declared_leases: list[Lease] = []
        self._unleased_owners: dict[str, str] = {}
        """For each key that was declared in the last round, and got no lease."""
        self._last_arguments: object = None
        """The arguments of `call_if_changed` in the last round; None if a lease was won since."""
        self._retries = retries_of(self._agent, self._retry)
        self._is_retry_due = False
        self._is_stopped = False
        self._lock = DeferredLock()

    @property
    def is_calling(self) -> bool:
        """Whether a round is in progress."""
        return self._lock.locked

    @property
    def has_queued_round(self) -> bool:
        """Whether a further round waits for the one in progress."""
        return bool(self._lock.waiting)

    def declare_unleased(self, key: str, elect: Callable[[], str]) -> None:
        """List a declared key for `serfctl owner` if there is room; `elect` returns its owner."""
        if len(self._unleased_owners) < LEASES_MAX:
            self._unleased_owners[key] = elect()

    def lease_changed(self, lease: Lease) -> None:
        """Count the resource as starting from the moment at which its lease is won.

        n1 wins, and is asked to hand over while its function is still starting the resource. n2
        must wait until a later round on n1 has stopped it (leases.md §4, Exclusion).
        """
        if lease.is_held:
            lease.use(self, is_running=True, is_starting=True)
            self._last_arguments = None

    async def run_round(self, report: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `report`, which ends with `call_if_changed`, after all earlier rounds."""
        await self._lock.run(lambda: self._agent.as_task(report()))

    async def call_if_changed(self, held: set[Lease], owners: object) -> None:
        """Call the functions if the arguments differ from the last ones, or if a retry is due.

        `held` are the leases that this node holds. `owners` is any value that changes when the
        owner of a key may have changed.
        """
        if (held, owners) == self._last_arguments and not self._is_retry_due:
            # Without an argument, this reports the same keys and owners again.
            self._elected.update()
            return
        self._last_arguments = (held, owners)
        self._unleased_owners = {}
        self._is_retry_due = False
        try:
            await self._retries.awaited(self._call_functions(held))
        finally:
            self._elected.update(
                {} if self._is_stopped or not self.functions else self._unleased_owners
            )
            for lease in self.declared_leases:
                # A lease that n1 has won during this round is not in `held`, but a function may
                # have started its resource. If it counted as stopped, n1 could give the lease to
                # n2 at once. So it stays in use until the next round (leases.md §4, Exclusion).
                if self._last_arguments is not None:
                    lease.use(self, is_running=lease in held)

    def stop(self) -> None:
        """Repeat no failed round any more. The hook `stop` may still cause a last round."""
        self._is_stopped = True
        self._retries.end()

    def close(self) -> None:
        """Forget the functions and their keys."""
        self.functions = []
        self._elected.update({})
        self.end_leases()

    def end_leases(self) -> None:
        """Count the resources of all declared keys as stopped, so that others may take them."""
        for lease in self.declared_leases:
            lease.use(self, is_running=False)

    async def _call_functions(self, held: set[Lease]) -> None:
        for function in self.functions:
            result = function()
            if isinstance(result, Awaitable):
                await result
        # The functions have succeeded, so this plugin knows what runs here. Only now may a lease
        # end the requests that an earlier run of the plugin has left with the voters.
        for lease in held.intersection(self.declared_leases):
            lease.set_acted(self, has_acted=True)

    def _retry(self) -> None:
        self._is_retry_due = True
        self._retry_due()
