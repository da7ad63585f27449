"""`serfctl owner`: what it prints of the agent's answers."""

import json

import pytest

from tests.fake_agent import HELLO, RecordedAgent, reply

HELD = {
    "plugin": "owner", "name": "backup", "holder": "db2", "state": "held", "since": 86_400.5,
    "problem": "", "quorum": 2, "voters": ["db1", "db2", "w"], "answering": ["db2", "w"],
    "witnesses": ["w"], "moved": True, "returns_to": "db1",
}  # fmt: skip
UNHELD = HELD | {
    "name": "a\nb", "holder": "", "state": "unheld", "since": None, "problem": "why\x1b[2J",
    "voters": [], "answering": [], "moved": False, "returns_to": "",
}  # fmt: skip
LISTED = {"Resources": [HELD, UNHELD], "Silent": [f"n{n}" for n in range(10)], "Older": []}
BACK = "It moves back to db1 when db2 restarts, fails or gives it up."


@pytest.fixture
def owner(run):
    def owner(body, *argv, error=""):
        with RecordedAgent(HELLO + reply(2, error, body)) as agent:
            return run("owner", f"-rpc-addr={agent.address}", *argv)

    return owner


def test_the_list_has_a_line_for_each_resource_and_notes_below(owner):
    code, out, err = owner(LISTED)
    _, held, unheld, *notes = out.splitlines()
    assert held.startswith("backup    owner   db2     held    1970-01-0")
    assert held.endswith("  db2, w (witness); silent: db1")
    assert unheld.split() == ["a\\nb", "owner", "-", "unheld", "?", "-"]
    assert notes == ["", f"backup was moved. {BACK}", "a\\nb: why\\x1b[2J"]
    assert (code, err) == (0, "No answer from n0, n1, n2, n3, n4, n5, n6, n7 and 2 more.\n")


def test_json_has_dates_and_null_for_nobody(owner):
    held, unheld = json.loads(owner(LISTED, "-format=json")[1])["resources"]
    assert held == HELD | {"since": "1970-01-02T00:00:00.500Z"}
    assert unheld == UNHELD | {"holder": None, "returns_to": None}


def test_a_move_says_when_it_would_be_undone_or_why_it_has_failed(owner):
    move = ("-move", "backup", "-to", "db2")
    assert owner({"Resource": HELD}, *move) == (0, f"db2 holds backup. {BACK}\n", "")
    assert owner({}, *move, error="db2 is a witness") == (1, "", "Error: db2 is a witness\n")


@pytest.mark.parametrize(
    ("argv", "complaint"),
    [
        (["-move=backup"], "needs both"),
        (["-to=db2"], "needs both"),
        (["backup"], "pass -move NAME -to MEMBER"),
        (["-move=backup", "-to=db2", "-timeout=0"], "longer than 0"),
    ],
)
def test_wrong_arguments_are_explained(run, argv, complaint):
    code, _, err = run("owner", *argv)
    assert (code, complaint in err) == (1, True)
