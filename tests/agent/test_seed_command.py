"""`exec=COMMAND` in join lists, with real programs and sockets."""

from random import Random

import pytest
from twisted.internet.defer import Deferred

from serfd.agent.joining import ClusterJoin
from serfd.agent.local_node import LocalNode
from serfd.base.errors import ConfigError
from serfd.base.metrics import Metrics
from serfd.config.settings import Config
from tests.reactors import reactor, run_until

__all__ = ["reactor", "run_until"]


@pytest.fixture
def nodes(reactor):
    configs = [Config(node_name=name, bind="127.0.0.1:0") for name in "abc"]
    nodes = [LocalNode(config, reactor, Metrics(), stop=pytest.fail) for config in configs]
    for node in nodes:
        node.start()
    yield nodes
    for node in nodes:
        node.stop()
    reactor.iterate(0)


@pytest.fixture
def join(nodes, reactor, run_until):
    def join(*targets):
        config, outcome = Config(start_join=list(targets)), []
        joining = ClusterJoin(nodes[0].agent, config, reactor, rng=Random(1))
        Deferred.fromCoroutine(joining.at_start()).addBoth(outcome.append)
        run_until(lambda: outcome)
        joining.stop()
        return outcome[0]

    return join


def test_the_printed_addresses_are_joined(nodes, join, caplog):
    caplog.set_level("DEBUG")
    command = rf"exec=TOKEN=s3cr3t printf '{nodes[1].bound},\t{nodes[2].bound}\r\n' | cat"
    assert join("provider=aws secret_access_key=s3cr3t", "exec=false s3cr3t", command) is None
    assert len(nodes[0].agent.members()) == 3
    assert "s3cr3t" not in caplog.text


@pytest.mark.parametrize(
    ("target", "cause"),
    [
        ("exec=true", "no address"),
        ("exec=echo 127.0.0.1:1; echo denied >&2; exit 3", "exit status 3: denied"),
        ("127.0.0.0/24", "a network or a URL"),
        ("tcp://127.0.0.1", "a network or a URL"),
    ],
)
def test_a_failure_names_its_cause(join, target, cause):
    assert cause in join(target).getErrorMessage()


def test_neither_a_client_nor_a_programs_output_can_name_a_command(nodes, join, tmp_path):
    command, failures = f"exec=>{tmp_path}/ran", []
    nodes[0].agent.join([command]).addErrback(failures.append)
    failures.append(join(f"exec=echo '{command}'"))
    assert ["in the configuration" in each.getErrorMessage() for each in failures] == [True, True]
    assert not (tmp_path / "ran").exists()


def test_consuls_providers_point_to_exec(join):
    with pytest.raises(ConfigError, match="exec=COMMAND"):
        join("provider=aws tag_key=a tag_value=b")


@pytest.mark.slow
def test_a_command_that_hangs_is_given_up(join, monkeypatch):
    monkeypatch.setattr("serfd.agent.seed_command.TIMEOUT", 0.1)
    assert "longer than 0.1 s" in join("exec=sleep 60 | cat").getErrorMessage()


@pytest.mark.slow
def test_a_slow_command_is_not_taken_for_an_address_when_its_seed_answers(
    nodes, reactor, run_until, caplog
):
    caplog.set_level("INFO")
    delay = Config().gossip.probe_timeout + 0.1
    command = f"exec=TOKEN=s3cr3t sleep {delay}; echo {nodes[1].bound}"
    config = Config(node_name="new", bind="127.0.0.1:0", start_join=[command])
    node = LocalNode(config, reactor, Metrics(), stop=pytest.fail)
    nodes.append(node)
    node.start()
    joining = ClusterJoin(node.agent, config, reactor, rng=Random(1))
    joined = []
    Deferred.fromCoroutine(joining.at_start()).addBoth(joined.append)
    run_until(lambda: joined)
    joining.stop()
    assert joined == [None]
    assert "error joining" not in caplog.text
    assert "s3cr3t" not in caplog.text
