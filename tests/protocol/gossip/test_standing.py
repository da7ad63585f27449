"""Every change of a node's standing."""

import pytest

from serfd.protocol.gossip.standing import Standing

FOUNDING, JOINING, MEETING, IN_TOUCH, CUT_OFF, BEHIND = Standing

EVENTS = {
    "cluster expected": Standing.cluster_expected,
    "state asked for": lambda it: it.state_merged(asked=True, is_join_running=False),
    "state in a join": lambda it: it.state_merged(asked=True, is_join_running=True),
    "state pushed": lambda it: it.state_merged(asked=False, is_join_running=False),
    "meeting over": Standing.meeting_over,
    "failure doubted": Standing.failure_doubted,
    "woke up": Standing.woke_up,
}
AFTER = {
    "cluster expected": [JOINING, JOINING, MEETING, IN_TOUCH, CUT_OFF, BEHIND],
    "state asked for": [IN_TOUCH, IN_TOUCH, MEETING, IN_TOUCH, IN_TOUCH, IN_TOUCH],
    "state in a join": [IN_TOUCH, MEETING, MEETING, IN_TOUCH, IN_TOUCH, IN_TOUCH],
    "state pushed": [IN_TOUCH, MEETING, MEETING, IN_TOUCH, BEHIND, BEHIND],
    "meeting over": [FOUNDING, JOINING, IN_TOUCH, IN_TOUCH, CUT_OFF, BEHIND],
    "failure doubted": [JOINING, JOINING, CUT_OFF, CUT_OFF, CUT_OFF, CUT_OFF],
    "woke up": [FOUNDING, JOINING, BEHIND, BEHIND, CUT_OFF, BEHIND],
}


@pytest.mark.parametrize("event", EVENTS)
def test_each_event_leads_from_each_standing_to_the_next(event):
    assert [EVENTS[event](before) for before in Standing] == AFTER[event]
