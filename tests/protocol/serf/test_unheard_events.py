"""An event that nobody has heard, and that the cluster finds too old, is sent again or listed."""

import pytest

from serfd.config.settings import Config
from serfd.events import UserEvent
from serfd.protocol.serf.node import Node
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.protocol.serf.unheard_events import RESEND_AGE_MAX
from serfd.sim.cluster import Cluster

pytestmark = pytest.mark.slow

MANY = RING_SIZE + 20


class Site:
    """n1 is the sender, and n0 a member of the cluster, which has `size` members without n1."""

    def __init__(self, size=2, peer=None, **settings):
        self.cluster = Cluster(size, 1, config=peer, first=1 - size)
        self.cluster.run(30)
        self.cluster.config = Config(**settings)
        self.cluster.start("n1")
        self.runs = {"n0": [], "n1": []}
        for name, runs in self.runs.items():
            self.cluster.processes[name].listeners.append(runs.append)

    def send(self, name, *payloads):
        for payload in payloads:
            self.cluster.user_event(name, "e" if name == "n1" else "tick", str(payload).encode())
        self.cluster.run(5)

    def meet(self, joiner="n1", seed="n0", *, replay=False):
        address = self.cluster.processes[seed].address
        self.cluster.command(joiner, Node.join, [address], replay=replay)
        self.cluster.run(40)

    def ran(self, name):
        events = [event for event in self.runs[name] if isinstance(event, UserEvent)]
        return [event.payload.decode() for event in events if event.name == "e"]

    @property
    def unheard(self):
        return self.cluster.processes["n1"].node.layer.event_sender.unheard

    @property
    def lost(self):
        return [event.payload.decode() for event in self.unheard.lost]


def new_host(age, size=2):
    site = Site(size, retry_join=("n0",))
    site.send("n0", *range(age))
    return site


@pytest.mark.parametrize("age", [0, RING_SIZE - 1, RING_SIZE, RING_SIZE + 1, MANY])
def test_an_event_from_before_the_first_join_runs_once_on_each_member(age):
    site = new_host(age)
    site.send("n1", "early")
    site.meet()
    assert (site.ran("n0"), site.ran("n1"), site.lost) == (["early"], ["early"], [])


@pytest.mark.parametrize(("age", "ran", "lost"), [(20, [], ["early"]), (MANY, ["early"], [])])
def test_it_runs_or_is_listed_if_the_peer_has_never_met_anybody(age, ran, lost):
    site = new_host(age, size=1)
    site.send("n1", "early")
    site.meet()
    assert (site.ran("n0"), site.lost) == (ran, lost)


@pytest.mark.parametrize(("joiner", "seed"), [("n1", "n0"), ("n0", "n1")])
@pytest.mark.parametrize("replays", [True, False])
def test_it_is_not_listed_if_that_peer_replays(joiner, seed, replays):
    site = Site(size=1, peer=Config(replay_on_join=replays), retry_join=("n0",))
    site.send("n1", "early")
    site.meet(joiner, seed, replay=replays)
    assert (site.ran("n0"), site.lost) == ((["early"], []) if replays else ([], ["early"]))


def test_it_is_listed_if_such_a_peer_is_told_to_join_without_a_replay():
    site = Site(size=1, peer=Config(replay_on_join=True), retry_join=("n0",))
    site.send("n1", "early")
    site.meet("n0", "n1", replay=False)
    assert (site.ran("n0"), site.lost) == ([], ["early"])


def test_the_copies_keep_their_order():
    site = new_host(MANY)
    site.send("n1", "a", "b", "c")
    site.meet()
    site.send("n1", "d")
    assert site.ran("n0") == site.ran("n1") == ["a", "b", "c", "d"]


def test_no_copy_follows_a_later_event_that_is_not_too_old():
    site = new_host(RING_SIZE + 1)
    site.send("n1", "stop", "start")
    site.meet()
    assert (site.ran("n0"), site.lost) == (["start"], ["stop"])


def test_a_stale_event_is_listed_instead():
    site = new_host(MANY)
    site.send("n1", "stale")
    site.cluster.run(RESEND_AGE_MAX)
    site.send("n1", "fresh")
    site.meet()
    assert (site.ran("n0"), site.lost) == (["fresh"], ["stale"])


def test_so_is_the_event_of_a_member_that_did_not_expect_a_cluster():
    site = Site()
    site.send("n0", *range(MANY))
    site.send("n1", "trial")
    site.meet()
    assert (site.ran("n0"), site.lost) == ([], ["trial"])


def test_the_first_member_of_a_cluster_has_lost_nothing_when_the_second_comes():
    site = Site(size=1)
    site.send("n1", *range(MANY))
    site.meet()
    assert (site.lost, site.unheard.lost_unnamed) == ([], 0)


def test_nor_has_one_that_has_found_only_itself_among_its_seeds():
    site = new_host(0, size=1)
    site.cluster.processes["n1"].node.layer.trust_rule.bootstrap()
    site.send("n1", "alone")
    site.meet()
    assert site.lost == []


def test_events_that_are_no_longer_kept_are_counted():
    site = new_host(3 * RING_SIZE)
    site.send("n1", *range(MANY))
    site.meet()
    assert (len(site.ran("n0")), site.unheard.lost_unnamed) == (RING_SIZE, MANY - RING_SIZE)


@pytest.mark.parametrize(("others", "is_lost"), [(20, False), (MANY, True)])
def test_the_events_of_an_outage_arrive_or_are_listed(others, is_lost, caplog):
    site = Site()
    site.meet()
    site.send("n1", "before")
    with site.cluster.partition({"n1"}):
        site.send("n1", "unnoticed")
        site.cluster.run(30)
        site.send("n1", "alone")
        site.send("n0", *range(others))
    site.meet()
    of_outage = ["unnoticed", "alone"]
    assert site.ran("n0") == (["before"] if is_lost else ["before", *of_outage])
    assert site.lost == (of_outage if is_lost else [])
    assert ("may have reached nobody: 'e'" in caplog.text) == is_lost
