"""A request may choose the members that run a job, and the answers say who is down."""

import json

import pytest

from plugins.runner import absentees
from serfd.client.envelopes import envelope
from serfd.ctl.deploy_progress import Deploy
from tests.plugins.http.http_clients import TOKENS, ask
from tests.plugins.runner.jobs import JOB_TIME, SECRET, Runner, answers, signed

pytestmark = pytest.mark.slow

ROLES = {"n1": "db", "n2": "web", "n3": "web", "n4": "webdb"}


@pytest.fixture
def cluster(serf_cluster):
    cluster = serf_cluster(4)
    for name, role in ROLES.items():
        cluster.update_tags(name, role=role)
    return cluster


def load(cluster, on=tuple(ROLES), **job):
    jobs = {"deploy": {"command": ["deploy"], **job}}
    cluster.load(Runner, "runner", on=on, secret=SECRET, jobs=jobs)


def request(cluster, **choice):
    return signed("deploy", time=int(cluster.now), **choice)


def run(cluster, **choice):
    return answers(cluster, request(cluster, **choice), timeout=60)


def starts(cluster):
    """Return when the program has first started, for each member on which it has."""
    spans = {name: cluster.plugin("runner", on=name).spans for name in ROLES}
    return {name: spans[name][0][0] for name in ROLES if spans[name]}


@pytest.mark.parametrize(
    ("choice", "chosen"),
    [
        ({"nodes": ["n2", "n4"]}, ["n2", "n4"]),
        ({"tags": {"role": "web"}}, ["n2", "n3"]),
        ({"tags": {"role": "web|db"}}, ["n1", "n2", "n3"]),
        ({"tags": {"role": "web"}, "nodes": ["n1", "n3"]}, ["n3"]),
    ],
)
def test_only_the_chosen_members_run_the_job_and_take_turns(cluster, choice, chosen):
    load(cluster, at_once=1)
    sent_at = cluster.now
    run(cluster, **choice)
    turns = {name: (at - sent_at) // JOB_TIME for name, at in starts(cluster).items()}
    assert turns == {name: turn for turn, name in enumerate(chosen)}


@pytest.mark.parametrize(
    "choice",
    [
        {"nodes": []},
        {"nodes": None},
        {"nodes": [""]},
        {"tags": {}},
        {"tags": None},
        {"tags": {"rack": ""}},
        {"tags": {"role": "("}},
        {"tags": dict.fromkeys("abcdefghi", ".*")},
    ],
    ids=str,
)
def test_an_empty_or_invalid_choice_is_for_nobody(cluster, choice):
    load(cluster)
    errors = [answer["error"] for answer in run(cluster, **choice).values()]
    assert [error.partition(":")[0] for error in errors] == ["refused"] * 4
    assert starts(cluster) == {}


def test_the_signature_covers_the_choice(cluster):
    load(cluster)
    altered = request(cluster, nodes=["n2"]).replace(b"n2", b"n3")
    assert answers(cluster, altered)["n3"] == {"error": "refused: its signature is wrong"}


def test_a_rolling_deploy_refuses_a_choice(cluster):
    load(cluster, drain="web")
    assert "deploys to all its members" in run(cluster, nodes=["n2"])["n2"]["error"]
    assert starts(cluster) == {}


def test_a_chosen_member_without_the_job_refuses_and_others_do_not(cluster):
    cluster.load(Runner, "runner", on=["n1", "n2"], secret=SECRET, jobs={})
    found = run(cluster, nodes=["n2"])
    assert found["n1"] == {"skipped": "it is not chosen"}
    assert found["n2"] == {"error": "refused: it has no job 'deploy'"}


def test_a_member_that_the_jobs_tags_exclude_refuses_only_if_it_is_named(cluster):
    load(cluster, tags={"role": "web"})
    assert "skipped" in run(cluster, tags={"role": ".*"})["n1"]
    assert "do not select this member" in run(cluster, nodes=["n1"])["n1"]["error"]
    assert list(starts(cluster)) == ["n2", "n3"]


def test_the_sender_can_end_the_turn_of_a_member_that_has_refused(cluster):
    load(cluster, on=["n3"], at_once=1)
    payload = request(cluster, nodes=["n2", "n3"])
    cluster.user_event("run", payload)
    cluster.run(5)
    assert not cluster.plugin("runner", on="n3").spans
    cluster.user_event("run-done", Deploy(payload, SECRET).failure_of("n2"))
    assert cluster.plugin("runner", on="n3").spans


def test_a_job_with_once_runs_only_if_its_holder_is_chosen(cluster):
    load(cluster, once=True)
    cluster.run(30)
    (holder,) = (name for name, answer in run(cluster).items() if "exit" in answer)
    other = min(ROLES.keys() - {holder})
    assert run(cluster, nodes=[other])[other]["skipped"] == f"{holder} holds it, but is not chosen"
    assert run(cluster, nodes=[holder, other])[holder]["exit"] == 0
    assert len(cluster.plugin("runner", on=holder).spans) == 2


def test_a_request_over_http_keeps_its_choice(cluster):
    load(cluster, unsigned=True)
    cluster.load("http", tokens=TOKENS)
    body = {"job": "deploy", "nodes": ["n3"]}
    assert ask(cluster, "POST", "/v1/runner/run", body, token="write").status == 202
    cluster.run(5)
    assert list(starts(cluster)) == ["n3"]


@pytest.mark.parametrize("choice", [{"nodes": ["n3", "m2"]}, {"tags": {"role": "wbe"}}], ids=str)
def test_a_mistyped_choice_over_http_is_refused(cluster, choice):
    load(cluster, unsigned=True)
    cluster.load("http", tokens=TOKENS)
    body = {"job": "deploy", **choice}
    assert ask(cluster, "POST", "/v1/runner/run", body, token="write").status == 403
    cluster.run(5)
    assert starts(cluster) == {}


def test_a_request_in_an_event_for_chosen_members_is_refused(cluster):
    load(cluster)
    cluster.user_event(envelope("run", ["n1"], None), request(cluster))
    cluster.run(5)
    assert starts(cluster) == {}
    assert "its event is for chosen members" in cluster.log


def test_the_patterns_of_unsigned_requests_have_a_budget_that_words_do_not_need(cluster):
    load(cluster, unsigned=True)

    def answer_to(tags):
        return answers(cluster, json.dumps({"job": "deploy", "tags": tags}), timeout=30)["n1"]

    costly = {tag: f"{tag}{{800}}" for tag in "abcdefgh"}
    assert "too many unsigned requests" in answer_to(costly)["error"]
    assert answer_to({"role": "db"})["exit"] == 0


@pytest.mark.parametrize(
    ("job", "choice", "absent"),
    [
        ({}, {}, ["n3", "n4"]),
        ({"tags": {"role": "web"}}, {}, ["n3"]),
        ({"tags": {"role": "db"}}, {}, None),
        ({"tags": {"role": "db|web"}}, {"tags": {"role": ".*db"}}, None),
        ({"tags": {"role": ".*"}}, {"nodes": ["n1", "n2", "n3", "n9"]}, ["n2", "n3", "n9"]),
        ({"once": True}, {}, None),
        ({"drain": "web"}, {}, None),
    ],
    ids=str,
)
def test_an_answer_names_the_members_that_would_run_the_job_but_are_down(
    cluster, job, choice, absent
):
    cluster.leave("n2")
    cluster.fail("n3")
    cluster.fail("n4")
    load(cluster, on=["n1"], **job)
    with cluster.errors_allowed():
        assert run(cluster, **choice)["n1"].get("absent") == absent


@pytest.mark.parametrize("tags", [{}, {"role": "db"}], ids=str)
def test_if_the_jobs_tags_exclude_no_chosen_member_the_sender_is_told_so(cluster, tags):
    load(cluster, tags=tags)
    assert run(cluster, tags={"role": "db"})["n1"]["needs_all_chosen"]


@pytest.mark.parametrize(
    ("pattern", "is_told"), [("db|web", True), ("db|" + "x" * absentees.TAGS_SIZE_MAX, False)]
)
def test_otherwise_the_sender_is_told_the_jobs_tags_if_they_fit(cluster, pattern, is_told):
    load(cluster, tags={"role": pattern})
    answer = run(cluster, nodes=["n1"])["n1"]
    assert answer.get("job_tags") == ({"role": pattern} if is_told else None)
    assert "needs_all_chosen" not in answer


def test_the_members_that_an_answer_has_no_room_for_are_counted(cluster, monkeypatch):
    monkeypatch.setattr(absentees, "NAMES_SIZE_MAX", len('"n2","n3",'))
    for name in "n2", "n3", "n4":
        cluster.fail(name)
    load(cluster, on=["n1"])
    answer = run(cluster)["n1"]
    assert (answer["absent"], answer["absent_total"]) == (["n2", "n3"], 3)
