"""What a voter remembers, and ballots on the wire."""

import pytest

from serfd.gossip.votes import CLAIMS_MAX, KEYS_MAX, Ballot, ClaimTable, TableFullError
from serfd.sim.cluster import Cluster
from serfd.wire.swim_messages import Ping, encode


def ballot(number, duration=5.0, key=b"k", session=1, **more):
    return Ballot(key, session, number, duration, **more)


def test_claims_wait_in_line_until_they_end_or_expire():
    table = ClaimTable("v", 0)
    assert table.vote(0, "a", ballot(1)).rivals == ()
    assert table.vote(1, "b", ballot(1)).rivals == ("a",)
    assert table.vote(2, "a", ballot(2)).rivals == ()
    assert table.vote(3, "a", ballot(4, 0)).rivals == ("b",)
    assert table.vote(3, "a", ballot(3)) is None
    assert table.vote(5.9, "c", ballot(1)).rivals == ("b",)
    assert table.vote(6, "b", ballot(2)).rivals == ("c",)


def test_the_highest_mark_is_kept_unless_it_is_impossible():
    table = ClaimTable("v", 0)
    table.vote(0, "a", ballot(1, mark=90, mark_max=100))
    assert table.vote(0, "b", ballot(1, mark=10, mark_max=100)).mark == 90
    assert table.vote(0, "b", ballot(2, mark=10, mark_max=50)).mark == 10


def test_a_full_table_forgets_no_claim_that_still_holds():
    table = ClaimTable("v", 0)
    for session in range(CLAIMS_MAX):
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
    for session in range(CLAIMS_MAX + 1):
        asked = asker.node.ask_votes(cluster.now, [voter], ballot(1, session=session), votes.append)
        cluster.issue(asker, asked)
    cluster.run(0.1)
    assert len(votes) == CLAIMS_MAX
    assert cluster.processes[voter].machine.dropped == 1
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
    assert voter.layer.memberlist.dropped == 1
