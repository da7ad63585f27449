"""The pytest plugin under its name in 0.1.0, for `-p` and `pytest_plugins`."""

from serfd.testing.pytest_plugin import serf_cluster

__all__ = ["serf_cluster"]
