"""A simulated cluster whose members hold many leases."""

from functools import partial

from serfd.hooks import Owners

NAMES = ["n1", "n2", "n3"]


class Keys:
    """Notes when it gains and loses each of its leases."""

    def __init__(self, agent):
        self.agent, self.leases, self.changes = agent, {}, []
        self._owners = Owners(agent, quorum="majority of 3", prefer=NAMES)

    def add(self, key):
        self.leases[key] = self._owners.lease(key, partial(self._changed, key))

    def _changed(self, key):
        self.changes.append((round(self.agent.uptime, 3), key, self.leases[key].is_held))


def with_keys(cluster, count):
    """The leases begin at different times within a second."""
    plugins = cluster.load(Keys, on=NAMES)
    for key in range(count):
        for plugin in plugins:
            plugin.add(str(key))
        cluster.run(1 / count)
    cluster.run(12)
    assert all(lease.is_held for lease in plugins[0].leases.values())
    return plugins
