"""`OwnedThings`: all resources of one plugin, which it releases and reloads together."""

from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from twisted.internet.defer import CancelledError

from serfd.agent.arguments import checked, checks_arguments
from serfd.features.failover.election.owners import Owners
from serfd.features.failover.resources.settings import OwnedSettings


class OwnedThing(Protocol):
    """What `OwnedThings` needs of each resource."""

    owners: Owners

    @property
    def settings(self) -> OwnedSettings:
        """The resource's settings, which a reload compares with the new ones."""

    async def settled(self) -> None:
        """Wait until the resource is neither being taken nor being released."""


@checks_arguments
class OwnedThings[S: OwnedSettings, T: OwnedThing](dict[str, T]):
    """All resources of a plugin, by name."""

    @checked
    def __init__(self, make: Callable[[str, S], T], settings: Mapping[str, S]) -> None:
        """Create each resource with `make(name, settings)`; it then starts and stops itself."""
        super().__init__({name: make(name, table) for name, table in settings.items()})
        self._make = make

    def first_tags(self) -> Mapping[str, str]:
        """Return tags that name the resources this node cannot serve yet; for hook `first_tags`."""
        tags: dict[str, str] = {}
        for thing in self.values():
            tags |= thing.owners.first_tags(besides=tags)
        return tags

    async def release(self) -> None:
        """Release all of the plugin's resources; for the hooks `leaving` and `stop`."""
        await _release(list(self.values()))

    async def reload(self, settings: Mapping[str, S]) -> None:
        """Release the resources whose settings have changed, and take them with the new ones."""
        old = {name: thing for name, thing in self.items() if settings.get(name) != thing.settings}
        # A changed resource is reserved: its lease is not given back during the stop, so no other
        # member takes it before its successor here can.
        reserved = {name: thing.owners.reserve() for name, thing in old.items() if name in settings}
        try:
            await _release(list(old.values()))
        finally:  # even if a program takes longer than the hook may
            for name, thing in old.items():
                thing.owners.close()
                del self[name]
            for name in settings.keys() - self.keys():
                self[name] = self._make(name, settings[name])
            for name, end in reserved.items():
                end(self[name].owners)


async def _release(things: Sequence[OwnedThing]) -> None:
    # Begin all stops before waiting for any: a resource stops only after those that are tied to it
    # by their setting `follows`.
    for thing in things:
        await thing.owners.release()
    try:
        for thing in things:
            await thing.settled()
    except CancelledError:
        # The hook was cancelled, so serfd may end while any of these stops still runs. `abandon`
        # makes other members wait until that stop has ended or timed out (leases.md §4, Exclusion).
        for thing in things:
            thing.owners.abandon()
        raise
