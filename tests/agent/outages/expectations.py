"""Set the instances that a simulated cluster expects, and read which of them are lacking."""

import pytest
from msgspec.structs import replace

from serfd.agent.outages.presence import RESTART_TIME

SHOP = ("service", "", "shop", "")
SETTLED = RESTART_TIME + 2
slow = pytest.mark.slow


def configure(cluster, name, **counts):
    """Change the setting of one node, and reload."""
    node = cluster._hosts[name]
    node._config = replace(node._config, expected_instances=counts)
    node._reload(node._tables)


def unmet(shop, on="n1"):
    return [each.cause for each in shop.agent(on).problems() if each.kind == "expected"]
