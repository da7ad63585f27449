"""`serfctl query` names the chosen members that have not answered."""

import json

import pytest

from serfd.protocol.serf.patterns import rpc_matcher
from tests.ctl.runs import done, member_map, record
from tests.fake_agent import HELLO, FakeAgent, RecordedAgent, reply

ANSWERS = HELLO + reply(2) + record(2, "n2") + record(2, "n1", "response", b"3") + done()
"""n1 answers, and n2 only acknowledges, as after its handler has failed."""
LIVING = [member_map("n1"), member_map("n2")]
ALL = {
    "Members": [*LIVING, member_map("n3", Status="failed"), member_map("n4", Status="left")],
    "Missing": [member_map("n5", Status="failed")],
}


def ask(run, further, *words):
    with RecordedAgent(ANSWERS + further, hangs_up=True) as agent:
        code, out, err = run("query", "-rpc-addr", agent.address, "-format=json", *words, "lag")
    assert (code, json.loads(out)) == (0, {"Acks": ["n2"], "Responses": {"n1": "3"}})
    return err


@pytest.mark.parametrize(
    ("nodes", "named"),
    [
        ("", "No answer: n2\nNo answer (down): n3, n5\n"),
        ("n1", ""),
        ("n1 n3 n4 n9", "No answer (down): n3\nNo answer (not in the cluster): n4, n9\n"),
    ],
)
def test_the_chosen_members_without_an_answer_are_named(run, nodes, named):
    assert ask(run, reply(3, "", ALL), *(f"-node={name}" for name in nodes.split())) == named


def test_a_host_that_reboots_is_down_but_one_that_has_gone_for_good_is_not(run):
    left = [member_map(name, Status="left", Tags={"health": "maint"}) for name in ("n3", "n4")]
    listed = reply(3, "", {"Members": [LIVING[0], *left]})
    expected_back = reply(4, "", {"Living": [], "Down": ["n3", "unchosen"]})
    assert ask(run, listed + expected_back) == "No answer (down): n3\n"
    assert ask(run, listed + reply(4, "no member matches")) == ""


def test_failures_go_to_stderr_by_their_reason_unless_an_answer_follows(run):
    reasons = {"n3": "broken", "n1": "too large", "n2": "broken", "n4": "a\nb"}
    failures = b"".join(
        reply(2, "", {"From": name, "Reason": reason, "Type": "failure"})
        for name, reason in reasons.items()
    )
    records = HELLO + reply(2) + failures + record(2, "n1", "response", b"3") + done()
    with RecordedAgent(records + reply(3, "", {"Members": LIVING}), hangs_up=True) as agent:
        code, out, err = run("query", "-rpc-addr", agent.address, "-no-ack", "lag")
    assert (code, out) == (0, "Query 'lag' dispatched\nResponse from 'n1': 3\nTotal Responses: 1\n")
    assert err == "No answer: n2\nFailed on n2, n3: broken\nFailed on n4: a\\nb\n"
    assert b"WantFailures\xc3" in agent.received


def test_the_answers_are_printed_even_if_the_agent_then_lists_no_members(run):
    assert ask(run, b"").startswith("Cannot tell whether all chosen members have answered: ")


@pytest.mark.usefixtures("as_serf")
def test_a_link_named_serf_names_nobody(run):
    assert ask(run, reply(3, "", ALL)) == ""


@pytest.mark.parametrize(
    ("pattern", "chosen"),
    [("web", "web"), ("web|db", "web db"), ("^web", "web webdb"), ("db$", "webdb db")],
)
def test_the_members_are_listed_by_the_filter_of_the_query(run, pattern, chosen):
    with FakeAgent() as agent:
        run("query", "-rpc-addr", agent.address, f"-tag=role={pattern}", "lag")
    matches = rpc_matcher(dict(agent.received)["members-filtered"]["Tags"]["role"])
    assert list(filter(matches, ("web", "webdb", "db"))) == chosen.split()
