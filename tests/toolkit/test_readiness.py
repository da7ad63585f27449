"""Whether a node is a working member of its cluster."""

import pytest

from serfd.events import Status
from serfd.toolkit.readiness import why_not_ready
from tests.plugins.generated_files import Node, agent_of, member


@pytest.mark.parametrize(
    ("status", "is_isolated", "members_min", "why"),
    [
        (Status.ALIVE, False, 1, ""),
        (Status.ALIVE, False, 2, "1 members are alive, expected at least 2"),
        (Status.ALIVE, True, 1, "isolated"),
        (Status.LEAVING, False, 1, "this node is leaving"),
        (Status.LEFT, True, 1, "this node is left"),
    ],
)
def test_a_node_is_ready_if_it_is_alive_and_sees_enough_others(
    status, is_isolated, members_min, why
):
    node = Node()
    node.put(member("me", 1, status=status))
    node.isolated = is_isolated
    found = why_not_ready(agent_of(node, "x"), members_min=members_min)
    assert found.startswith(why) if why else not found
