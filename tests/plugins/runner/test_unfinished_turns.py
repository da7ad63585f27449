"""What the sender of a job with `at_once` learns of members that wait, or lose their result."""

import json

import pytest

from plugins.runner.lost_runs import LOST
from plugins.runner.programs import Programs
from tests.plugins.runner.jobs import Runner, answers

JOB = {"command": ["true"], "at_once": 1, "unsigned": True}


def test_a_member_that_has_not_begun_names_those_before_it(serf_cluster):
    cluster = serf_cluster(3)
    cluster.load(Runner, jobs={"work": JOB}, on=cluster.names)
    found = answers(cluster, b'{"job": "work"}', timeout=5)
    assert all(answer["running"] for answer in found.values())
    awaited = {name: answer.get("waits_for") for name, answer in found.items()}
    assert awaited == {"n1": None, "n2": ["n1"], "n3": ["n1", "n2"]}


@pytest.mark.parametrize("stops", [False, True])
def test_a_lost_result_ends_the_turn_when_the_program_has_ended(serf_cluster, monkeypatch, stops):
    cluster = serf_cluster(2)
    jobs = {"work": {**JOB, "stop_on_failure": stops}}
    _, second = cluster.load(Runner, jobs=jobs, on=cluster.names)
    cluster.user_event("run", b'{"job": "work"}')
    cluster.run(1)
    with monkeypatch.context() as patch:
        patch.setattr(Programs, "has_program", lambda *_: cluster.now < ends_at)
        ends_at = cluster.now + 20
        cluster.restart("n1")
        cluster.run(ends_at - cluster.now)
        assert (second.spans, reports(cluster)) == ([], [])
    cluster.run(6)
    assert [(it["node"], it["state"], it["text"]) for it in reports(cluster)] == [
        ("n1", "failed", LOST)
    ]
    assert len(second.spans) == (not stops)
    assert ("is not run: it failed on n1" in cluster.log) == stops


def reports(cluster):
    events = cluster.user_events("n2")
    return [json.loads(event.payload) for event in events if event.name == "run-progress"]
