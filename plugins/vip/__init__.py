"""Let one member of the cluster have an IP address, and another one when that member fails.

    [plugins.vip.addresses."10.0.0.100/24"]
    interface = "eth0"
    tags = { role = "lb" }

The kernel removes the address if serfd does not renew it, so a member whose serfd hangs or was
killed loses the address before the others take it.
"""

from collections.abc import Mapping
from functools import partial
from ipaddress import ip_interface

from serfd.hooks import Agent, Needs, OwnedThings, Struct, hookimpl

from .address import AddressSettings, VirtualAddress

ADDRESSES_MAX = 64
"""The most addresses in [plugins.vip]."""


class Plugin:
    """Takes and releases the addresses of this node."""

    class Settings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
        """The table [plugins.vip]."""

        addresses: Mapping[str, AddressSettings]
        """The addresses, each a table whose name is the address with its prefix length."""

        def __post_init__(self) -> None:
            """Check the addresses."""
            seen = set()
            for text in self.addresses:
                try:
                    address = ip_interface(text)
                except ValueError:
                    address = None
                if address is None or "/" not in text:
                    raise ValueError(
                        f"addresses: the name is {text!r}, expected the form '10.0.0.100/24'"
                    )
                if address.ip in seen:
                    raise ValueError(f"addresses: {address.ip} has two tables")
                seen.add(address.ip)
            size = len(self.addresses)
            if not 1 <= size <= ADDRESSES_MAX:
                raise ValueError(f"addresses has {size} tables, expected 1 to {ADDRESSES_MAX}")

    def __init__(self, agent: Agent, settings: Settings) -> None:
        self._addresses = OwnedThings(partial(VirtualAddress, agent), settings.addresses)

    @staticmethod
    @hookimpl
    def needed_permissions(needs: Needs, settings: Settings) -> None:
        """Change the interfaces' addresses, announce them, and run the programs."""
        needs.capability("CAP_NET_ADMIN", "adds and removes addresses")
        needs.capability("CAP_NET_RAW", "announces addresses to the neighbours")
        needs.address_family("AF_PACKET", "announces addresses to the neighbours")
        for name, address in settings.addresses.items():
            for command in (address.gained, address.lost, address.rank, address.close_connections):
                needs.run(command, f"runs a program of {name}")

    @hookimpl
    def member_join(self) -> None:
        """Announce the addresses again: a network that was split may have learned others."""
        for address in self._addresses.values():
            address.announce()

    @hookimpl
    def first_tags(self) -> Mapping[str, str]:
        """Tag this node as unfit for each address with `requires`, until those checks pass."""
        return self._addresses.first_tags()

    @hookimpl
    async def leaving(self) -> None:
        """Release all addresses; the others take them afterwards."""
        await self._addresses.release()

    @hookimpl
    async def stop(self) -> None:
        """Release all addresses."""
        try:
            await self._addresses.release()
        finally:  # `linger` may outlast this hook, and serfd may end before it does
            for address in self._addresses.values():
                address.start_lost()

    @hookimpl
    async def reload(self, settings: Settings) -> None:
        """Release the addresses whose settings have changed, and take them again."""
        await self._addresses.reload(settings.addresses)
