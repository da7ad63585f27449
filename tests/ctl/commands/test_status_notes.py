"""The notes about waiting events that end `serfctl status`."""

import json
import sys

import msgspec
import pytest

from serfd.features.status.overview.cluster_status import ClusterStatus
from tests.ctl.runs import member_map
from tests.fake_agent import HELLO, RecordedAgent, frames, reply

STATS = {"agent": {"name": "n1"}, "serf": {}}
HEALTHY = msgspec.to_builtins(ClusterStatus([], [], [], 2, [], [], [], {}))


@pytest.fixture
def status(run, monkeypatch):
    def status(report, *options):
        monkeypatch.setattr("serfd.ctl.commands.agent.report_of", lambda *_: report)
        answers = frames("go-stats", "server") + reply(3, "", {"Members": [member_map("n1")]})
        with RecordedAgent(answers) as agent:
            return run("status", *options, "-rpc-addr", agent.address)

    return status


@pytest.fixture
def status_of_all(run):
    def status_of_all(body, *options):
        answers = HELLO + reply(2, "", {"Status": HEALTHY, **body}) + reply(3, "", STATS)
        with RecordedAgent(answers) as agent:
            return run("status", "-all", "-strict", *options, "-rpc-addr", agent.address)

    return status_of_all


def test_a_note_only_adds_a_last_line_and_a_key(status):
    report = {"Reminders": [{"text": "a\nb"}]}
    _, quiet, _ = status({})
    assert status(report) == (0, f"{quiet}Note: a\\nb\n", "")
    _, quiet, _ = status({}, "-format=json")
    _, noted, _ = status(report, "-format=json")
    assert json.loads(quiet)["notes"] == []
    assert json.loads(noted) == {**json.loads(quiet), "notes": ["a\nb"]}


def test_a_terminal_is_told_once_of_an_event_that_an_agent_of_0_18_has_lost(status, monkeypatch):
    for stream in sys.stdout, sys.stderr:
        monkeypatch.setattr(stream, "isatty", lambda: True)
    reminders = [{"text": "failed", "is_among_lost_events": True}, {"text": "waiting"}]
    _, out, err = status({"Reminders": reminders, "LostEvents": ["lost"]})
    notes = [line for line in (err + out).splitlines() if line.startswith("Note:")]
    assert notes == ["Note: failed", "Note: waiting"]


def test_a_note_about_the_cluster_names_its_members_and_changes_no_status(status_of_all):
    body = {"Reminders": [{"text": "failed", "members": ["n1", "n2"]}]}
    _, quiet, _ = status_of_all({})
    assert status_of_all(body) == (0, f"{quiet}Note: on n1, n2: failed\n", "")
    _, out, _ = status_of_all(body, "-format=json")
    assert json.loads(out)["notes"] == ["on n1, n2: failed"]
