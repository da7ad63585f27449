"""A run that somebody has requested is in the history of each member on which it goes wrong."""

import errno
import re

import pytest
from twisted.internet.defer import fail, succeed

from serfd.ctl.commands.run import request
from serfd.hooks import HttpRequest, ProcessResult, Seconds
from tests.plugins.runner.jobs import JOB_TIME, SECRET, Runner, signed

JOB = {"command": ["backup", "--password=swordfish"], "unsigned": True}
FAILED = "job 'work' has failed: exit status 3"
REQUEST = request("work", {}, "")


@pytest.fixture
def start(serf_cluster):
    """Return a function that starts a cluster, on whose members the job `work` exits with 3."""

    def start(size=1, **job):
        cluster = serf_cluster(size)
        cluster.load(Runner, "runner", secret=SECRET, jobs={"work": JOB | job}, on=cluster.names)
        for name in cluster.names:
            cluster.plugin(on=name).status = 3
        return cluster

    return start


def entries(cluster, name="n1"):
    history = cluster.plugin(on=name)._agent.history().result
    return [entry.text for entry in history if entry.kind == "job"]


def history(cluster, name="n1"):
    """Return a member's entries about jobs, without the ids of runs."""
    return [re.sub(r" \(run .*|, as \w+", "", text) for text in entries(cluster, name)]


def send(cluster, seconds=JOB_TIME + 1):
    with cluster.errors_allowed():
        cluster.user_event("run", REQUEST, coalesce=False)
        cluster.run(seconds)


@pytest.mark.parametrize("way", ["query", "event", "http"])
def test_each_way_of_asking_leaves_an_entry_with_the_runs_id(start, way):
    cluster = start()
    with cluster.errors_allowed():
        if way == "query":
            cluster.query("run", REQUEST, timeout=2)  # the asker is gone before the job ends
        elif way == "event":
            cluster.user_event("run", REQUEST)
        else:
            posted = HttpRequest("POST", "/v1/runner/run", "", {}, REQUEST)
            cluster.plugin()._agent.later(0, cluster.plugin().http_request, posted)
        cluster.run(JOB_TIME + 1)
    (kept,) = (cluster.plugin()._agent.state_dir / "runs").iterdir()
    author = ", requested on n1" if way == "query" else ""
    assert entries(cluster) == [f"{FAILED} (run {kept.stem}{author})"]
    assert cluster.problems() == []


def test_a_success_and_a_job_for_other_members_leave_none(start):
    cluster = start(2, tags={"role": "web"})
    cluster.update_tags("n1", role="web")
    cluster.plugin().status = 0
    send(cluster)
    assert len(cluster.plugin().spans) == 1
    assert (history(cluster), history(cluster, "n2")) == ([], [])


def ended(status, *, seconds=1.0, timed_out=False):
    return lambda: succeed(ProcessResult(status, b"swordfish", b"", timed_out, Seconds(seconds)))


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        (ended(-9), "has failed: signal 9"),
        (
            ended(0, seconds=60, timed_out=True),
            "has failed: it was ended after its timeout of 60 s",
        ),
        (lambda: fail(FileNotFoundError("swordfish")), "has failed: it could not be started"),
        (
            lambda: fail(BlockingIOError(errno.EAGAIN, "it still runs")),
            "was not run: it still runs",
        ),
    ],
    ids=["signal", "timeout", "missing", "earlier program"],
)
def test_each_ending_has_its_words_but_no_output(start, program, expected):
    cluster = start(timeout="60s")
    cluster.plugin()._agent.run = lambda *argv, **options: program()
    send(cluster)
    assert history(cluster) == [f"job 'work' {expected}"]


def test_a_rollout_that_stops_halfway_is_found_on_the_members_that_it_has_not_reached(start):
    cluster = start(3, at_once=1, stop_on_failure=True)
    cluster.plugin().status = 0
    send(cluster, 4 * JOB_TIME)
    assert [history(cluster, name) for name in cluster.names] == [
        [],
        [FAILED],
        ["job 'work' was not run: it failed on n2"],
    ]


def test_a_request_for_a_job_that_still_runs_is_recorded(start):
    cluster = start()
    send(cluster, 1)
    send(cluster)
    assert history(cluster) == ["job 'work' was not run: it is still running", FAILED]


def test_each_requested_failure_of_a_scheduled_job_has_one_entry(start):
    cluster = start(every="1000h")
    send(cluster)
    send(cluster)
    assert (history(cluster), len(cluster.problems())) == ([FAILED, FAILED], 1)


def test_a_reload_loses_neither_a_failure_nor_a_run_that_waits_for_its_turn(start):
    cluster = start(2, at_once=1)
    send(cluster, 2)
    with cluster.errors_allowed():
        cluster.reload("runner", on=cluster.names, jobs={"work": JOB | {"timeout": "1h"}})
        cluster.run(2 * JOB_TIME)
    assert history(cluster).count(FAILED) == 1
    assert history(cluster, "n2") == ["job 'work' was not run: the plugin is stopping"]


def test_a_request_whose_id_cannot_be_stored_is_recorded(start, monkeypatch):
    cluster = start()
    authenticator = cluster.plugin()._authenticator
    monkeypatch.setattr(authenticator, "admit", lambda start: succeed("the disk is full"))
    cluster.query("run", signed("work", time=int(cluster.now)))
    assert history(cluster) == ["job 'work' was not run: the disk is full"]
