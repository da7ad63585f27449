"""A cluster of two, in which n1 follows a mock engine and n2 looks at the result."""

import pytest

from tests.plugins.containers.mock_engine import SOCKET, MockEngine


class Host:
    def __init__(self, cluster, engine):
        self.cluster, self.engine = cluster, engine
        cluster.load(engine.plugin(), socket=SOCKET)
        self.ip = cluster.member("n1").ip

    @property
    def agent(self):
        return self.cluster.plugin().agent

    def use_docker(self):
        """Replace Podman by Docker."""
        self.engine.is_docker = True
        self.engine.crash()
        self.engine.error = 0
        self.cluster.run(3)

    def instances(self, after=0.5):
        """Return those that n2 knows after so many seconds, by id."""
        self.cluster.run(after)
        return {each.id: each for each in self.cluster.member("n1", seen_by="n2").services}

    def health(self, after=0.5):
        return {key: each.health for key, each in self.instances(after).items()}

    def problems(self, kind):
        return [each.cause for each in self.agent.problems() if each.kind == kind]


@pytest.fixture
def engine():
    return MockEngine()


@pytest.fixture
def host(serf_cluster, engine, tmp_path):
    host = Host(serf_cluster(2, state_dir=tmp_path), engine)
    host.cluster.run(2)
    return host
