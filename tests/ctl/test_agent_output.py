"""The output of `serfctl info`, `status` and `plugins`."""

import pytest

from serfd.ctl import agent_output
from tests.ctl.runs import member_map


def stats(**serf):
    return {"agent": {"name": "n1"}, "serf": {"encrypted": "false", "health_score": "0", **serf}}


HERE, THERE = member_map("n1"), member_map("n2")
FAILED = [member_map(f"n{i}", Status="failed") for i in range(10, 23)]


@pytest.mark.parametrize(
    ("stats", "members", "problems"),
    [
        (stats(), [HERE, THERE], []),
        (stats(health_score="2"), [HERE, THERE, *FAILED], []),
        (stats(), [HERE], []),
        (stats(health_score="7"), [HERE, THERE | {"Status": "left"}], []),
        (stats(), [HERE, *FAILED], ["isolated, no other member is alive: 13 failed"]),
        (stats(), [HERE, THERE | {"Status": "left"}], []),
        (stats(), [HERE | {"Status": "leaving"}, THERE], ["it is leaving"]),
        (stats(), [], ["it is not a member"]),
        (
            stats(health_score="3"),
            [HERE, THERE],
            ["health score 3: it is slow, or its network loses packets"],
        ),
    ],
)
def test_a_status_deduces_the_problems_of_a_serf_agent(stats, members, problems):
    status = agent_output.status_of(stats, members)
    assert status["problems"] == problems
    assert ("healthy" in agent_output.status_text(status)) is not bool(problems)


@pytest.mark.parametrize(
    ("health", "at_terminal", "state"),
    [
        ("critical", True, "healthy (this node only; see serfctl status -all)"),
        ("passing", True, "healthy"),
        ("critical", False, "healthy"),
    ],
)
def test_people_are_told_when_healthy_means_only_this_node(health, at_terminal, state):
    instances = [{"Node": "n2", "ID": "web", "Name": "web", "Health": health}]
    status = agent_output.status_of(stats(), [HERE, THERE], {}, instances)
    assert f"State:         {state}\n" in agent_output.status_text(status, at_terminal=at_terminal)


def test_a_status_fits_on_a_screen():
    status = agent_output.status_of(
        stats(encrypted="true", intent_queue="1", query_queue="3"), [THERE, HERE, *FAILED]
    )
    assert status == {
        "node": "n1",
        "addr": "10.0.0.1:1",
        "version": "",
        "started": "",
        "problems": [],
        "members": {"alive": 2, "leaving": 0, "left": 0, "failed": 13},
        "encrypted": True,
        "health_score": 0,
        "queues": {"intent": 1, "event": 0, "query": 3},
        "undecryptable_streams": 0,
        "failed": [{"name": f"n{i}", "addr": "10.0.0.1:1"} for i in range(10, 23)],
        "maintenance": {"nodes": [], "here": []},
        "services": {},
    }
    lines = agent_output.status_text(status).splitlines()
    assert lines[:7] == [
        "Agent:         n1 at 10.0.0.1:1",
        "State:         healthy",
        "Members:       2 alive, 13 failed",
        "Encrypted:     yes",
        "Health score:  0 (0 is best, higher is worse)",
        "Queues:        1 intent, 0 event, 3 query",
        "Failed:        n10 at 10.0.0.1:1",
    ]
    assert lines[-1] == "               and 3 more"
    assert len(lines) == 17


def test_a_status_shows_the_version_and_the_start_time():
    known = stats()
    known["agent"] |= {"version": "0.16.0", "started": "2026-11-30T18:00:00Z"}
    status = agent_output.status_of(known, [HERE, THERE])
    assert (status["version"], status["started"]) == ("0.16.0", "2026-11-30T18:00:00Z")
    lines = agent_output.status_text(status).splitlines()
    assert lines[1] == "Version:       0.16.0, since 2026-11-30 18:00:00 UTC"
    assert lines[2] == "State:         healthy"


PLUGIN = {
    "Name": "hosts", "State": "running", "Source": "/p/hosts.py", "Durable": False,
    "Calls": 12, "Errors": 1, "Timeouts": 2, "Merged": 4, "Lost": 5, "Waiting": 6, "Seconds": 0.5,
    "LastError": "",
}  # fmt: skip


def test_plugins_are_printed_in_columns_and_their_last_errors_below():
    failing = PLUGIN | {"Name": "x\n", "State": "failing", "Durable": True, "LastError": "no\tluck"}
    healed = PLUGIN | {"Name": "y", "LastError": "long ago"}
    assert agent_output.plugins_text([PLUGIN, failing, healed]).splitlines() == [
        "NAME   STATE             CALLS  ERRORS  TIMEOUTS  LOST  WAITING  SOURCE",
        "hosts  running           12     1       2         5     6        /p/hosts.py",
        "x\\n    failing, durable  12     1       2         5     6        /p/hosts.py",
        "y      running           12     1       2         5     6        /p/hosts.py",
        "x\\n is failing; its last error: no\\tluck",
        "y is running; its last error: long ago",
    ]


def test_hooks_and_warnings_stay_on_their_lines():
    assert agent_output.hooks_text([PLUGIN, PLUGIN | {"Name": "x\n", "Hooks": ["a", "b"]}]) == (
        "Hooks of x\\n: a, b\n"
    )
    idle = {"Name": "idle", "Change": "loaded", "Hooks": [], "Warnings": ["no\nluck"]}
    assert agent_output.changes_text([idle]).splitlines() == [
        "Plugin idle: loaded (hooks: none)",
        "  Warning for idle: no\\nluck",
    ]
