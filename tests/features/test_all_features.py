"""A feature is its own code and one line in `FEATURES`; the core calls its hooks in order."""

from functools import partial

import pytest
from pluggy import PluginValidationError
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock

from serfd.agent.feature import Feature
from serfd.agent.feature_hooks import hookimpl
from serfd.base.errors import ConfigError
from serfd.config.load import load
from serfd.features.all_features import FEATURES
from serfd.features.failover.feature import FailoverFeature
from serfd.features.services.drain.feature import DrainFeature
from serfd.rpc.commands import RpcCommand
from serfd.rpc.messages import string
from serfd.rpc.rights import Right
from serfd.rpc.server import RpcFactory, commands_of
from tests.agent.network import Network
from tests.rpc.client import OK, Client


class GreetingFeature(Feature):
    """The example of ARCHITECTURE.md."""

    @hookimpl
    def rpc_commands(self):
        return {"greet": RpcCommand(self._greet, (("Name", string),), right=Right.STATUS)}

    def _greet(self, session, name):
        return {"Text": f"Hello {name}, this is {self._agent.name}"}


class Recorder(Feature):
    """Lists the calls of its hooks, and refuses a configuration with the tag `refused`."""

    def __init__(self, agent, config):
        self.calls = []
        self.stored = None

    @hookimpl
    def configure(self):
        self.calls.append("configure")

    @hookimpl
    def start(self):
        self.calls.append("start")

    @hookimpl
    def prepare_reload(self, config):
        if "refused" in config.tags:
            raise ConfigError("refused")
        return partial(self.calls.append, "change")

    @hookimpl
    def prepare_stop(self):
        self.calls.append("prepare_stop")

    @hookimpl
    def stop(self):
        self.calls.append("stop")
        return self.stored


@pytest.fixture
def add_to_list():
    """Return the function that adds a line to `FEATURES`, for the time of the test."""
    listed = list(FEATURES)
    yield FEATURES.append
    FEATURES[:] = listed


def reload(cluster, **settings):
    async def apply():
        change = await cluster._hosts["n1"].daemon.prepare_reload(load([], flags=settings))
        await change()

    cluster._wait.coroutine(apply())


def test_a_listed_feature_serves_its_rpc_command(serf_cluster, add_to_list):
    add_to_list(GreetingFeature)
    agent = serf_cluster(1)._agent_of("n1")
    client = Client(RpcFactory(agent, agent.log, auth="", clock=Clock())).shake_hands()
    assert client.ask("greet", {"Name": "Ada"}) == [OK, {"Text": "Hello Ada, this is n1"}]


def test_a_feature_starts_reloads_and_stops_with_the_daemon(serf_cluster, add_to_list):
    add_to_list(Recorder)
    cluster = serf_cluster(1)
    recorder = Recorder.of(cluster._agent_of("n1"))
    assert recorder.calls == ["configure", "start"]
    reload(cluster)
    assert recorder.calls[2:] == ["change", "configure"]

    recorder.stored = Deferred()
    stopping = Deferred.fromCoroutine(cluster._hosts["n1"].daemon.stop())
    cluster.run(5)
    assert recorder.calls[4:] == ["prepare_stop", "stop"]
    assert not stopping.called
    recorder.stored.callback(None)
    cluster.run(1)
    assert stopping.called


def test_a_reload_that_one_feature_refuses_changes_no_other(serf_cluster, add_to_list):
    add_to_list(Recorder)
    cluster = serf_cluster(1)
    with pytest.raises(ConfigError, match="refused"):
        reload(cluster, tags={"refused": "yes"}, services={"web": {"port": 80}}, remote_maint=True)
    cluster.run(1)
    assert not cluster.member("n1").services
    assert not DrainFeature.of(cluster._agent_of("n1")).orders.is_allowed


def test_a_feature_stops_before_those_that_are_listed_above_it():
    stopped = []

    class Lower(Feature):
        @hookimpl
        def stop(self):
            stopped.append(type(self))

    class Upper(Lower):
        pass

    agent, _ = Network([Lower, Upper]).agent("n1", "10.0.0.1")
    agent.stop()
    assert stopped == [Upper, Lower]


def test_a_daemon_that_needs_no_readers_or_resources_never_builds_them(serf_cluster):
    cluster = serf_cluster(1)
    agent = cluster._agent_of("n1")
    commands_of(agent)
    reload(cluster)
    cluster._wait.coroutine(cluster._hosts["n1"].daemon.stop())
    assert DrainFeature.of(agent)._readers is None
    assert FailoverFeature.of(agent)._resources is None


def test_a_misspelt_hook_prevents_the_start():
    class Misspelt(Feature):
        @hookimpl
        def stopp(self):
            pass

    with pytest.raises(PluginValidationError, match="stopp"):
        Network([Misspelt]).agent("n1", "10.0.0.1")


def test_a_feature_cannot_replace_a_command():
    class Usurper(Feature):
        @hookimpl
        def rpc_commands(self):
            return {"auth": RpcCommand(print)}

    agent, _ = Network([Usurper]).agent("n1", "10.0.0.1")
    with pytest.raises(AssertionError, match="auth"):
        commands_of(agent)
