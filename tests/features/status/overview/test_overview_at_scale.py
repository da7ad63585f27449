"""The status of a thousand simulated members."""

import pytest

from scripts.large_cluster import LargeCluster
from serfd.config.settings import Config
from serfd.features.status.feature import StatusFeature
from serfd.hooks import NodeProblem
from serfd.testing.virtual_machine import VirtualAgent, VirtualMachine

pytestmark = pytest.mark.slow

SIZE = 1000


def test_a_thousand_members_with_a_dead_rack_are_listed_within_two_seconds():
    dead = {f"n{number}" for number in range(5, SIZE, 10)}
    config = Config(disable_coordinates=True)
    cluster = LargeCluster(SIZE, 1, config, changing=dead, die_together=True)
    agents, asked = [], []
    for process in cluster.running:
        machine = VirtualMachine(cluster, process)
        agents.append(agent := VirtualAgent(machine, config, shut_down=lambda: None))
        machine.driver.start(agent.publish)
        agent.report_problem(NodeProblem("file", "the disk is full", "free some space"))
        agent.plugins = lambda name=agent.name: asked.append(name) or ()
    cluster.pass_time(1)
    assert not asked
    for name in dead:
        cluster.kill(name)
    found, began = [], cluster.now
    StatusFeature.of(agents[0]).overview.read().addBoth(found.append)
    while not found:
        assert cluster.now - began < 2  # virtual seconds
        cluster.pass_time(0.01)
    print(f"{cluster.now - began:.2f} virtual seconds")
    [status] = found
    [problem] = status.problems
    assert set(status.silent) == dead
    assert len(problem.members) == len(asked) == SIZE - len(dead)
