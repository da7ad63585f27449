"""The lease protocol alone, among members that disagree about the owner, on a hostile network.

`tests/lease_search` tries every fault; these tests cover longer runs.
"""

from heapq import heappop, heappush
from itertools import count
from random import Random

import pytest

from serfd.features.failover.protocol.state import LeaseState
from serfd.features.failover.protocol.terms import LeaseTerms, Phase, VoterView, Work
from serfd.protocol.extensions.leases.voter import Voter
from serfd.protocol.wire.ballots import decode_vote

NAMES = ["a", "b", "c"]


class World:
    """Every start and stop takes as long as it may."""

    def __init__(self, seed=1, quorum=2, start=0.0):
        self.rng, self.now, self.agenda, self.order = Random(seed), 0.0, [], count()
        self.terms = LeaseTerms(quorum, term=4, allowance=3, start_max=start, memory=7.2, members=3)
        self.stop = self.terms.allowance
        self.states = {name: LeaseState(name, b"k", n, self.terms) for n, name in enumerate(NAMES)}
        self.tables = {name: Voter(name, -100) for name in NAMES}
        self.cut, self.busy, self.starts, self.delay = set(), set(), [], 0.01
        self.is_split = False
        """Whether two members may run the resource."""

    def after(self, delay, *call):
        heappush(self.agenda, (self.now + delay + 1e-9, next(self.order), call))

    def run(self, seconds):
        end = self.now + seconds
        while self.agenda and self.agenda[0][0] <= end:
            self.now, _, (function, *arguments) = heappop(self.agenda)
            function(*arguments)
        self.now = end
        return self.running

    @property
    def running(self):
        return [name for name, state in self.states.items() if state.work]

    def want(self, *names, **view):
        """These members are candidates, and each takes itself for the only one."""
        for name, state in self.states.items():
            order = (name,) if name in names else ()
            state.known.view = VoterView(tuple(NAMES), order, NAMES)._replace(**view)
            self.step(name)

    def step(self, name):
        state = self.states[name]
        state.advance(self.now)
        if name not in self.busy and (state.phase is Phase.HOLDING) != bool(state.work):
            self.busy.add(name)
            if state.work:
                self.after(self.stop, self.done, name, Work.NONE)
            else:
                assert self.is_split or not self.running, f"{name} starts at {self.now}"
                state.work = Work.STARTING
                self.starts.append(self.now)
                self.after(self.terms.start_max, self.done, name, Work.RUNNING)
        due = state.due
        for voters, ballot in state.ballots():
            for voter in voters:
                self.send(name, voter, self.asked, name, voter, ballot)
        if state.due != due:
            self.after(state.due - self.now, self.step, name)

    def done(self, name, work):
        self.busy.remove(name)
        self.states[name].work = work
        self.step(name)

    def send(self, source, to, *call):
        if source == to:
            self.after(0, *call)
        elif (source, to) not in self.cut:
            self.after(self.rng.uniform(0, self.delay), *call)

    def asked(self, name, voter, ballot):
        table = self.tables[voter]  # None stands for a Serf agent
        vote, news = (
            (decode_vote(voter, ballot, b""), [])
            if table is None
            else table.vote(self.now, name, ballot)
        )
        if vote:
            self.send(voter, name, self.voted, name, vote)
        for each in news:
            self.after(0, self.voted, voter, each)

    def voted(self, name, vote):
        self.states[name].voted(self.now, vote)
        self.step(name)


@pytest.mark.slow
@pytest.mark.parametrize("start", [0, 10])
def test_no_two_members_run_whatever_they_want_and_the_network_does(start):
    world = World(start=start)
    rng, links = world.rng, [(a, b) for a in NAMES for b in NAMES if a != b]
    for _ in range(250):
        for state in world.states.values():
            state.known.terms = state.known.terms._replace(term=rng.choice((2, 4, 8)))
        world.want(*rng.sample(NAMES, rng.randint(1, 3)))
        world.cut = set(rng.sample(links, rng.randint(0, 4)))
        world.delay = rng.choice((0.01, 0.01, 0.5, 6))
        world.run(rng.uniform(0, 12))
    assert len(world.starts) > 30


@pytest.mark.parametrize("quorum", [0, 2])
def test_a_handover_waits_for_a_stop_of_any_length_and_no_longer(quorum):
    world = World(quorum=quorum)
    world.stop = 25
    world.want("a")
    world.run(5)
    world.want("b")
    assert (world.run(24.9), world.run(0.4)) == (["a"], ["b"])


@pytest.mark.slow
def test_without_a_quorum_two_members_that_wait_for_a_holder_do_not_both_follow_it():
    for seed in range(20):
        world = World(seed, quorum=0)
        world.want("c")
        world.run(5)
        world.want("a", "b")
        assert world.run(10) in (["a"], ["b"])


def test_the_others_wait_for_a_holder_that_is_cut_off_while_it_starts():
    world = World(start=10)
    world.want("a")
    world.run(2)
    world.cut = {("a", "b"), ("a", "c")}
    world.want("a", "b")
    assert (world.run(10), world.run(8)) == (["a"], ["b"])


def test_a_holder_that_hears_nothing_does_not_block_the_others():
    world = World()
    world.want("a")
    world.run(5)
    world.cut = {("b", "a"), ("c", "a")}
    world.want("a", "b")
    assert world.run(7.5) == ["b"]


@pytest.mark.parametrize(("start", "heard", "wait"), [(0, 0, 9), (20, 0, 29), (20, 17, 9)])
def test_restarted_voters_wait_for_the_requests_that_they_may_have_forgotten(start, heard, wait):
    world = World(start=start)
    world.want("a")
    world.run(5.5)
    world.tables |= {name: Voter(name, world.now) for name in "bc"}
    world.run(heard)
    world.cut = {("a", "b"), ("a", "c")}
    world.want("a", "b")
    assert world.run(wait) == ["b"]


@pytest.mark.parametrize(("left_at", "holders"), [(1, ["b"]), (-1, [])])
def test_a_member_that_has_left_is_awaited_only_if_a_voter_restarted_since(left_at, holders):
    world = World(start=30)
    world.tables |= {name: Voter(name, 0) for name in "bc"}
    world.cut = {("a", "b"), ("a", "c")}
    world.run(2)
    world.want("b", departures=(left_at,))
    assert world.run(1) == holders


def test_the_plain_acks_of_serf_agents_make_no_quorum():
    world = World()
    world.tables |= dict.fromkeys("bc")
    world.want("a")
    assert world.run(20) == []


@pytest.mark.parametrize(("before", "after"), [(1, 4), (4, 1)])
def test_a_holder_that_changes_its_term_unanswered_keeps_to_the_shorter_one(before, after):
    world = World()
    holder = world.states["a"]
    holder.known.terms = world.terms._replace(term=before)
    world.want("a")
    world.run(5.1)
    world.cut = {("b", "a"), ("c", "a")}
    holder.known.terms = world.terms._replace(term=after)
    world.want("a")
    world.run(1.01)
    assert holder.phase is Phase.STOPPING


def test_without_a_quorum_two_members_that_cannot_hear_each_other_do_not_both_wait():
    world = World(quorum=0)
    world.want(voters=("a", "b"), order=("b", "a"))
    assert world.run(20) == ["b"]
    world.cut = {("a", "b"), ("b", "a")}
    world.want(voters=("a", "b"))
    assert world.run(5) == []
    world.want(voters=("a", "b"), order=("a", "b"))
    assert world.run(10) == ["a"]


def test_without_a_quorum_nobody_waits_for_a_silent_member_that_has_said_it_takes_nothing():
    world = World(quorum=0)
    world.want("c")
    world.run(20)
    world.cut = {(one, other) for one in NAMES for other in NAMES if "b" in (one, other)}
    world.states["b"].known.view = VoterView(tuple(NAMES), ("a", "b"), NAMES, failed=("c",))
    world.is_split = True
    assert world.run(20) == ["b", "c"]


@pytest.mark.slow
@pytest.mark.parametrize(("order", "settled"), [(("a", "b"), NAMES), (("b", "a"), ["a"])])
def test_without_a_quorum_a_broken_link_to_the_holder_makes_no_second_one(order, settled):
    world = World(quorum=0)
    world.want("a")
    world.run(5)
    world.cut = {("a", "b"), ("b", "a"), ("a", "c"), ("c", "a")}
    world.want(order=order, settled=settled)
    assert world.run(60) == ["a"]


def test_an_unhealthy_voter_counts_only_if_it_is_configured_for_the_resource():
    world = World()
    world.cut = {("a", "c")}
    del world.states["b"]
    world.tables["b"] = Voter("b", -100)
    world.want("a", unwell={"b"})
    assert world.run(10) == []
    world.states["b"] = LeaseState("b", b"k", 1, world.terms)
    world.want("a", unwell={"b"})
    assert world.run(2) == ["a"]


def test_a_successor_whose_bid_overtakes_the_holders_last_ballot_does_not_give_up():
    world = World()
    world.stop = 0
    world.want("a")
    world.run(5)
    # a is slow to reach c, so c refuses b and names a as the holder, before a's grant arrives.
    delays = {("a", "c"): 0.03, ("a", "b"): 0.01}
    world.send = lambda source, to, *call: world.after(delays.get((source, to), 0), *call)
    world.want("b")
    assert world.run(0.05) == ["b"]


def test_a_grant_lasts_although_its_voter_leaves_the_cluster():
    world = World()
    world.cut = {("a", "c")}
    world.want("a")
    world.run(5.5)
    world.cut = {("a", "b")}
    world.want("a", voters=("a", "c"))
    assert (world.run(10), len(world.starts)) == (["a"], 1)


def test_a_voter_that_has_missed_the_end_of_a_start_does_not_keep_the_successor_waiting():
    world = World(start=30)
    world.want("a")
    world.run(29)
    world.cut = {("a", "c")}
    world.run(3)
    world.cut |= {("a", "b"), ("b", "a"), ("c", "a")}
    world.want("a", "b")
    assert world.run(9) == ["b"]


def test_at_a_clusters_start_a_better_candidate_gets_its_time_when_the_last_voter_has_come():
    world = World()
    world.tables = {name: Voter(name, 0) for name in NAMES}
    world.cut = {(name, "c") for name in "ab"} | {("c", name) for name in "ab"}
    world.want(*NAMES, order=tuple(NAMES), settled=())
    assert world.run(5) == []
    world.cut = {("a", "c"), ("c", "a")}  # c meets b first
    assert world.run(1) == []
    world.cut = set()
    assert (world.run(1), len(world.starts)) == (["a"], 1)


@pytest.mark.parametrize(("is_reserved", "running"), [(True, ["c"]), (False, [])])
def test_the_last_candidate_bids_at_once_only_if_it_replaces_its_own_lease(is_reserved, running):
    world = World()
    world.states["c"].known.view = VoterView(
        tuple(NAMES), tuple(NAMES), NAMES, is_reserved=is_reserved
    )
    world.step("c")
    assert world.run(0.1) == running


def test_a_holder_is_not_confirmed_while_a_member_that_has_replaced_it_holds():
    world = World(quorum=0)
    world.want("a")
    world.run(5)
    assert world.states["a"].is_confirmed(0)
    world.is_split = True
    world.states["b"].known.view = VoterView(tuple(NAMES), ("b",), NAMES, failed=("a",))
    world.step("b")
    assert world.run(5) == ["a", "b"]
    assert not world.states["a"].is_confirmed(0)


def test_candidates_that_have_all_given_up_do_not_collide_for_ever():
    world = World()
    world.rng.uniform = lambda _, longest: longest
    world.want(order=tuple(NAMES), has_given_up=True)
    assert world.run(3 * world.terms.term) == ["a"]
