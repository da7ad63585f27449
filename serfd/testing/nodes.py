"""The nodes of a simulated cluster by name, and what they see of each other."""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import permutations

from serfd.events import Member, Status
from serfd.protocol.serf.leaving import Stage
from serfd.sim.cluster import Cluster
from serfd.sim.process import Process

__all__ = ["Nodes", "HOST"]

HOST = "n1"
"""The node that runs the plugins."""


@dataclass
class Nodes:
    """Looks nodes up and compares their views."""

    simulation: Cluster

    def __str__(self) -> str:
        return f"the nodes are {', '.join(self.simulation.processes)}"

    def running(self, name: str) -> Process:
        """Return the running node of this name. Raises ValueError if there is none."""
        process = self.simulation.processes.get(name)
        if process is None:
            raise ValueError(f"there is no node {name!r}, {self}")
        if not process.is_running:
            raise ValueError(f"{name} is not running: restart it first")
        return process

    def sender(self, name: str) -> Process:
        """Return the node of this name; by default the first one other than `n1`."""
        if name:
            return self.running(name)
        inside = self.in_cluster()
        return next((process for process in inside if process.key != HOST), inside[0])

    def in_cluster(self) -> list[Process]:
        """Return the nodes that are running and have not left."""
        running = self.simulation.running
        return [process for process in running if process.node.stage is Stage.ALIVE]

    def peers(self, process: Process) -> list[Process]:
        """Return the other nodes in the cluster that messages of this one can reach."""
        passes = self.simulation.network.passes
        return [
            other
            for other in self.in_cluster()
            if other is not process and passes(process.key, other.key)
        ]

    def met(self, process: Process) -> bool:
        """Whether the node and all its peers see each other alive."""
        return self.all_see(process, Status.ALIVE) and all(
            _sees(process, other, Status.ALIVE) for other in self.peers(process)
        )

    def parted(self, island: Collection[str]) -> bool:
        """Whether the nodes named in `island` and all others see each other as failed."""
        inside = self.in_cluster()
        return all(
            _sees(one, other, Status.FAILED)
            for one, other in permutations(inside, 2)
            if (one.key in island) != (other.key in island)
        )

    def all_see(self, process: Process, status: Status) -> bool:
        """Whether all peers of this node see it in this status."""
        return all(_sees(other, process, status) for other in self.peers(process))

    def all_agree_on(self, process: Process, facts: Callable[[Member], object]) -> bool:
        """Whether all peers of this node see these facts about it as it does."""
        own = process.node.member(process.name)
        seen = (other.node.member(process.name) for other in self.peers(process))
        return own is not None and all(
            member is not None and facts(member) == facts(own) for member in seen
        )


def _sees(one: Process, other: Process, status: Status) -> bool:
    """Whether one node sees another in this status."""
    seen = one.node.member(other.name)
    return seen is not None and seen.status is status
