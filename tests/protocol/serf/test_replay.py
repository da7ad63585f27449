"""What a member does with the events in its first states, and in which order it emits them."""

from itertools import count

import pytest
from msgspec.structs import replace

from serfd.events import UserEvent
from serfd.protocol.effects import Connect, Notify
from serfd.protocol.serf.handled import link_to
from serfd.protocol.serf.recent_ring import RING_SIZE
from serfd.protocol.serf.user_events import event_digest
from serfd.protocol.wire.push_pull_state import PushPullState
from serfd.protocol.wire.serf_messages import UserEventMessage, encode
from tests.one_node import OneNode, address
from tests.sim.clusters import make

MEMBER = ["alive: n1 10.0.0.1:7946", "alive: n2 10.0.0.2:7946", "event-clock: 6"]


def message(name, ltime, *, after=None):
    previous = b""
    if after is not None:
        previous = link_to(event_digest(UserEvent(after.ltime, after.name, b"", False)), ltime)
    return UserEventMessage(ltime, name, b"", coalesce=False, previous=previous)


def state(*slots, members=("n2",)):
    events = [(ltime, [(name, b"") for name in names]) for ltime, *names in slots]
    return PushPullState(1, dict.fromkeys(members, 1), [], slots[-1][0] + 1, events, 1)


def names(one):
    """Return the names of the newly emitted events, and call the listeners for the others."""
    for effect in one.effects:
        if isinstance(effect, Notify):
            effect.listener()
    return [event.name for event in one.user_events()]


def emitted(process):
    return [event.name for _, event in process.events if isinstance(event, UserEvent)]


def reported(one):
    """Return the lists that get the missed events and the counts of lost ones."""
    missed, lost = [], []
    one.node.layer.event_receiver.notify_missed = lambda events: missed.extend(
        event.name for event in events
    )
    one.node.layer.event_receiver.notify_lost = lost.append
    return missed, lost


# One sender's order.


def test_an_event_waits_for_its_senders_last_one_although_another_has_that_time():
    one = OneNode("n2", "n3")
    first = message("b1", 1)
    one.hear_serf(message("a1", 1), message("b2", 2, after=first), message("a2", 2))
    assert names(one) == ["a1"]
    one.hear_serf(first)
    assert names(one) == ["b1", "b2", "a2"]


def test_members_are_asked_for_such_an_event_before_it_is_given_up():
    one = OneNode("n2", "n3")
    one.hear_serf(message("a1", 1), message("b2", 2, after=message("b1", 1)))
    one.run_until(0.7, answering=("n2", "n3"))
    assert sum(isinstance(effect, Connect) for effect in one.effects) == 3
    assert names(one) == ["a1"]
    one.run_until(0.8, answering=("n2", "n3"))
    one.hear_serf(message("b3", 3, after=message("b2", 2)))
    assert names(one) == ["b2", "b3"]


def test_a_state_ends_at_a_gap_that_its_times_would_hide():
    one = OneNode("n2")
    first = message("b1", 1)
    one.hear_serf(message("a1", 1), message("b2", 2, after=first))
    assert [ltime for ltime, _ in one.state().events] == [1]
    one.hear_serf(first)
    assert [ltime for ltime, _ in one.state().events] == [1, 2]


@pytest.mark.parametrize("link", [b"\0", bytes(10), b"\0\x09" + bytes(8), b"\0\1" + bytes(9)])
def test_an_invalid_link_holds_nothing_back(link):
    one = OneNode("n2")
    one.hear_serf(message("a", 1), message("b", 2)._replace(previous=link))
    assert names(one) == ["a", "b"]


def test_an_event_that_is_being_coalesced_has_arrived():
    one = OneNode("n2")
    first = message("a", 1)._replace(coalesce=True)
    one.hear_serf(first, message("b", 2, after=first))
    assert names(one) == ["b"]


def test_gossip_from_serf_waits_for_the_whole_replay():
    one = OneNode("n2", remembered=MEMBER, replay_on_join="restart")
    one.hear_serf(message("a7", 7), message("b8", 8), message("c9", 9))
    one.run_until(2.0, answering=["n2"])
    assert names(one) == []
    one.merge(state((7, "a7", "b7", "c7"), (8, "a8", "c8")), asked=True)
    assert names(one) == ["a7", "b7", "c7", "b8", "a8", "c8", "c9"]


def test_gossip_waits_for_a_replay_that_is_merged_slowly():
    one = OneNode("n2", remembered=MEMBER, replay_on_join="restart")
    one.hear_serf(message("live", 500))
    replay = encode(state(*((ltime, "old", "too") for ltime in range(7, 500))))
    steps = one.node.layer.merge_remote_state(replay, address("n2"), join=True, asked=True)
    got = []
    for _ in steps:  # a busy machine
        one.run_until(one.now + 0.4, answering=["n2"])
        got += names(one)
    one.collect()
    assert (got + names(one)).index("live") == 2 * 493


def test_a_members_own_state_is_neither_a_replay_nor_another_clusters():
    one = OneNode("n2", remembered=MEMBER)
    one.node.layer.resume(unmet=frozenset())
    one.hear_serf(message("live", 9))
    one.merge(state((9, "live"), members=["n1"]), asked=True, join=True, source="n1")
    one.run_until(2.0, answering=["n2"])
    one.merge(state((7, "a"), (8, "b")), asked=True)
    assert names(one) == ["a", "b", "live"]


def test_gossip_does_not_wait_long_for_a_state_that_never_comes():
    one = OneNode("n2", remembered=MEMBER, replay_on_join="restart")
    one.hear_serf(message("a7", 7))
    one.run_until(30.0, answering=["n2"])
    assert names(one) == ["a7"]


@pytest.mark.slow
@pytest.mark.parametrize("loss", [0.0, 0.05])
@pytest.mark.parametrize("seed", [1, 2])
def test_restarts_keep_the_order_of_senders_that_share_their_times(seed, loss):
    cluster = make(6, seed, snapshots=True)
    cluster.config = replace(cluster.config, replay_on_join="restart")
    numbers, senders = count(), ["n1", "n2", "n3", "n4"]

    def send_for(seconds):
        for _ in range(round(seconds / 0.04)):
            number = next(numbers)
            for sender in senders:
                cluster.user_event(sender, f"{sender} {number}")
            cluster.pass_time(0.04)

    lives = [cluster.processes["n0"]]
    with cluster.lossy(loss):
        for _ in range(6):
            send_for(0.8)
            cluster.stop("n0")
            send_for(0.2)
            lives.append(cluster.restart("n0", rejoin=False))
        send_for(0.8)
    cluster.run(40)
    got = [name for process in lives for name in emitted(process)]
    sent = range(next(numbers))
    for sender in senders:
        assert [name for name in got if name.startswith(sender)] == [f"{sender} {n}" for n in sent]


# History.


def test_a_new_host_that_a_member_joins_gets_only_new_events():
    cluster = make(2, 1)
    cluster.user_event("n0", "old")
    cluster.run(5)
    new = cluster.start("n2")
    cluster.join("n0", "n2")
    cluster.run(0.1)
    cluster.user_event("n0", "new")
    cluster.run(60)
    assert emitted(new) == ["new"]


def test_a_member_that_joins_again_loses_no_event_that_is_on_its_way():
    cluster = make(3, 1)
    cluster.run(5)
    with cluster.partition(["n0"]):
        cluster.user_event("n1", "new")
        cluster.run(0.5)
    cluster.join("n0", "n1")
    cluster.run(60)
    assert emitted(cluster.processes["n0"]) == ["new"]


@pytest.mark.parametrize(
    ("setting", "resumes", "run", "listed"),
    [
        ("auto", True, ["missed"], []),
        ("auto", False, [], ["missed"]),
        ("restart", False, ["missed"], []),
        (False, True, [], []),
    ],
)
def test_missed_events_run_or_are_reported(setting, resumes, run, listed):
    one = OneNode("n2", remembered=MEMBER, replay_on_join=setting)
    missed, _ = reported(one)
    if resumes:
        one.node.layer.resume(unmet=frozenset())
    one.merge(state((6, "handled"), (7, "missed")), asked=True)
    assert (names(one), missed) == (run, listed)


def test_a_refused_replay_reports_the_missed_events():
    one = OneNode("n2", remembered=MEMBER, replay_on_join=True)
    missed, _ = reported(one)
    one.node.layer.refuse_replay()
    one.merge(state((7, "missed")), asked=True)
    assert (names(one), missed) == ([], ["missed"])


def test_a_restart_replays_nothing_from_a_member_that_is_unmet_since_the_boot():
    one = OneNode("n2", remembered=MEMBER)
    missed, _ = reported(one)
    one.node.layer.resume(unmet=frozenset({"n2"}))
    one.merge(state((7, "poweroff")), asked=True)
    assert (names(one), missed) == ([], ["poweroff"])


@pytest.mark.parametrize("by_gossip", [False, True])
def test_a_missed_event_that_the_first_peer_lacks_is_reported_too(by_gossip):
    cluster = make(3, 1, snapshots=True)
    cluster.stop("n0")
    cluster.run(0.1 if by_gossip else 40)
    with cluster.partition(["n1"]):
        cluster.user_event("n1", "stale")
        cluster.user_event("n2", "seen")
        cluster.run(0.1 if by_gossip else 1.5)
        back = cluster.restart("n0", rejoin=False)
        if by_gossip:
            back.node.layer.refuse_replay()
        missed = []
        back.node.layer.event_receiver.notify_missed = missed.extend
        cluster.join("n0", "n2")
        cluster.run(0.1)
    cluster.run(0.5)
    cluster.user_event("n2", "new")
    cluster.run(60)
    assert (emitted(back), sorted(event.name for event in missed)) == (["new"], ["seen", "stale"])


def test_a_join_that_heals_a_partition_reports_the_events_that_it_takes_for_past():
    cluster = make(2, 1)
    missed = []
    cluster.processes["n0"].node.layer.event_receiver.notify_missed = missed.extend
    with cluster.partition(["n0"]):
        cluster.run(30)
        cluster.user_event("n1", "deploy")
        cluster.run(5)
    cluster.join("n0", "n1")
    cluster.run(60)
    assert emitted(cluster.processes["n0"]) + [event.name for event in missed] == ["deploy"]


def test_a_restart_into_another_cluster_replays_nothing():
    one = OneNode("n9", remembered=MEMBER)
    one.node.layer.resume(unmet=frozenset())
    one.merge(state((7, "poweroff"), members=["n9"]), asked=True, join=True, source="n9")
    assert names(one) == []


@pytest.mark.slow
def test_without_replay_a_peer_that_has_restarted_too_does_not_end_the_past():
    cluster = make(3, 1, snapshots=True)
    cluster.config = replace(cluster.config, replay_on_join=False)
    cluster.stop("n0")
    cluster.stop("n1")
    cluster.user_event("n2", "poweroff")
    cluster.run(60)
    with cluster.partition(["n2"]):
        back = [cluster.restart(key, rejoin=False) for key in ("n0", "n1")]
        cluster.run(30)
    cluster.run(200)
    assert cluster.all_list_all()
    assert list(map(emitted, back)) == [[], []]


# Events that no member keeps.


@pytest.mark.parametrize("setting", ["auto", "restart"])
@pytest.mark.parametrize(("sent", "counts"), [(RING_SIZE, []), (800, [800 - RING_SIZE])])
def test_events_beyond_the_replay_are_counted(setting, sent, counts):
    one = OneNode("n2", remembered=MEMBER, replay_on_join=setting)
    missed, lost = reported(one)
    kept = range(7, 7 + sent)[-RING_SIZE:]
    one.merge(state(*((ltime, "e") for ltime in kept)), asked=True)
    one.run_until(1.0, answering=["n2"])
    assert (len(names(one)) + len(missed), lost) == (RING_SIZE, counts)


@pytest.mark.parametrize("setting", ["auto", "restart"])
@pytest.mark.parametrize(("size", "counts"), [(2, [1]), (3, [])])
def test_an_event_is_counted_if_all_its_holders_have_restarted(setting, size, counts):
    cluster = make(size, 1, snapshots=True)
    cluster.config = replace(cluster.config, replay_on_join=setting)
    cluster.user_event("n1", "v1")
    cluster.run(5)
    cluster.stop("n0")
    cluster.user_event("n1", "v2")
    cluster.run(40)
    cluster.restart("n1", rejoin=False)
    cluster.run(40)
    lost = []
    for _ in range(2):
        back = cluster.restart("n0", rejoin=False)
        back.node.layer.event_receiver.notify_lost = lost.append
        cluster.run(20)
    assert lost == counts


def test_a_clock_that_leaps_without_events_loses_none():
    one = OneNode("n2")
    _, lost = reported(one)
    one.hear_serf(message("a", 1), message("b", 10_000))
    one.run_until(1.0, answering=["n2"])
    assert (names(one), lost) == (["a", "b"], [])


def test_a_first_join_loses_no_events():
    one = OneNode("n2")
    _, lost = reported(one)
    one.merge(state(*((ltime, "e") for ltime in range(1000, 1000 + RING_SIZE))), join=True)
    one.run_until(1.0, answering=["n2"])
    assert (names(one), lost) == ([], [])
