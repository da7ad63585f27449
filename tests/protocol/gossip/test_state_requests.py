"""All reasons to ask for a state share one limit."""

from serfd.protocol.gossip.state_requests import REQUESTS_BURST, REQUESTS_RATE
from tests.one_node import OneNode, address

NAMES = [f"n{number}" for number in range(2, 30)]


def test_requests_for_any_and_for_certain_members_are_limited_together():
    one = OneNode(*NAMES)
    requests = one.node.memberlist.state_requests
    for step in range(1, 201):
        requests.ask_any()
        requests.ask(address(NAMES[step % len(NAMES)]))
        one.run_until(step / 50, answering=NAMES)
    assert 4 * REQUESTS_RATE <= len(one.connects()) <= REQUESTS_BURST + 4 * REQUESTS_RATE + 1


def test_a_request_for_any_member_is_put_off_but_not_dropped():
    one = OneNode(*NAMES)
    requests = one.node.memberlist.state_requests
    for name in NAMES:
        requests.ask(address(name))
    requests.ask_any()
    one.run_until(0.1, answering=NAMES)
    assert len(one.connects()) == REQUESTS_BURST
    one.run_until(0.5, answering=NAMES)
    assert len(one.connects()) == 1
