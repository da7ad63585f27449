"""`Owners`: in whole and parted clusters, and while members come and go."""

from collections import Counter
from itertools import product
from typing import Any, ClassVar

import pytest

from serfd.events import Status
from serfd.features.failover.election.owners import Owners
from serfd.features.failover.election.rendezvous import hash_of, rank
from serfd.features.failover.election.resource_tags import STICKY_MAX
from serfd.features.failover.election.rules import quorum_size
from serfd.hooks import hookimpl
from tests.plugins.agents import agent_in
from tests.sim.clusters import seeds

pytestmark = pytest.mark.slow  # together they take several seconds

KEYS = [f"key {number}" for number in range(20)]
NODES = [f"n{number}" for number in range(1, 6)]


class Keeper:
    """Holds the keys that its node owns; the test sets the arguments of `Owners`."""

    options: ClassVar[dict[str, Any]] = {}

    def __init__(self, agent):
        self.agent = agent
        self.owners = Owners(agent, **self.options)
        self.owners.on_change(self.changed)
        self.changes = 0
        self.held = set()

    def changed(self):
        self.changes += 1
        self.held = {key for key in KEYS if self.owners.mine(key)}

    @hookimpl
    async def leaving(self):
        await self.owners.release()


def keepers(cluster, on=None, **options):
    """Load a keeper on these nodes, or on all; return them by node."""
    plugin = type("Keeper", (Keeper,), {"options": options})
    names = on or cluster.names
    loaded = cluster.load(plugin, on=names)
    cluster.run(11)
    return dict(zip(names, loaded, strict=True))


def holders(nodes, key):
    """Return the nodes that hold a key."""
    return [name for name, keeper in nodes.items() if key in keeper.held]


# One node's view


def first_in_rank(names, keys, prefer=()):
    hashes = {name: hash_of(name) for name in names}
    return [max(names, key=rank(key, prefer, hashes)) for key in keys]


def test_things_are_spread_evenly_and_those_of_a_lost_member_go_to_many_others():
    names = [f"node-{number}" for number in range(20)]
    keys = [str(number) for number in range(20_000)]

    def shares(names):
        return first_in_rank(names, keys)

    before, after = shares(names), shares(names[:-1])
    counts = Counter(before)
    # Chi-squared with 19 degrees of freedom is over 43.8 once in a thousand.
    assert sum((counts[name] - 1000) ** 2 / 1000 for name in names) < 43.8
    moved = Counter(new for old, new in zip(before, after, strict=True) if old != new)
    assert moved.total() == counts[names[-1]]
    assert len(moved) == 19
    assert max(moved.values()) < 100


def test_preferred_members_own_everything_while_they_are_there():
    for there, first in ((NODES, "n4"), (["n1", "n2", "n5"], "n2")):
        assert set(first_in_rank(there, KEYS, prefer=["n4", "n2"])) == {first}
    assert len(set(first_in_rank(["n1", "n3", "n5"], KEYS, prefer=["n4"]))) == 3


def test_a_change_of_other_tags_makes_nobody_look_at_all_members(serf_cluster, monkeypatch):
    cluster = serf_cluster(3)
    (keeper,) = keepers(cluster, on=["n1"]).values()
    before = keeper.owners._candidates.electable()
    monkeypatch.delattr("serfd.protocol.serf.node_view.NodeView.members")
    cluster.update_tags("n2", load="high")
    cluster.run(1)
    assert keeper.owners._candidates.electable() is before
    assert keeper.owners.owner("x", besides=["n1", "n3"]).tags == {"load": "high"}


def test_excluded_members_own_nothing(serf_cluster):
    owners = Owners(agent_in(serf_cluster(5)))
    first = owners.owner("x").name
    second = owners.owner("x", besides=[first]).name
    assert first != second
    assert owners.owner("x", besides=NODES) is None


def test_others_rely_on_a_member_once_it_has_been_there_for_long_enough(serf_cluster):
    cluster = serf_cluster(1)
    owners = Owners(agent_in(cluster), prefer=["n2"], settle=10)
    cluster.join("n2")
    cluster.run(8)
    assert owners.mine("x")
    cluster.run(2.1)
    assert not owners.mine("x")


def test_a_node_that_has_not_met_any_other_takes_nothing(serf_cluster):
    cluster = serf_cluster(1, retry_join=["10.9.9.9"])
    owners = Owners(agent_in(cluster), prefer=["n1"])
    seen = []
    owners.on_change(lambda: seen.append(owners.mine("x")))
    cluster.run(100)
    assert seen == [False]
    cluster.join("n2")
    cluster.run(3)
    assert seen[-1]


@pytest.mark.parametrize(("options", "first"), [({}, "n2"), ({"quorum": 2}, None)])
def test_those_whom_a_new_node_meets_were_there_before_it(serf_cluster, options, first):
    cluster = serf_cluster(1, retry_join=["10.9.9.9"])
    owners = Owners(agent_in(cluster), prefer=["n3", "n2"], **options)
    cluster.run(11)
    cluster.join("n2")
    cluster.run(3)
    cluster.join("n3")
    assert getattr(owners.owner("x"), "name", None) == first
    cluster.run(10.1)
    assert owners.owner("x").name == "n3"


@pytest.mark.parametrize(
    ("given", "size"), [(0, 0), (3, 3), ("majority of 5", 3), ("majority of 4", 3)]
)
def test_a_quorum_is_a_number_or_a_majority(given, size):
    assert quorum_size(given) == size


@pytest.mark.parametrize("options", [
    {"quorum": -1}, {"quorum": "half of 5"}, {"quorum": "majority of 0"}, {"settle": -1},
    {"tags": {"role": "("}},
])  # fmt: skip
def test_invalid_arguments_are_refused(serf_cluster, options):
    with pytest.raises(ValueError, match=r"quorum is|settle is|missing"):
        Owners(agent_in(serf_cluster(1)), **options)


# Clusters


def test_all_members_agree_and_only_those_with_the_tags_own_anything(serf_cluster):
    cluster = serf_cluster(5)
    for name in ("n2", "n3", "n4"):
        cluster.update_tags(name, role="lb")
    nodes = keepers(cluster, tags={"role": "lb"})
    assert sorted(key for keeper in nodes.values() for key in keeper.held) == sorted(KEYS)
    assert nodes["n1"].held == nodes["n5"].held == set()
    for key in KEYS:
        assert {keeper.owners.owner(key).name for keeper in nodes.values()} == {
            *holders(nodes, key)
        }
    cluster.update_tags("n2", role=None)
    cluster.run(1)
    assert nodes["n2"].held == set()
    assert all(len(holders(nodes, key)) == 1 for key in KEYS)


def parted(serf_cluster, seed, **options):
    """Part a cluster, heal it, fail a node; yield the keepers of each part after each step."""
    cluster = serf_cluster(5, seed=seed)
    nodes = keepers(cluster, **options)
    few = [name for number, name in enumerate(NODES) if seed >> number & 1] or ["n1"]
    few = few if len(few) < 5 else few[:2]
    many = [name for name in NODES if name not in few]
    if len(few) > len(many):
        few, many = many, few
    yield [nodes]
    with cluster.partition(*few):
        cluster.run(11)
        yield [{name: nodes[name] for name in part} for part in (few, many)]
    cluster.run(11)
    yield [nodes]
    cluster.fail(few[0])
    cluster.run(11)
    yield [{name: keeper for name, keeper in nodes.items() if name != few[0]}]


SEEDS = [1, *seeds(6, *range(32, 232))]


@pytest.mark.parametrize("seed", SEEDS)
def test_without_a_quorum_each_part_has_one_owner_of_everything(serf_cluster, seed):
    for parts in parted(serf_cluster, seed):
        for part, key in product(parts, KEYS):
            assert len(holders(part, key)) == 1


@pytest.mark.parametrize("seed", SEEDS)
def test_with_a_quorum_there_is_one_owner_in_all(serf_cluster, seed, monkeypatch):
    monkeypatch.setitem(globals(), "KEYS", [f"key {seed}"])  # each key has a lease to renew
    for parts in parted(serf_cluster, seed, quorum="majority of 5"):
        for key in KEYS:
            assert sum(len(holders(part, key)) for part in parts) == 1


@pytest.mark.parametrize(
    ("options", "counts"),
    [
        ({}, {1, 2}),
        ({"quorum": "majority of 4"}, {1}),
        ({"sticky": True}, {1}),
    ],
)
def test_while_a_member_returns_there_is_a_second_owner_only_without_a_quorum(
    serf_cluster, options, counts
):
    cluster = serf_cluster(4)
    nodes = keepers(cluster, **options)
    cluster.fail("n2")
    cluster.run(1)
    cluster.restart("n2")
    nodes["n2"] = cluster.plugin(on="n2")
    seen = set()
    for _ in range(30):
        seen |= {len(holders(nodes, key)) for key in KEYS}
        cluster.run(0.5)
    assert seen == counts


@pytest.mark.parametrize("options", [{}, {"quorum": 2}])
def test_after_a_restart_that_nobody_noticed_each_key_has_one_owner(serf_cluster, options):
    cluster = serf_cluster(4)
    nodes = keepers(cluster, **options)
    cluster.restart("n2")
    nodes["n2"] = cluster.plugin(on="n2")
    seen = set()
    for _ in range(30):
        seen |= {len(holders(nodes, key)) for key in KEYS}
        cluster.run(0.5)
    assert seen == {1}


def test_a_node_that_leaves_releases_everything_before_the_others_take_it(serf_cluster):
    cluster = serf_cluster(3)
    nodes = keepers(cluster)
    assert nodes["n2"].held
    cluster.leave("n2")
    cluster.run(1)
    assert nodes.pop("n2").held == set()
    assert all(len(holders(nodes, key)) == 1 for key in KEYS)


def test_sticky_things_do_not_move_back(serf_cluster):
    cluster = serf_cluster(4)
    nodes = keepers(cluster, sticky=True, prefer=["n3"])
    assert nodes["n3"].held == set(KEYS)
    assert "own-key 1" in cluster.member("n3", seen_by="n1").tags
    cluster.fail("n3")
    cluster.run(2)
    moved = {key: holders({n: k for n, k in nodes.items() if n != "n3"}, key) for key in KEYS}
    assert all(len(names) == 1 for names in moved.values())
    cluster.restart("n3")
    cluster.run(30)
    nodes["n3"] = cluster.plugin(on="n3")
    assert {key: holders(nodes, key) for key in KEYS} == moved
    assert cluster.member("n3").tags == {}


class Returner(Keeper):
    """Comes back with the tag of a claim, as with a tags file."""

    options: ClassVar[dict[str, Any]] = {"sticky": True, "prefer": ["n1"]}

    @hookimpl
    def first_tags(self):
        return {"own-key 1": "1"}


def test_a_claim_from_before_a_restart_does_not_count(serf_cluster):
    cluster = serf_cluster(3)
    nodes = dict(zip(NODES, cluster.load(Returner, on=cluster.names), strict=False))
    cluster.run(11)
    assert holders(nodes, "key 1") == ["n1"]
    cluster.fail("n1")
    cluster.run(1)
    (heir,) = holders({name: nodes[name] for name in ("n2", "n3")}, "key 1")
    cluster.restart("n1")
    nodes["n1"] = cluster.plugin(on="n1")
    for _ in range(30):
        assert holders(nodes, "key 1") == [heir]
        cluster.run(0.5)
    assert "own-key 1" not in cluster.member("n1").tags


def test_after_a_partition_one_of_two_sticky_owners_gives_way(serf_cluster):
    cluster = serf_cluster(4)
    nodes = keepers(cluster, sticky=True)
    with cluster.partition("n1", "n2"):
        cluster.run(11)
        assert all(len(holders(nodes, key)) == 2 for key in KEYS)
    cluster.run(15)
    assert all(len(holders(nodes, key)) == 1 for key in KEYS)
    claims = [tag for name in NODES[:4] for tag in cluster.member(name).tags]
    assert sorted(claims) == sorted(f"own-{key}" for key in KEYS)


def test_a_claim_without_room_is_reported_and_its_key_is_still_owned(serf_cluster):
    cluster = serf_cluster(1)
    cluster.update_tags("n1", filler="x" * 450)
    nodes = keepers(cluster, sticky=True)
    assert nodes["n1"].held == set(KEYS)
    assert "cannot be set, so owners may change: Encoded length" in cluster.log
    assert cluster.stats().errors == 1
    assert len(KEYS) <= STICKY_MAX
    assert [it.kind for it in nodes["n1"].agent.problems()] == ["tags"]
    cluster.update_tags("n1", filler=None)
    cluster.run(1)
    assert set(cluster.member("n1").tags) == {f"own-{key}" for key in KEYS}
    assert nodes["n1"].agent.problems() == []


def test_a_change_is_reported_once_however_many_members_it_concerns(serf_cluster):
    cluster = serf_cluster(5)
    nodes = keepers(cluster)
    before = nodes["n1"].changes
    with cluster.partition("n4", "n5"):
        pass
    assert nodes["n1"].changes - before <= 2
    cluster.run(11)
    cluster.user_event("deploy")
    assert nodes["n1"].changes - before <= 4
    assert cluster.member("n4").status is Status.ALIVE


class Slow(Keeper):
    """Takes a second for each change."""

    async def changed(self):
        super().changed()
        self.running = getattr(self, "running", 0) + 1
        assert self.running == 1
        await self.agent.sleep(1)
        self.running -= 1


def test_a_change_is_reported_when_the_report_before_it_has_ended(serf_cluster):
    cluster = serf_cluster(4)
    plugin = cluster.load(Slow)
    cluster.simulation.update_tags("n2", {"a": "1"})
    for name in ("n2", "n3"):
        cluster.fail(name)
    assert plugin.changes >= 3
    assert plugin.running == 0
    began = cluster.now
    cluster.leave("n1")
    assert cluster.now - began > 1  # the leave waits until everything is released
    assert plugin.held == set()
