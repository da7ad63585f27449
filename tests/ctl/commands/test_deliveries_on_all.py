"""What `serfctl deliveries -all -retry` and `-skip` print."""

import pytest

from tests.fake_agent import HELLO, RecordedAgent, reply

NOTHING = {"Done": {}, "Refused": {}, "Notes": [], "Warnings": [], "Unanswered": {}}


@pytest.fixture
def skip(run):
    def skip(body):
        with RecordedAgent(HELLO + reply(2, "", body)) as agent:
            return run("deliveries", f"-rpc-addr={agent.address}", "-all", "-skip=user", "job")

    return skip


def test_members_with_equal_events_share_a_line(skip):
    said = skip(NOTHING | {"Done": {"n1": ["a1"], "n2": ["a1"], "n3": ["a1", "b2"]}})
    assert said == (0, "Skipped on n1, n2: a1\nSkipped on n3: a1, b2\n", "")


def test_a_refusal_and_a_silent_member_fail_the_command(skip):
    refused = {"n1": {"a1": "no\x1b"}, "n2": {"a1": "no\x1b"}}
    code, _, err = skip(NOTHING | {"Refused": refused, "Unanswered": {"n3": "silent"}})
    assert (code, err) == (1, "Refused a1 on n1, n2: no\\x1b\nNot confirmed by n3\n")


def test_a_daemon_that_ignores_all_is_not_taken_for_the_cluster(skip):
    code, out, err = skip({"Done": ["a1"], "Refused": {}, "Notes": [], "Warnings": []})
    assert (code, out, "Not done on the other members" in err) == (1, "Skipped: a1\n", True)
