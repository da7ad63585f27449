"""`serfctl deliveries`: what it prints of the agent's answers."""

import json

import msgspec
import pytest

from serfd.plugin_host.dead_letters.listing import DeliveryRow
from tests.fake_agent import HELLO, RecordedAgent, reply

ROWS = [
    DeliveryRow("job", "a1", "handled", 7300, 2, "e", "member-join", members=["a", "b"], by="n1"),
    DeliveryRow("job", "b2", "failed", 9, 2, "no\nway", name="go", payload="\x1b[2J", outdated="x"),
    DeliveryRow("job", "c3", "waiting", None, 0, "", name="go", waits_for="n2"),
]
LISTED = {"Deliveries": msgspec.to_builtins(ROWS), "Notes": ["more\a"]}
CHANGED = {"Done": ["a1"], "Refused": {}, "Notes": [], "Warnings": []}


@pytest.fixture
def deliveries(run):
    def deliveries(body, *argv):
        with RecordedAgent(HELLO + reply(2, "", body)) as agent:
            return run("deliveries", f"-rpc-addr={agent.address}", *argv)

    return deliveries


def test_the_table_has_one_line_for_each_event_and_no_control_character(deliveries):
    assert deliveries(LISTED)[1].splitlines() == [
        "PLUGIN  ID  STATE    AGE  ATTEMPTS  EVENT",
        "job     a1  handled  2h   2         member-join a, b  on n1; earlier error: e",
        r"job     b2  failed   9s   2         user:go \x1b[2J   no\nway; outdated: x",
        "job     c3  waiting  -    0         user:go           waits for n2",
        r"Note: more\x07",
    ]


def test_json_has_the_rows_and_the_notes(deliveries):
    _, out, _ = deliveries(LISTED, "-format=json")
    assert json.loads(out) == {"deliveries": LISTED["Deliveries"], "notes": LISTED["Notes"]}


def test_the_table_says_that_nothing_has_run_and_why_a_payload_is_missing(deliveries):
    rows = [
        DeliveryRow("job", "a1", "none", 5, 0, "", name="og"),
        DeliveryRow("job", "b2", "handled", 4, 1, "", name="go", by="n1", note="not stored"),
    ]
    assert deliveries({"Deliveries": msgspec.to_builtins(rows), "Notes": []})[1].splitlines() == [
        "PLUGIN  ID  STATE    AGE  ATTEMPTS  EVENT",
        "job     a1  none     5s   0         user:og   no handler, so nothing has run",
        "job     b2  handled  4s   1         user:go   on n1; not stored",
    ]


def test_the_json_does_not_repeat_the_period(deliveries):
    heeded = deliveries(LISTED | {"Since": 10**9}, "-since=1s", "-format=json")[1]
    assert json.loads(heeded) == {"deliveries": LISTED["Deliveries"], "notes": LISTED["Notes"]}


@pytest.mark.parametrize("words", ["-since 0s", "-since -1h", "-since 1h -retry a1 job"])
def test_since_needs_a_period_and_a_list(run, words):
    code, _, err = run("deliveries", *words.split())
    assert (code, "-since" in err.splitlines()[0]) == (1, True)


def test_a_skip_that_is_not_stored_comes_with_a_warning(deliveries):
    said = deliveries(CHANGED | {"Warnings": ["disk full"]}, "-skip", "a1", "job")
    assert said == (0, "Skipped: a1\n", "Warning: disk full\n")


def test_a_refusal_fails_the_command_although_the_rest_is_done(deliveries):
    code, out, err = deliveries(CHANGED | {"Refused": {"b2": "outdated"}}, "-retry", "all", "job")
    assert (code, out, err) == (1, "Queued again: a1\n", "Refused b2: outdated\n")


@pytest.mark.parametrize("words", ["-skip a1", "-skip a1 -retry b2 job", "one two", "-force job"])
def test_an_incomplete_command_line_says_what_is_expected(run, words):
    code, _, err = run("deliveries", *words.split())
    assert code == 1
    assert "-retry" in err.splitlines()[0]
