"""Forged rumours about a member, sent to every node of a cluster: the member stays."""

import pytest

from serfd.events import MemberEvent, MemberEventKind, Status
from serfd.protocol.effects import Address
from serfd.protocol.gossip.incarnations import HIGHEST, LEAP_MAX
from serfd.protocol.wire.swim_messages import Alive, Dead, Message, Suspect, encode
from serfd.sim.cluster import Cluster
from tests.sim.clusters import make

pytestmark = pytest.mark.slow  # together they take several seconds

STRANGER = Address("10.9.9.9", 7946)
VICTIM = "n3"
EVIL = b"\xff\x81\xa4role\xa4evil"
"""Tags, encoded."""


def forge(cluster: Cluster, keys: list[str], *messages: Message) -> None:
    """Send each of these nodes each message in a packet."""
    for key in keys:
        for message in messages:
            cluster.deliver(key, encode(message), STRANGER)


@pytest.mark.parametrize("incarnation", [2, LEAP_MAX, LEAP_MAX + 1, HIGHEST - 1, HIGHEST])
@pytest.mark.parametrize("farewell", [True, False])
def test_a_live_member_keeps_its_name_address_and_tags(incarnation: int, *, farewell: bool) -> None:
    cluster = make(8, 1)
    honest = list(cluster.processes)
    addr = cluster.processes[VICTIM].addr
    # A node that answers to the same name at another address.
    impostor = cluster.start("impostor", name=VICTIM)
    versions = impostor.node.memberlist.local.versions
    claim = Alive(incarnation, VICTIM, impostor.addr, 7946, EVIL, versions)
    for _ in range(3):
        accuser = VICTIM if farewell else "n1"
        forge(cluster, honest, Suspect(incarnation, VICTIM, "n1"))
        forge(cluster, honest, Dead(incarnation, VICTIM, accuser), claim)
        # Without checks, which would take the forged rumours for faults of the cluster.
        cluster.pass_time(20)
        for key in honest:
            member = cluster.processes[key].node.member(VICTIM)
            assert member is not None
            assert (member.status, member.addr, member.tags) == (Status.ALIVE, addr, {})
    # The member's own rumours are still believed, by a new node too.
    cluster.update_tags(VICTIM, {"role": "database"})
    cluster.start("late")
    joined = cluster.join("late", VICTIM)
    cluster.pass_time(5)
    assert joined.result.contacted == 1
    for key in (*honest, "late"):
        member = cluster.processes[key].node.member(VICTIM)
        assert member is not None
        assert (member.status, member.tags) == (Status.ALIVE, {"role": "database"})


def views(cluster: Cluster) -> set[tuple[Status, str | None]]:
    """Return the victim's status and role as the nodes see them."""
    members = [process.node.member(VICTIM) for process in cluster.running]
    return {(member.status, member.tags.get("role")) for member in members if member is not None}


@pytest.mark.parametrize("incarnation", [LEAP_MAX - 1, LEAP_MAX, LEAP_MAX + 1])
@pytest.mark.parametrize("misled", [[VICTIM], ["n0", "n1"], ["n0", "n1", "n2", VICTIM, "n4"]])
def test_whoever_hears_a_forged_accusation_the_member_is_still_believed(
    incarnation: int, misled: list[str]
) -> None:
    cluster = make(5, 1)
    for step in range(10):
        forge(cluster, misled, Suspect(incarnation + step, VICTIM, "n1"))
        cluster.pass_time(0.05)
    cluster.update_tags(VICTIM, {"role": "cache"})
    cluster.pass_time(3)
    assert views(cluster) == {(Status.ALIVE, "cache")}
    # It starts again without a snapshot, and has to learn its earlier incarnation.
    cluster.restart(VICTIM)
    cluster.pass_time(3)
    cluster.update_tags(VICTIM, {"role": "database"})
    cluster.pass_time(3)
    held = cluster.processes["n0"].node.memberlist.table.get(VICTIM)
    assert held is not None
    # It can answer an accusation that all nodes believe.
    forge(cluster, list(cluster.processes), Suspect(held.incarnation, VICTIM, "n1"))
    cluster.pass_time(20)
    assert views(cluster) == {(Status.ALIVE, "database")}
    for process in cluster.running:
        events = [event for _, event in process.events if isinstance(event, MemberEvent)]
        assert MemberEventKind.FAILED not in {event.kind for event in events}
