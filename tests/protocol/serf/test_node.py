"""A node's commands and figures as its owner sees them; its behaviour is in the other modules."""

import pytest

from serfd.base.errors import CommandError
from serfd.config.settings import Config
from serfd.events import Status
from serfd.protocol.serf.node import Node
from serfd.protocol.serf.query_values import QueryParams
from serfd.protocol.wire.sealing import Keyring
from serfd.protocol.wire.serf_messages import encode_tags
from serfd.protocol.wire.swim_messages import Dead
from tests.one_node import VSN, OneNode
from tests.protocol.serf.messages import query


def test_a_name_that_cannot_be_announced_is_refused() -> None:
    with pytest.raises(CommandError, match="This node cannot be announced: its name has 256 bytes"):
        Node(
            Config(), name="n" * 256, addr=bytes(4), port=7946, keyring=Keyring(), now=0.0,
            rng=None, nonce=bytes,  # type: ignore[arg-type]
        )  # fmt: skip


def test_tags_that_are_too_long_are_refused_at_the_start() -> None:
    with pytest.raises(CommandError, match="exceeds limit of 512 bytes"):
        OneNode(tags={"x": "y" * 600})


def test_members_are_listed_and_counted_by_status() -> None:
    one = OneNode("n2", "n3", "n4")
    one.hear(Dead(1, "n2", "n9"), Dead(1, "n3", "n3"))
    assert [m.name for m in one.node.members()] == ["n1", "n2", "n3", "n4"]
    assert one.node.member_count == 4
    assert one.node.status_counts() == {Status.ALIVE: 2, Status.FAILED: 1, Status.LEFT: 1}
    left = one.node.member("n3")
    assert left is not None
    assert (left.name, left.address, left.status) == ("n3", "10.0.0.3:7946", Status.LEFT)
    assert one.node.member("n9") is None


def test_the_version_of_the_members_grows_with_tags_and_versions_of_a_member() -> None:
    one = OneNode("n2")
    seen = [one.node.members_version]
    one.hear(OneNode.alive("n2", 2))
    assert one.node.members_version == seen[-1]
    one.hear(OneNode.alive("n2", 3, encode_tags({"a": "b"}, protocol=5)))
    seen.append(one.node.members_version)
    one.hear(OneNode.alive("n2", 4, encode_tags({"a": "b"}, protocol=5), vsn=VSN[:5] + b"\4"))
    seen.append(one.node.members_version)
    one.node.update_tags(0.0, {"x": "y"})
    seen.append(one.node.members_version)
    assert sorted(set(seen)) == seen


def test_a_node_without_coordinates_knows_none() -> None:
    assert OneNode(disable_coordinates=True).node.coordinate("n1") is None
    assert OneNode(disable_coordinates=False).node.coordinate("n1") is not None


def test_the_next_wakeup_is_the_earliest_deadline_of_both_layers() -> None:
    one = OneNode()
    gossip = one.node.memberlist.next_wakeup()
    assert gossip is not None
    assert one.node.next_wakeup() == gossip
    one.node.query(0.0, "load", b"", QueryParams(timeout=gossip / 2))
    assert one.node.next_wakeup() == gossip / 8  # when it asks again


def test_a_node_coalesces_while_events_of_either_kind_are_held_back() -> None:
    one = OneNode()
    assert not one.node.is_coalescing
    one.node.user_event(0.0, "deploy", b"", coalesce=True)
    assert one.node.is_coalescing
    one.run_until(4.0)
    assert not one.node.is_coalescing
    members = OneNode(coalesce_period=5.0, quiescent_period=1.0)
    assert members.node.is_coalescing  # it has joined itself
    members.run_until(1.5)
    assert not members.node.is_coalescing


def test_a_query_starts_at_the_time_of_the_command() -> None:
    one = OneNode()
    one.node.query(7.0, "load", b"", QueryParams(timeout=2.0))
    (event,) = one.queries()
    assert event.deadline == 9.0


def test_a_packet_is_handled_at_its_time() -> None:
    one = OneNode("n2")
    one.now = 7.0
    one.hear_serf(query())
    (event,) = one.queries()
    assert event.deadline == 8.0
