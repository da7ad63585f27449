"""What 0.3.0 lacks in a registration harms neither a node of that release nor a rollback to it."""

import pytest

from serfd.client import connect
from tests.features.checks.grpc_server import real_server
from tests.interop.released_nodes import start_release
from tests.system.processes import until_is

__all__ = ["start_release"]

pytestmark = [pytest.mark.interop, pytest.mark.long]


def seen_by(agent):
    def instances():
        with connect(agent.rpc_addr) as serf:
            return {it.id: (it.health, it.weight) for it in serf.services(stale=True)}

    return instances


def stop(agent):
    with connect(agent.rpc_addr) as serf:
        serf.leave()
    agent.exit_code()


def test_a_warning_weight_and_a_grpc_check_outlast_a_rollback(agents, start_release, tmp_path):
    pytest.importorskip("h2")
    pytest.importorskip("grpc_health")
    config = {"state_dir": str(tmp_path / "state")}
    with real_server() as (address, _):
        node, old = agents.start("serfd", "a", config=config), start_release("0.3.0", "old")
        old.join(node)
        with connect(node.rpc_addr) as serf:
            serf.register("busy", weight=9, warning_weight=2, check={"ttl": "1h"})
            serf.report("busy", "warning")
            serf.register("rpc", check={"grpc": f"{address}/a.B", "status": "passing"})
        exact = {"busy": ("warning", 2), "rpc": ("critical", 1)}
        until_is("the instances", seen_by(node), exact)
        until_is("those on the old node", seen_by(old), exact | {"busy": ("warning", 9)})
        stop(old)
        stop(node)

        node = start_release("0.3.0", "b", config=config)
        # The server is NOT_SERVING, but it accepts connections.
        node.wait_for_log("check 'service:rpc' is passing: connected")
        assert seen_by(node)() == {"busy": ("warning", 9), "rpc": ("passing", 1)}
        stop(node)

        until_is("the instances", seen_by(agents.start("serfd", "c", config=config)), exact)
