from contextlib import ExitStack

import pytest

from tests.plugin_host.dead_letters.operating import Operator
from tests.plugin_host.snapshots import snapshots  # noqa: F401 - a fixture


@pytest.fixture
def operate(serf_cluster, tmp_path, snapshots):  # noqa: F811
    """Returns an `Operator` of three members. With `once`, all of them have the plugin."""
    with ExitStack() as stack:

        def operate(plugin=None, **table):
            cluster = serf_cluster(3, state_dir=str(tmp_path))
            stack.enter_context(cluster.errors_allowed())
            stack.callback(cluster.close)
            operator = Operator(cluster, plugin or "job")
            on = cluster.names if table.get("once") else "n1"
            cluster.load(plugin or operator.plugin, on=on, **table)
            return operator

        yield operate
