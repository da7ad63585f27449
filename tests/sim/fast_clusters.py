"""Simulated clusters that detect failures quickly."""

from msgspec.structs import replace

from serfd.sim.cluster import Cluster
from tests.sim.clusters import plain

FAST = replace(plain(), fail_after=1.0, disable_coordinates=True)


def keys(start, end):
    return [f"n{number}" for number in range(start, end)]


def fast_cluster(size, seed=1, *, remote=(), latency=0.01):
    cluster = Cluster(size, seed, config=FAST, joined=False)
    cluster.network.second_site(remote, latency)
    cluster.join_all()
    cluster.run(2)
    return cluster
