"""Members share their tags, which are freed when no member has them any more."""

import copy
import gc
import pickle
import weakref

import pytest

from tests.plugins.agents import Idle


def forget_the_simulators_records(cluster):
    cluster.simulation.history.clear()
    for process in cluster.simulation.processes.values():
        process.events.clear()
    gc.collect()


@pytest.mark.slow
def test_outdated_tags_are_freed_with_the_services_that_they_imply(serf_cluster):
    cluster = serf_cluster(2)
    agent = cluster.load(Idle, own_process=False).agent
    seen = []
    for number in range(1, 60):
        cluster.update_tags("n2", role="web", port=str(number))
        (implied,) = agent.catalog.services_of(agent.member("n2"))
        assert implied.port == number
        assert agent.catalog.services_of(agent.member("n2"))[0] is implied
        seen.append(weakref.ref(agent.member("n2").tags))
    forget_the_simulators_records(cluster)
    assert [each() for each in seen[:30]] == [None] * 30


def test_members_with_equal_tags_share_them_however_much_else_has_changed(serf_cluster):
    cluster = serf_cluster(3)
    cluster.update_tags("n2", role="web")
    for number in range(20):
        cluster.update_tags("n3", role=str(number))
    forget_the_simulators_records(cluster)
    cluster.update_tags("n3", role="web")
    assert cluster.member("n2").tags is cluster.member("n3").tags


def test_shared_tags_cannot_be_changed_but_their_copies_can(serf_cluster):
    cluster = serf_cluster(1)
    cluster.update_tags("n1", role="web")
    tags = cluster.member("n1").tags
    for name, arguments in {
        "__setitem__": ("a", "b"), "__delitem__": ("role",), "__ior__": ({"a": "b"},), "clear": (),
        "pop": ("role",), "popitem": (), "setdefault": ("a", "b"), "update": ({"a": "b"},),
    }.items():  # fmt: skip
        with pytest.raises(TypeError, match="cannot be changed"):
            getattr(tags, name)(*arguments)
    for each in (tags.copy(), tags | {}, copy.deepcopy(tags), pickle.loads(pickle.dumps(tags))):
        assert each.pop("role") == "web"
    assert tags == {"role": "web"}
