"""The table of awaited acks."""

from types import SimpleNamespace

from serfd.protocol.gossip.acks import AwaitedAcks
from serfd.protocol.wire.swim_messages import Ack
from tests.contexts import new_context


def pings_of(acks, what, heard, limit=2):
    return acks.open_pings(what, limit, lambda subject, ack: heard.append((subject, ack.payload)))


def test_each_ack_goes_to_the_sender_of_its_ping_until_that_is_closed():
    acks, probes, ballots = AwaitedAcks(new_context()), [], []
    probing, voting = pings_of(acks, "probes", probes), pings_of(acks, "ballots", ballots)
    probe, ballot = probing.open("n2"), voting.open("n3")
    for ack in (Ack(ballot, b"yes"), Ack(probe, b"1"), Ack(probe, b"2"), Ack(acks.new_seq())):
        acks.received(ack)
    probing.close(probe)
    acks.received(Ack(probe, b"late"))
    assert probes == [("n2", b"1"), ("n2", b"2")]
    assert ballots == [("n3", b"yes")]


def test_too_many_pings_of_one_purpose_close_its_oldest_and_no_other():
    context, heard = new_context(), []
    acks = AwaitedAcks(context)
    probing, voting = pings_of(acks, "probes", heard), pings_of(acks, "ballots", heard)
    for seq in [probing.open("probe"), *map(voting.open, ["first", "second", "third"])]:
        acks.received(Ack(seq))
    assert [subject for subject, _ in heard] == ["probe", "second", "third"]
    assert context.sizes.read() == {"probes": (1, 2), "ballots": (2, 2)}
    voting.close_all()
    assert len(acks.by_seq) == 1


def test_a_number_that_is_in_use_is_not_handed_out_again():
    context, drawn = new_context(), iter([7, 7, 8])
    context.rng = SimpleNamespace(getrandbits=lambda _: next(drawn))
    acks = AwaitedAcks(context)
    assert [pings_of(acks, what, []).open("n2") for what in ("probes", "ballots")] == [7, 8]


def test_a_ping_is_awaited_for_its_lifetime_and_then_makes_way_for_new_ones():
    context, heard = new_context(), []
    acks = AwaitedAcks(context)
    probing, voting = pings_of(acks, "probes", heard), pings_of(acks, "ballots", heard, limit=99)
    sent = [probing.open("without a lifetime")]
    for second in range(10):
        context.now += 1
        sent.append(voting.open(second, lifetime=2))
    for seq in sent:
        acks.received(Ack(seq))
    assert [subject for subject, _ in heard] == ["without a lifetime", 7, 8, 9]
    assert len(acks.by_seq) == 4
