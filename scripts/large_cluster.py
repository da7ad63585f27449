"""A simulated cluster of thousands of nodes that already know each other.

Letting 10,000 nodes meet would take hours, and their hundred million entries 40 GB. So the tables
are filled from outside, and all nodes share the entries of the members to which nothing happens.
"""

from collections import ChainMap
from collections.abc import Collection
from copy import copy
from random import Random
from typing import Any

from serfd.config.settings import Config
from serfd.protocol.gossip.peer import Peer, State
from serfd.protocol.serf.members import MemberRecord
from serfd.sim.cluster import Cluster
from serfd.sim.process import Process

ORDERS = 200
"""Different random orders of the shared members. Each node starts at a random place in one."""


class LargeCluster(Cluster):
    """Rumours may only be about the `changing` members, and about those that start later."""

    def __init__(
        self,
        size: int,
        seed: int,
        config: Config,
        *,
        changing: Collection[str],
        die_together: bool = False,
    ) -> None:
        """`die_together`: the changing members hear no rumours, because they all end at once."""
        super().__init__(size, seed, config=config, joined=False)
        rng = Random(f"{seed} tables")
        everybody = {process.name: copy(process.machine.local) for process in self.running}
        unshared = [peer for name, peer in everybody.items() if name in changing]
        steady = _Entries([peer for name, peer in everybody.items() if name not in changing], rng)
        of_dying = _Entries(list(everybody.values()), rng) if die_together else None
        self._shared = everybody if die_together else steady.peers
        for process in self.running:
            if of_dying is not None and process.name in changing:
                of_dying.share_with(process, rng)
            else:
                steady.share_with(process, rng)
                _add_copies(process, unshared, rng)
            # All know of this node, so it need not announce itself.
            process.machine.outbox.rumours.take(1400, overhead=0, transmits_max=1, count=1)

    def pass_time(self, seconds: float) -> None:
        """Raises CheckFailed if a shared entry has changed: all would know it without a packet."""
        super().pass_time(seconds)
        for peer in self._shared.values():
            if peer.state is not State.ALIVE or peer.incarnation != 1:
                raise self.record.failure(f"there was a rumour about {peer.name}, which is shared")


class _Entries:
    """The entries of members that several nodes have in common."""

    def __init__(self, peers: list[Peer], rng: Random) -> None:
        self.peers = {peer.name: peer for peer in peers}
        self._records = {peer.name: MemberRecord(peer, None) for peer in peers}
        self._orders = [rng.sample(peers, len(peers)) for _ in range(ORDERS)]

    def share_with(self, process: Process, rng: Random) -> None:
        table: Any = process.machine.table
        members: Any = process.node.layer.members
        order, start = rng.choice(self._orders), rng.randint(0, len(self.peers))
        order = order[start:] + order[:start]
        if process.name in self.peers:
            order.remove(self.peers[process.name])
        if order:
            table._order += order
            table.present += len(order)
            table._peers = _Overlay(table._peers, self.peers)
            members._records = _Overlay(members._records, self._records)


def _add_copies(process: Process, peers: list[Peer], rng: Random) -> None:
    """Give a node its own entries of these members, as if it had met them."""
    table: Any = process.machine.table
    members: Any = process.node.layer.members
    own_peers, own_records, order = _own(table._peers), _own(members._records), table._order
    for known in peers:
        if known.name != process.name:
            peer = Peer(known.name, known.addr, known.port, known.meta, known.versions)
            peer.incarnation, peer.state = known.incarnation, known.state
            own_peers[peer.name], own_records[peer.name] = peer, MemberRecord(peer, None)
            order.append(peer)
            place = int(rng.random() * len(order))
            order[place], order[-1] = peer, order[place]
    table.present = len(order)
    if len(peers) > len(order) / 4:  # Then overlays save little memory, and cost much time.
        table._peers, members._records = _merged(table._peers), _merged(members._records)


def _own(entries: Any) -> Any:
    return entries.maps[0] if isinstance(entries, _Overlay) else entries


def _merged(entries: Any) -> Any:
    return {**entries.maps[1], **entries.maps[0]} if isinstance(entries, _Overlay) else entries


class _Overlay(ChainMap[str, Any]):
    """A few entries in front of many."""

    def __len__(self) -> int:
        own, shared = self.maps
        return len(shared) + sum(name not in shared for name in own)

    def get(self, key: str, default: Any = None) -> Any:
        own, shared = self.maps
        return own.get(key) or shared.get(key, default)
