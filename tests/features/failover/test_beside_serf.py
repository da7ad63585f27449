"""A Serf agent holds nothing, and has no vote."""

import pytest

from serfd.hooks import Owners
from serfd.protocol.gossip.member_table import META_SIZE_MAX
from serfd.protocol.serf.own_tags import OwnTags, is_from_serf
from serfd.protocol.wire.serf_messages import encode_tags
from tests.features.failover.operations.lamps import (
    RUNNING,
    STARTS,
    Bystander,
    Lamp,
    problems,
    starts,
)
from tests.plugin_host.conftest import both_modes
from tests.serf_agents import acks_only, as_serf_agent

__all__ = ["both_modes"]
pytestmark = pytest.mark.slow

KINDS = pytest.mark.parametrize("kind", [as_serf_agent, acks_only], ids=["plain", "full tags"])


@pytest.fixture
def mixed(serf_cluster):
    """Make a cluster in which n1 and n2 have the lamp, and all others run Serf and rank first."""

    def make(size, kind=as_serf_agent, **settings):
        RUNNING.clear()
        STARTS.clear()
        cluster = serf_cluster(size)
        ours, theirs = cluster.names[:2], cluster.names[2:]
        for name in theirs:
            kind(cluster, name)
        cluster.load(Bystander, on=ours)
        cluster.load(Lamp, on=ours, prefer=[*theirs, *ours], **settings)
        cluster.run(30)
        return cluster

    return make


@pytest.mark.parametrize("quorum", [0, "majority of 3"])
@pytest.mark.parametrize(("size", "kind"), [(3, as_serf_agent), (3, acks_only), (9, as_serf_agent)])
def test_a_resource_runs_on_serfd_however_many_serf_agents_come_first(mixed, size, kind, quorum):
    cluster = mixed(size, kind, quorum=quorum)
    assert (starts(), RUNNING) == (["n1"], {"n1"})
    assert not [each for each in problems(cluster, "n1") if "will stop if one more" not in each]


@KINDS
def test_a_serf_agent_grants_neither_of_two_rivals(mixed, kind):
    cluster = mixed(3, kind, quorum="majority of 3")
    assert starts() == ["n1"]
    with cluster.simulation.cut(["n1"], ["n2"]), cluster.simulation.cut(["n2"], ["n1"]):
        cluster.run(60)
        assert (starts(), RUNNING) == ([], set())


def test_status_says_that_too_few_members_run_serfd(mixed):
    cluster = mixed(4, quorum="majority of 3")
    cluster.fail("n2")
    cluster.run(30)
    assert (
        "lamp lamp has no holder: its quorum is 2, and of its voters only n1 answers; "
        "Serf neither votes nor holds, and runs on n3, n4"
    ) in problems(cluster, "n1")


def test_a_serf_agent_that_moves_to_serfd_becomes_a_candidate(mixed):
    cluster = mixed(3)
    cluster.restart("n3")
    cluster.load(Lamp, on="n3", prefer=["n3", "n1", "n2"])
    cluster.run(30)
    assert starts() == ["n1", "n3"]


class Reader:
    def __init__(self, agent):
        agent.add_reader(lambda change: None, service="web")


class Elector:
    def __init__(self, agent):
        self.owners = Owners(agent, settle=0)

    def owner_names(self):
        return {self.owners.owner(f"key {number}").name for number in range(40)}


@pytest.mark.usefixtures("both_modes")
def test_no_key_belongs_to_a_serf_agent(serf_cluster):
    cluster = serf_cluster(4)
    elector = cluster.load(Elector)
    assert elector.owner_names() == {"n1", "n2", "n3", "n4"}
    for name in "n3", "n4":
        as_serf_agent(cluster, name)
    assert elector.owner_names() == {"n1", "n2"}


@pytest.mark.parametrize("room", [1, 2, 3, 4])
def test_a_holder_that_reads_services_keeps_its_resource_when_its_tags_are_nearly_full(mixed, room):
    cluster = mixed(2)
    assert starts() == ["n1"]
    cluster.load(Reader, on="n1")
    used = len(encode_tags({"note": "x" * 300}, protocol=5)) - 300
    cluster.update_tags("n1", note="x" * (META_SIZE_MAX - used - room))
    cluster.run(30)
    assert (starts(), RUNNING) == ([], {"n1"})


@pytest.mark.parametrize("protocol", [2, 5])
def test_serfd_is_never_taken_for_serf_whatever_room_its_tags_leave(protocol):
    for size in 0, *range(490, 503):
        tags = {"role": "x" * size}
        assert not is_from_serf(OwnTags(tags, protocol=protocol).meta)
    assert is_from_serf(encode_tags({}, protocol=protocol)) is (protocol == 5)
