"""A drain names a member whose dropped plugin cannot be loaded, and does not wait for it."""

import pytest

from tests.features.services.drain.conftest import Balancer

pytestmark = pytest.mark.slow

READER = """
class Plugin:
    def __init__(self, agent): agent.add_reader(lambda change: None, service="web")
"""
NAMED = {"n1": "drop-in lb is not loaded"}


@pytest.fixture
def file(tmp_path):
    (tmp_path / "plugins.d").mkdir()
    return tmp_path / "plugins.d/lb.py"


@pytest.fixture
def cluster(serf_cluster, file):
    """Only n1 has the file; n2 has the instances."""
    cluster = serf_cluster(2, drop_in_dir=str(file.parent))
    for service in ("web", "db"):
        cluster.set_service("n2", service)
    file.write_text(READER)
    reload(cluster)
    return cluster


def reload(cluster):
    with cluster.errors_allowed():
        cluster._hosts["n1"].daemon.agent.reload()
        cluster.run(1)


def drain(cluster, service="web"):
    state = cluster.drain("n2", service, keep=0)
    cluster.set_service("n2", service)
    return state.confirmed, state.unconfirmed


def test_a_reader_that_no_longer_loads_after_a_restart_is_named_until_it_is_removed(cluster, file):
    assert drain(cluster) == (("n1",), {})
    file.write_text("import a_library_that_is_gone")
    with cluster.errors_allowed():
        cluster.restart("n1")
    assert drain(cluster) == ((), NAMED)
    reload(cluster)
    assert drain(cluster) == ((), NAMED)
    file.unlink()
    reload(cluster)
    assert drain(cluster) == ((), {})


@pytest.mark.parametrize("fault", ["others can write", "the folder is gone"])
def test_a_reader_that_a_reload_refuses_is_named_for_its_own_service(cluster, file, fault):
    if fault == "others can write":
        file.chmod(0o666)
    else:
        file.parent.rename(file.parent.with_name("gone"))
    for _ in range(2):
        reload(cluster)
        assert (drain(cluster), drain(cluster, "db")) == (((), NAMED), ((), {}))


def test_the_members_other_readers_are_still_waited_for(cluster, file):
    file.chmod(0o666)
    with cluster.errors_allowed():
        balancer = cluster.load(Balancer, seconds=5)
    state = cluster.drain("n2", "web", keep=0)
    assert state.text == "did not wait for n1 (drop-in lb is not loaded)"
    assert balancer.applied


def test_a_new_file_that_has_never_loaded_is_no_reader(cluster, file):
    file.with_name("new.py").write_text("def (")
    reload(cluster)
    assert drain(cluster) == (("n1",), {})
