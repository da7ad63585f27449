"""A problem that follows from another names it, and is listed beneath it."""

import pytest

from serfd.base.problems import Causes
from serfd.features.status.problem_feed.beacon import AgedProblem, digest_of
from serfd.hooks import PASSING_TIME, NodeProblem
from tests.agent.problem_plugins import Listener, Part, read
from tests.agent.status_lines import status_lines

DISK = NodeProblem("disk", "/var is full", "free it", subject="/var")


def problem(subject="x", due_to="disk /var", **more):
    return NodeProblem(
        "file", f"cannot write {subject}", "", subject=subject, due_to=due_to, **more
    )


@pytest.mark.parametrize(
    ("listed", "asked", "is_explained"),
    [
        ([DISK], problem(), True),
        ([], problem(), False),
        ([DISK], problem(due_to=""), False),
        ([DISK], problem(due_to="disk /srv"), False),
        ([DISK], problem(is_outage=True), False),
        ([problem("y", "", is_outage=True)], problem(due_to="file y", is_outage=True), True),
        ([problem("y", "file x")], problem("x", "file y"), False),
        ([], problem("x", "file x"), False),
    ],
)
def test_only_a_listed_cause_that_is_as_severe_explains_a_problem(listed, asked, is_explained):
    assert Causes([*listed, asked]).explain(asked) is is_explained


def test_the_digest_tells_a_new_cause_and_is_fixed_without_one():
    def digest(due_to):
        return digest_of([AgedProblem(problem(due_to=due_to), 0.0)])

    assert digest("") == "39d83bf8" != digest("disk /var")


@pytest.mark.slow
def test_status_shows_a_problem_beneath_its_cause_and_alone_without_that(serf_cluster):
    cluster = serf_cluster(3, fail_after="2s")
    part = cluster.load(Part, on="n2")
    part.agent.report_problem(problem())
    end = part.agent.report_problem(DISK)
    cluster.fail("n3")
    cluster.run(10)
    (unwatched,) = cluster.problems(on="n1")
    assert unwatched.subject == "fail_after is not in effect: too few watchers"  # a released label
    assert status_lines(cluster, part) == [
        "Failed: n3: out of service; check the host and start serfd on it; "
        "if it is gone for good, serfctl force-leave n3",
        f"as a result, on n1, n2: {unwatched.cause}",
        "Warning: n2: /var is full",
        "On n2: free it",
        "as a result, on n2: cannot write x",
    ]
    end()
    part.agent.force_leave("n3")
    cluster.run(10)
    assert status_lines(cluster, part)[:3] == [
        f"Warning: n1, n2: {unwatched.cause}",
        f"On each: {unwatched.remedy}",
        "Warning: n2: cannot write x",
    ]


@pytest.mark.slow
@pytest.mark.parametrize("has_check", [False, True])
def test_a_shortage_stands_beneath_the_row_that_tells_of_its_instance(serf_cluster, has_check):
    cluster = serf_cluster(3, expected_instances={"web": 2})
    part = cluster.load(Part)
    cluster.set_service("n2", "web", port=80)
    if has_check:
        cluster.set_service("n3", "web", "critical", port=80)
    else:
        cluster.update_tags("n3", role="web", health="critical")
    cluster.run(2 * PASSING_TIME)
    cause, _, result, *_ = status_lines(cluster, part)
    assert "n3" in cause
    assert "is critical" in cause
    assert result.startswith("as a result")
    assert result.endswith("web has 1 of 2 expected instances")


@pytest.mark.slow
def test_a_problem_that_has_lost_its_cause_gets_time_to_end(serf_cluster):
    cluster = serf_cluster(3)
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    end = part.agent.report_problem(problem())
    cluster.run(PASSING_TIME + 5)
    assert [(it.problem.due_to, it.due_in) for it in read(cluster, listener).problems] == [
        ("disk /var", 0)
    ]
    end()
    part.agent.report_problem(problem(due_to=""))
    cluster.run(PASSING_TIME / 2)
    (each,) = read(cluster, listener).problems
    assert each.due_in > PASSING_TIME / 3


@pytest.mark.slow
def test_what_a_member_found_while_it_was_cut_off_gets_time_to_end(serf_cluster):
    cluster = serf_cluster(4)
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    with cluster.partition("n2"):
        part.agent.report_problem(problem(due_to=""))
        cluster.run(3 * PASSING_TIME)
    cluster.run(PASSING_TIME / 2)
    (each,) = read(cluster, listener).problems
    assert each.due_in > 0
