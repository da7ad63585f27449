"""Clusters for the tests, and what tests often do with them."""

from typing import Any

import pytest

from serfd.config.settings import PROFILES, Config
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
