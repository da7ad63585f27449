"""A simulated cluster in which one member has `fail_after`."""

from msgspec.structs import replace

from serfd.events import Status
from tests.sim.clusters import make


def watched(size=6, seed=1, fail_after=1.0):
    """Return a cluster whose member `w` has the setting, and the names of its watchers."""
    cluster = make(size - 1, seed)
    cluster.config = replace(cluster.config, fail_after=fail_after)
    cluster.start("w")
    cluster.join("w", "n0")
    cluster.run(3 * fail_after + seed % 10 * 0.03)
    return cluster, watchers_of(cluster)


def watchers_of(cluster):
    return [peer.name for peer in cluster.processes["w"].machine.heartbeats.watchers]


def until_failed(cluster):
    return cluster.run_until(
        lambda: cluster.statuses("w", seen_by="others") == {Status.FAILED}, 40, every=0.01
    )


def just_after_a_heartbeat(cluster):
    """The worst moment to die."""
    watcher = cluster.processes["w"].machine.heartbeats.watchers[0].name
    monitors = cluster.processes[watcher].machine.watcher._monitors
    cluster.run_until(lambda: cluster.now - monitors["w"].heard_at < 0.01, 1, every=0.005)
