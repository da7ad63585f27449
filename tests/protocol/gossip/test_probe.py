"""How a failed probe changes this node's health."""

import pytest

from serfd.protocol.gossip.peer import Peer
from serfd.protocol.gossip.probe import Probe
from tests.one_node import VSN


@pytest.mark.parametrize(
    ("expected", "heard", "blame"), [(0, 0, 1), (3, 3, 0), (3, 1, 2), (3, 0, 3), (2, 5, 0)]
)
def test_each_missing_nack_makes_the_health_worse_and_without_relays_the_probe_itself_does(
    expected: int, heard: int, blame: int
) -> None:
    probe = Probe(Peer("n2", b"\x0a\0\0\2", 1, b"", VSN), 7, now=10.0, interval=3.0)
    probe.nacks_expected, probe.nacks = expected, heard
    assert probe.blame == blame
    assert probe.deadline == 13.0
