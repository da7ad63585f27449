"""A join of several addresses."""

from serfd.protocol.gossip.join import PARALLEL_MAX, JoinRun
from tests.one_node import address


def test_a_join_contacts_a_few_addresses_at_a_time_until_all_were_contacted() -> None:
    addresses = [address(f"n{i}") for i in range(2, 22)]
    run = JoinRun(addresses, handle="t")
    asked = run.next_addresses()
    assert asked == addresses[:PARALLEL_MAX]
    assert run.next_addresses() == []
    while asked:
        assert not run.is_over
        first = asked.pop(0)
        if first.host.endswith("3"):
            run.failed(f"no answer from {first}")
        else:
            run.answered()
        asked += run.next_addresses()
    assert run.is_over
    assert (run.contacted, run.failures) == (
        18,
        ("no answer from 10.0.0.3:7946", "no answer from 10.0.0.13:7946"),
    )


def test_a_join_without_addresses_is_over_immediately() -> None:
    run = JoinRun([], handle=None)
    assert run.next_addresses() == []
    assert run.is_over
