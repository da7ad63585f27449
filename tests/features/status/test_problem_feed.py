"""Members' own problems reach a plugin that follows them, and a well cluster pays nothing."""

import pytest

from serfd.features.status.problem_feed.beacon import QUIET_SHARE
from serfd.hooks import PASSING_TIME, MemberEvent, NodeProblem
from tests.agent.problem_plugins import Listener, Part, read

pytestmark = pytest.mark.slow

BACKUP = NodeProblem("job", "backup has failed", "run it", subject="backup", is_outage=True)


def found(cluster, listener):
    return [(it.member, it.problem.subject) for it in read(cluster, listener).problems]


@pytest.fixture
def cluster(serf_cluster):
    return serf_cluster(3)


def test_a_problem_of_a_member_without_the_plugin_arrives_and_ends_within_seconds(cluster):
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    cluster.run(2)
    assert (listener.agent.problem_followers(), found(cluster, listener)) == (["n1"], [])
    calls, end = listener.calls, part.agent.report_problem(BACKUP)
    cluster.run(2)
    assert listener.calls > calls
    assert listener.agent.has_member_problems()
    (each,) = read(cluster, listener).problems
    assert (each.member, each.problem.cause, each.due_in) == ("n2", "backup has failed", 0)
    end()
    cluster.run(2)
    assert (listener.agent.has_member_problems(), found(cluster, listener)) == (False, [])


def test_a_problem_that_has_just_ended_is_in_no_answer(cluster):
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    ends = [each.agent.report_problem(BACKUP) for each in (listener, part)]
    cluster.run(2.25)  # between two of the beacons' own readings
    assert listener.agent.has_member_problems()
    for end in ends:
        end()
    assert found(cluster, listener) == []


def test_the_signs_are_no_tag_and_no_event(cluster):
    part = cluster.load(Part, on="n2")
    before = len(cluster.heard("n3"))
    listener = cluster.load(Listener)
    part.agent.report_problem(BACKUP)
    cluster.run(3)
    assert found(cluster, listener) == [("n2", "backup")]
    assert [it for it in cluster.heard("n3")[before:] if isinstance(it, MemberEvent)] == []
    assert [dict(cluster.member(name, seen_by="n3").tags) for name in ("n1", "n2")] == [{}, {}]


def test_nothing_is_announced_without_a_listener(cluster):
    part = cluster.load(Part, on="n2")
    part.agent.report_problem(BACKUP)
    cluster.run(5)
    signs = cluster.simulation.processes["n3"].node.layer.signs
    assert signs.problems == {}
    cluster.load(Listener)
    cluster.run(3)
    assert list(signs.problems) == ["n2"]
    cluster.unload("listener")
    cluster.run(5)
    assert (signs.problems, signs.listeners) == ({}, {})


def test_a_problem_that_may_pass_is_announced_late_and_is_due_after_a_minute(cluster):
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    part.agent.report_problem(NodeProblem("file", "the disk is full", "free it"))
    cluster.run(QUIET_SHARE * PASSING_TIME - 2)
    assert not listener.agent.has_member_problems()
    cluster.run(7)
    (each,) = read(cluster, listener).problems
    assert each.due_in == pytest.approx((1 - QUIET_SHARE) * PASSING_TIME - 5, abs=1.5)


def test_a_problem_without_a_subject_keeps_its_name_when_it_is_reworded(cluster):
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")

    def report(cause):
        return part.agent.report_problem(NodeProblem("file", cause, "", may_pass=False))

    end = report("2 files are lost")
    cluster.run(2)
    end()
    report("3 files are lost")
    cluster.run(2)
    report("the log is full")
    cluster.run(2)
    assert sorted(found(cluster, listener)) == [
        ("n2", "2 files are lost"),
        ("n2", "the log is full"),
    ]


def test_a_member_that_does_not_know_the_question_is_judged_by_its_health(cluster):
    listener = cluster.load(Listener)
    cluster.update_tags("n3", health="critical")  # n3 has no daemon that could answer
    assert found(cluster, listener) == [("n3", "health")]
    cluster.update_tags("n3", health="passing")
    assert found(cluster, listener) == []


def test_a_member_that_announces_problems_and_is_silent_is_a_problem(cluster):
    listener, part = cluster.load(Listener), cluster.load(Part, on="n2")
    part.agent.report_problem(BACKUP)
    cluster.run(2)
    cluster.simulation.kill("n2")
    answers = read(cluster, listener)
    assert (answers.silent, [it.problem.kind for it in answers.problems]) == (["n2"], ["silent"])


def test_tags_that_leave_no_room_for_the_signs_are_a_problem(cluster):
    cluster.load(Listener)
    part = cluster.load(Part, on="n2")
    cluster.update_tags("n2", long="x" * 495)
    part.agent.report_problem(BACKUP)
    cluster.run(3)
    assert "tags" in [each.kind for each in part.agent.problems()]
    cluster.update_tags("n2", long=None)
    cluster.run(3)
    assert [each.kind for each in part.agent.problems()] == ["job"]


def test_a_problem_begins_anew_when_its_member_returns_even_if_nobody_has_listened(cluster):
    """A member that is cut off may find the only listener failed first, and meet it again last."""
    cluster.load(Listener)
    part = cluster.load(Part, on="n3")
    part.agent.report_problem(NodeProblem("slow", "it loses packets", "", subject="network"))
    cluster.run(5)
    cluster.unload("listener")
    cluster.run(5)
    with cluster.partition("n3"):
        cluster.run(90)
    cluster.run(5)
    listener = cluster.load(Listener)
    cluster.run(QUIET_SHARE * PASSING_TIME)
    (each,) = [it for it in read(cluster, listener).problems if it.problem.subject == "network"]
    assert each.due_in > PASSING_TIME / 2


def test_a_problem_that_has_ended_while_nobody_listened_begins_anew(cluster):
    disk = NodeProblem("file", "the disk is full", "free it", subject="disk")
    cluster.load(Listener)
    part = cluster.load(Part, on="n2")
    end = part.agent.report_problem(disk)
    cluster.run(5)
    cluster.unload("listener")
    cluster.run(5)
    end()
    cluster.run(PASSING_TIME)
    part.agent.report_problem(disk)
    listener = cluster.load(Listener)
    cluster.run(3)
    assert found(cluster, listener) == []
