"""What a voter remembers, and ballots on the wire."""

import random
from functools import partial
from math import inf

import pytest
from msgspec.structs import replace

from serfd.base.errors import WireError
from serfd.protocol.extensions.leases.voter import KEYS_MAX, REQUESTS_MAX, TableFullError, Voter
from serfd.protocol.wire.ballots import (
    ANY_MARK,
    Ballot,
    LocalNews,
    LocalRole,
    Role,
    decode_ballot,
    decode_vote,
    decode_votes,
    encode_ballot,
    encode_vote,
)
from serfd.protocol.wire.swim_messages import Ping, encode
from serfd.sim.cluster import Cluster


def ballot(number, duration=5.0, key=b"k", session=1, **more):
    return Ballot(key, session, number, duration, **more)


class Table(Voter):
    """Returns only the answer to a ballot."""

    def vote(self, now, member, ballot):
        answer, self.news = super().vote(now, member, ballot)
        return answer


def test_requests_of_holders_wait_in_line_until_they_end_or_expire():
    table = Table("v", 0)
    assert table.vote(0, "a", ballot(1)).rivals == ()
    assert table.vote(1, "b", ballot(1, is_holding=True)).rivals == ("a",)
    assert table.vote(2, "a", ballot(2)).rivals == ()
    assert table.vote(3, "a", ballot(4, 0)).rivals == ("b",)
    assert table.vote(3, "a", ballot(3)) is None
    assert table.vote(5.9, "c", ballot(1, is_holding=True)).rivals == ("b",)
    assert table.vote(6, "b", ballot(2)).rivals == ("c",)


def test_a_bid_that_is_refused_keeps_nobody_waiting():
    table = Table("v", 0)
    table.vote(0, "a", ballot(1))
    assert table.vote(0, "b", ballot(1, 60)).rivals == ("a",)
    assert table.vote(5, "c", ballot(1)).rivals == ()


@pytest.mark.parametrize(
    ("passed_on", "rivals"),
    [((b"a", 1, 6), ()), ((b"a", 1, 4), ("a",)), ((b"a", 2, 6), ("a",)), ((b"c", 1, 6), ("a",))],
)
def test_a_ballot_that_is_passed_on_ends_only_an_earlier_request(passed_on, rivals):
    table = Table("v", 0)
    table.vote(0, "a", ballot(5))
    sent = decode_ballot(encode_ballot(ballot(1, ended=(passed_on,))))
    assert table.vote(1, "b", sent).rivals == rivals


def test_the_voters_node_is_told_of_requests_that_are_over_but_not_of_refused_ones():
    table = Table("v", 0)
    table.vote(0, "a", ballot(1))
    table.vote(0, "b", ballot(7))
    table.vote(1, "a", ballot(2, 0))
    table.vote(1, "c", ballot(3))
    assert table.vote(1, "v", ballot(1, 0)).ended == ((b"a", 1, 2),)
    assert table.vote(6, "v", ballot(2, 0)).ended == ((b"a", 1, 2), (b"c", 1, 3))


@pytest.mark.parametrize(
    ("now", "waits_for", "ended"),
    [(6, b"a", ((b"a", 1, 7),)), (1, b"a", ()), (6, b"c", ()), (6, b"", ())],
)
def test_a_member_is_told_that_the_request_for_which_it_waits_is_over(now, waits_for, ended):
    table = Table("v", 0)
    table.vote(0, "a", ballot(7))
    sent = decode_ballot(encode_ballot(ballot(1, 0, waits_for=waits_for)))
    assert decode_vote("v", sent, encode_vote(table.vote(now, "b", sent))).ended == ended


def test_a_member_is_told_of_the_requests_of_its_other_sessions():
    table = Table("v", 0)
    table.vote(0, "a", ballot(7))
    table.vote(0, "b", ballot(3, session=3, is_holding=True))
    sent = ballot(1, session=2)
    vote = table.vote(1, "a", sent)
    assert decode_vote("v", sent, encode_vote(vote)).leftovers == ((1, 7),)
    assert table.vote(2, "a", ballot(2, session=2, ended=((b"a", 1, 8),))).leftovers == ()


@pytest.mark.parametrize(("now", "sessions"), [(3.9, [2]), (4, [1, 2])])
def test_a_node_does_not_end_the_request_of_a_session_that_still_runs_on_it(now, sessions):
    table = Table("v", 0)
    table.vote(0, "v", ballot(7, 30, local_role=LocalRole(Role.VOTER, b"", lasts=4)))
    sent = table.vetted(now, ballot(1, session=3, ended=((b"v", 1, 8), (b"v", 2, 8))))
    assert [session for _, session, _ in sent.ended] == sessions


def test_a_session_with_a_request_is_told_once_that_another_on_its_node_is_in_charge():
    table = Table("v", 0)
    old, new = LocalRole(Role.VOTER, b"", 4), LocalRole(Role.CANDIDATE, b"", 4, is_in_charge=True)
    assert not table.vote(0, "v", ballot(7, local_role=old)).local.is_superseded
    assert not table.vote(1, "v", ballot(1, session=2, local_role=new)).local.is_superseded
    assert [(it.ballot.session, it.local.is_superseded) for it in table.news] == [(1, True)]
    table.vote(2, "v", ballot(2, session=2, local_role=new))
    assert table.news == []
    assert not table.vote(6, "v", ballot(8, local_role=old)).local.is_superseded


def test_a_lease_on_the_voters_node_is_told_who_holds_and_who_gives_back():
    table = Table("v", 0)
    table.vote(0, "v", ballot(1, 0, local_role=LocalRole(Role.CANDIDATE, b"s", lasts=10)))
    assert table.vote(1, "a", ballot(1, is_holding=True)).role is Role.CANDIDATE
    assert [(it.holder, it.local) for it in table.news] == [("a", LocalNews(remaining=5))]
    table.vote(2, "a", ballot(2, 0))
    assert [(it.holder, it.rivals, it.local.given_back_by) for it in table.news] == [("", (), "a")]
    assert (table.vote(10, "a", ballot(3)).role, table.news) == (Role.STRANGER, [])


def test_a_voter_resumes_with_the_time_that_remains_of_each_request():
    before, after = Table("v", 0), Table("v", 1000)
    before.vote(50, "a", ballot(1, is_holding=True))
    after.resume(1000, before.memory(51), downtime=3)
    vote = after.vote(1000.9, "b", ballot(1, 0))
    assert (vote.rivals, vote.knows_holder) == (("a",), True)
    assert (vote.uptime, vote.memory) == pytest.approx((0.9, 54.9))
    assert after.vote(1001, "b", ballot(2, 0)).rivals == ()


def test_a_vote_shows_whether_its_voter_runs_serf_and_how_far_that_remembers():
    sent = ballot(1)
    payloads = b"", encode_vote(Table("v", 0).vote(5, "a", sent))
    votes = [decode_vote("v", sent, payload) for payload in payloads]
    assert [(vote.uptime, vote.memory) for vote in votes] == [(None, inf), (5, 5)]


def test_the_highest_watermark_is_kept_unless_it_is_impossible():
    table = Table("v", 0)
    table.vote(0, "a", ballot(1, mark=90, mark_max=100))
    assert table.vote(0, "b", ballot(1, mark=10, mark_max=100)).mark == 90
    assert table.vote(0, "b", ballot(2, mark=10, mark_max=50)).mark == 10


@pytest.mark.parametrize(
    ("now", "mark_max", "expected"),
    [(10, 110, (90, 80)), (10, 60, (10, 5)), (60, 110, (10, 5)), (10, ANY_MARK, (10, 5))],
    ids=["clock corrected", "clock still behind", "clock has gone on", "no clock"],
)
def test_a_discarded_watermark_returns_if_the_clock_was_wrong(now, mark_max, expected):
    table = Table("v", 0)
    table.vote(0, "a", ballot(1, mark=90, mark_since=80, mark_max=100))
    table.vote(0, "a", ballot(2, mark=10, mark_since=5, mark_max=50))
    vote = table.vote(now, "b", ballot(1, mark_max=mark_max))
    assert (vote.mark, vote.mark_since) == expected


def test_a_voter_says_that_it_has_lost_a_watermark_until_the_holders_have_got_past_it():
    table = Table("v", 0)
    steps = [(7200, 7500), (10, 320), (319, 620), (320, 620)]
    sent = [ballot(at, mark=mark, mark_max=limit) for at, (mark, limit) in enumerate(steps)]
    payloads = [encode_vote(table.vote(0, "a", each)) for each in sent]
    lost = [decode_vote("v", sent[0], each).has_lost_mark for each in payloads]
    assert lost == [False, True, True, False]


def test_a_full_table_forgets_no_request_that_still_stands():
    table = Table("v", 0)
    for session in range(REQUESTS_MAX):
        table.vote(0, "a", ballot(1, session=session))
    with pytest.raises(TableFullError, match="16 requests"):
        table.vote(0, "b", ballot(1))
    for number in range(KEYS_MAX - 1):
        table.vote(0, "a", ballot(1, key=b"%d" % number))
    with pytest.raises(TableFullError, match="1024 leases"):
        table.vote(0, "a", ballot(1, key=b"new"))
    assert table.vote(5, "b", ballot(1)).rivals == ()
    assert table.vote(5, "b", ballot(1, key=b"new")).rivals == ()
    assert len(table) == KEYS_MAX


@pytest.mark.parametrize("voter", ["n0", "n1"], ids=["itself", "another"])
def test_a_ballot_without_room_is_counted_and_logged(voter, caplog):
    cluster, votes = Cluster(2, 1), []
    asker = cluster.processes["n0"]
    for session in range(REQUESTS_MAX + 1):
        asked = asker.node.call(
            cluster.now,
            partial(
                asker.node.memberlist.votes.ask, [voter], ballot(1, session=session), votes.append
            ),
        )
        cluster.issue(asker, asked)
    cluster.run(0.1)
    assert len(votes) == REQUESTS_MAX
    assert cluster.processes[voter].machine.symptoms.dropped == 1
    assert f"Dropped a ballot from {asker.address}: its lease has 16 requests" in caplog.text


@pytest.mark.parametrize(
    "content", [b"x", b"\xc1\x02\x90", b"\xc1\x01\x90", b"\xc1\x01\x94\xc4\x00\x01\x01\xff"]
)
def test_an_invalid_ballot_is_dropped(content):
    cluster = Cluster(2, 1)
    asker, voter = (process.node for process in cluster.running)
    own = asker.layer.memberlist.local
    ping = Ping(1, voter.name, own.addr, own.port, own.name, content)
    voter.packet_received(cluster.now, encode(ping), own.address)
    assert voter.take_effects() == []
    assert voter.layer.memberlist.symptoms.dropped == 1


class Asker:
    """Sends ballots from n0 to n1, and keeps the sizes of the packets that carry them or votes."""

    def __init__(self):
        self.cluster, self.sizes = Cluster(2, 1), []
        self._process = self.cluster.processes["n0"]
        self.voter = self.cluster.processes["n1"].node.memberlist.votes
        for votes in self.voter, self._process.node.memberlist.votes:
            votes.sender = self._Tap(votes.sender, self.sizes)

    class _Tap:
        def __init__(self, sender, sizes):
            self._sender, self._sizes = sender, sizes

        def send(self, parts, to):
            self._sizes.append(len(parts[0]))
            self._sender.send(parts, to)

    def ask(self, ballots):
        """Return the votes."""
        votes, cluster = [], self.cluster
        self.sizes.clear()
        for each in ballots:
            asked = self._process.node.call(
                cluster.now,
                partial(self._process.node.memberlist.votes.ask, ["n1"], each, votes.append),
            )
            cluster.issue(self._process, asked)
        cluster.run(0.1)
        return votes


def ballots(number, count):
    return [ballot(number, key=b"%8d" % key) for key in range(count)]


def keys(votes):
    return sorted(int(vote.ballot.key) for vote in votes)


def test_ballots_travel_together_once_the_voter_has_shown_that_it_reads_bundles():
    asker = Asker()
    assert (keys(asker.ask(ballots(1, 10))), len(asker.sizes)) == ([*range(10)], 20)
    assert (keys(asker.ask(ballots(2, 10))), len(asker.sizes)) == ([*range(10)], 2)


def test_each_ballot_of_a_bundle_gets_its_own_vote_unless_it_is_outdated():
    asker = Asker()
    asker.ask([ballot(5, key=b"%8d" % 0)])
    asker.voter.voter.vote(asker.cluster.now, "rival", ballot(1, key=b"%8d" % 2))
    votes = asker.ask(ballots(1, 4))
    assert [(int(it.ballot.key), it.rivals) for it in votes] == [(1, ()), (2, ("rival",)), (3, ())]


@pytest.mark.parametrize("rival", ["r", "r" * 128], ids=["short votes", "long votes"])
def test_neither_ballots_nor_votes_outgrow_a_packet(rival):
    asker = Asker()
    for each in ballots(1, 200):
        asker.voter.voter.vote(asker.cluster.now, rival, replace(each, is_holding=True))
    asker.ask(ballots(1, 1))
    assert keys(asker.ask(ballots(2, 200))) == [*range(200)]
    assert 1200 < max(asker.sizes) <= 1400


def test_a_voter_that_has_gone_back_to_serf_gets_each_ballot_alone():
    asker = Asker()
    asker.ask(ballots(1, 1))
    asker.voter.answer = asker.voter.prober.answer_ping  # a plain ack
    assert (keys(asker.ask(ballots(2, 5))), len(asker.sizes)) == ([*range(5)], 1 + 4)
    assert (keys(asker.ask(ballots(3, 5))), len(asker.sizes)) == ([*range(5)], 5)


def test_a_node_that_stops_sends_the_ballots_that_wait_for_others():
    asker = Asker()
    asker.ask(ballots(1, 1))
    node = asker.cluster.processes["n0"].node
    node.call(asker.cluster.now, partial(node.memberlist.votes.ask, ["n1"], ballot(2, 0), print))
    assert len(asker.sizes) == 2
    node.stopping(asker.cluster.now)
    assert len(asker.sizes) == 3


@pytest.mark.parametrize("payload", [b"\xc1\x02", b"\xc1\x02\x90", b"\xc1\x02\x91\x01"])
def test_an_invalid_list_of_votes_is_refused(payload):
    with pytest.raises(WireError):
        decode_votes(payload)


@pytest.mark.slow
def test_the_short_path_of_a_renewal_gives_the_votes_of_the_long_one():
    rng, now, short_paths = random.Random(1), 0, 0
    short, long = Voter("v", 0), Voter("v", 0)
    choices = {
        "duration": [0, 2.0, 5.0, 5.0], "session": [1, 1, 2], "mark": [0, 0, 5, 9],
        "mark_max": [7, 100, 200], "is_holding": [False, True, True], "announced": [0, 0, 20],
        "chosen_for": [0, 0, 0, 0, 3.0], "ended": [(), (), (), ((b"a", 1, 2**40),)],
    }  # fmt: skip
    roles = [LocalRole(Role.VOTER, b"", 2), LocalRole(Role.CANDIDATE, b"", 9, is_in_charge=True)]
    for number in range(0, 6000, 6):
        member, key = rng.choice("vab"), b"%d" % (number // 60)
        drawn = {name: rng.choice(values) for name, values in choices.items()}
        role = rng.choice(roles) if member == "v" else None
        for repeat in range(rng.randrange(6)):
            now += rng.choice([0.5, 1, 1, 1, 3])
            drawn["mark_max"] = rng.choice([drawn["mark_max"]] * 4 + choices["mark_max"])
            sent = ballot(number + repeat, key=key, local_role=role, **drawn)
            before = key in short._entries and short._entries[key].renewal
            assert short.vote(now, member, sent) == long.vote(now, member, sent)
            short_paths += bool(before) and before is short._entries[key].renewal
            long._entries[key].renewal = None
    assert short_paths > 20
