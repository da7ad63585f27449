"""Connectivity checks in a small cluster, where each member gets several pings."""

from serfd.protocol.gossip.contact import CHECKS_UNTIL_CERTAIN
from serfd.protocol.wire.swim_messages import Ack, Ping
from tests.one_node import OneNode


def pings_of_a_check(one):
    one.sent.clear()
    one.node.call(one.now, one.node.layer.memberlist.contact.check)
    one.collect()
    return one.take(Ping)


def test_a_check_succeeds_although_three_pings_to_the_only_peer_are_lost():
    one = OneNode("n2")
    contact = one.node.layer.memberlist.contact
    one.now += 10
    pings = pings_of_a_check(one)
    assert contact.is_lost
    for _, ping in pings[3:]:
        one.hear(Ack(ping.seq))
    assert not contact.is_lost


def test_a_check_counts_once_against_a_member_however_many_pings_it_has_missed():
    one = OneNode("n2", "n3")
    memberlist = one.node.layer.memberlist
    pings = pings_of_a_check(one)
    assert [to for to, _ in pings].count("n2") > 1
    memberlist.contact.doubt(memberlist.table.get("n2"))
    one.hear(*(Ack(ping.seq) for to, ping in pings if to == "n3"), source="n3")
    one.now += 0.5
    pings_of_a_check(one)
    _, checks_left = memberlist.contact.doubtful["n2"]
    assert checks_left == CHECKS_UNTIL_CERTAIN - 1
