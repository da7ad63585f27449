"""Clusters for the tests, and what tests often do with them."""

from typing import Any

import pytest

from serfd.config.settings import PROFILES, Config, GossipConfig
from serfd.sim.checks import spreading_bound, suspicion_timeout
from serfd.sim.cluster import Cluster


def plain(profile: str = "lan") -> Config:
    """Return the settings of a profile, without compression, which takes half the time of a run."""
    return Config(gossip=PROFILES[profile], enable_compression=False)


def make(size: int, seed: int, profile: str = "lan", **options: Any) -> Cluster:
    """Make a cluster whose nodes have all met, unless `joined=False` is given."""
    return Cluster(size, seed, config=plain(profile), **options)


def agreed(cluster: Cluster, limit: float) -> float:
    """Run until all live nodes agree; return the seconds it took."""
    every = 0.05 if limit < 10 else 0.5
    return cluster.run_until(lambda: cluster.disagreement is None, limit, every=every)


def seeds(first: int, *others: int) -> list[Any]:
    """Seeds to parametrize a test with: the first in `make test`, others in `make test-series`."""
    return [first, *(pytest.param(seed, marks=pytest.mark.series) for seed in others)]


def usual_detection_bound(gossip: GossipConfig, members: int) -> float:
    """Return a bound that almost always holds in a healthy cluster that loses no packets.

    In each probe interval, every other node probes the crashed one with a probability of one in
    `members`: the probability that not enough of them did so in 25 intervals is below 10⁻⁷. Their
    accusations reduce the timeout to its minimum, and gossip spreads the result.
    """
    intervals = min(25, 2 * (members + 2)) + 1
    timeout = suspicion_timeout(gossip, members)
    return intervals * gossip.probe_interval + timeout + spreading_bound(gossip, members)
