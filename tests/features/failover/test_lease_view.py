"""What this node's own position changes in the view that its lease gets."""

import pytest

from serfd.events import Trust
from serfd.features.failover.election.lease_view import NodePosition, lease_view
from serfd.features.failover.protocol.terms import VoterView

VIEW = VoterView(voters=("n1", "n2", "n3"), order=("n1", "n3", "n2"), settled={"n1", "n2"})
USUAL = NodePosition("n1", Trust.TRUSTED, quorum=2)


@pytest.mark.parametrize(
    ("own", "key", "changes"),
    [
        ({}, {}, {}),
        ({"is_booting": True}, {}, {"order": ("n3", "n2", "n1")}),
        ({}, {"has_given_up": True}, {"settled": {"n2"}, "has_given_up": True}),
        ({}, {"lacks_unfit_tag": True}, {"lacks_unfit_tag": True}),
        ({"population": 5}, {}, {"population": 5}),
        ({"trust": Trust.JOINING}, {}, {"has_joined": False, "may_begin": False}),
        ({"trust": Trust.JOINING, "quorum": 1, "acts_alone": True}, {}, {}),
        ({"trust": Trust.RECOVERING}, {}, {}),
        ({"trust": Trust.RECOVERING, "quorum": 1}, {}, {"may_begin": False}),
        ({"trust": Trust.LEFT}, {}, {"may_begin": False}),
    ],
)
def test_each_fact_changes_only_its_part_of_the_view(own, key, changes):
    key = {"has_given_up": False, "lacks_unfit_tag": False} | key
    assert lease_view(VIEW, USUAL._replace(**own), **key) == VIEW._replace(**changes)
