"""The status of a thousand simulated members, and a wait for an event among 200."""

import pytest

from scripts.large_cluster import LargeCluster
from serfd.agent.event_outcomes import OutcomeState, PluginOutcome
from serfd.agent.host_link import NoHost
from serfd.config.settings import Config
from serfd.features.status.feature import StatusFeature
from serfd.features.status.overview import event_wait
from serfd.hooks import NodeProblem
from serfd.testing.virtual_machine import VirtualAgent, VirtualMachine
from tests.features.status.overview.waiting import Waiting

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
        agent.plugin_host = NoHost()
        agent.plugin_host.problems = lambda name=agent.name: asked.append(name) or ()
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


def questions_of_a_wait(size, hook_time):
    """Return how many questions the members answer. Each takes two packets."""
    config = Config(disable_coordinates=True)
    cluster = LargeCluster(size, 1, config, changing=())
    questions = []

    class Host(NoHost):
        def outcomes(self, digest, name):
            questions.append(name)
            is_over = cluster.now > began + hook_time
            return [PluginOutcome("job", OutcomeState.HANDLED if is_over else OutcomeState.RUNNING)]

    agents = []
    for process in cluster.running:
        machine = VirtualMachine(cluster, process)
        agent = VirtualAgent(machine, config, shut_down=lambda: None)
        agent.plugin_host = Host()
        machine.driver.start(agent.publish)
        agents.append(agent)
    began = cluster.now
    wait = Waiting(cluster, agents[0], "deploy", "v1")
    while wait.seconds is None:
        assert cluster.now - began < 2 * hook_time + 1  # virtual seconds
        cluster.pass_time(0.1)
    assert set(wait.states.values()) == {"handled"}
    return len(questions)


@pytest.mark.parametrize("hook_time", [0.005, 0.2, 3])
def test_early_rounds_do_not_double_the_packets_of_a_wait_among_200(monkeypatch, hook_time):
    questions = questions_of_a_wait(200, hook_time)
    monkeypatch.setattr(event_wait, "EARLY_MEMBERS_MAX", 0)
    assert 200 < questions <= 2 * questions_of_a_wait(200, hook_time)
