"""The warning of `serfctl status` about a change for which a hook has failed."""

import pytest

pytestmark = pytest.mark.usefixtures("both_modes")

PAGER = """
import json
from serfd.hooks import RetryLater, hookimpl

class Plugin:
    fault = ""

    @hookimpl
    def member_join(self): ...

    @hookimpl
    def member_failed(self, agent):
        self.called_at = agent.wall_clock()
        if self.fault == "postpone":
            raise RetryLater(1000)
        if self.fault:
            json.loads("{")
"""


@pytest.fixture
def file(tmp_path):
    (tmp_path / "pager.py").write_text(PAGER)
    return tmp_path / "pager.py"


def subjects(cluster):
    return [problem.subject for problem in cluster.problems() if problem.kind == "plugin"]


def lose_a_member(cluster, pager, fault):
    pager.fault = fault
    with cluster.errors_allowed():
        cluster.fail("n3")


@pytest.mark.parametrize("durable", [False, True])
def test_the_first_loss_is_a_warning_until_the_same_hook_succeeds(serf_cluster, file, durable):
    cluster = serf_cluster(3)
    pager = cluster.load(file, durable=durable)
    assert subjects(cluster) == []
    lose_a_member(cluster, pager, "raise")
    cluster.restart("n3")
    [problem] = cluster.problems()
    assert (problem.subject, problem.severity) == ("pager member-failed", "warning")
    assert "member_failed('n3'): JSON" in problem.cause
    assert "pager.py:17" in problem.cause
    lose_a_member(cluster, pager, "")
    assert subjects(cluster) == []


@pytest.mark.parametrize(
    ("fault", "options"), [("raise", {"resync_members": True}), ("postpone", {})]
)
def test_an_event_that_is_made_up_for_or_postponed_has_not_failed(
    serf_cluster, file, fault, options
):
    cluster = serf_cluster(3)
    pager = cluster.load(file, **options)
    lose_a_member(cluster, pager, fault)
    assert pager.called_at
    assert "pager member-failed" not in subjects(cluster)
    pager.fault = ""


def test_an_event_that_is_still_repeated_asks_for_no_retry(serf_cluster, file):
    cluster = serf_cluster(3)
    pager = cluster.load(file, event_retries=99)
    lose_a_member(cluster, pager, "raise")
    [problem] = cluster.problems()
    assert "trying again" in problem.remedy
    assert "-retry" not in problem.remedy
    assert problem.may_pass  # so a repeat that succeeds within a minute raises no alert
    pager.fault = ""
    cluster.run(60)
    assert subjects(cluster) == []


def test_an_event_asks_for_a_retry_when_its_repeats_are_used_up(serf_cluster, file):
    cluster = serf_cluster(3)
    lose_a_member(cluster, cluster.load(file, event_retries=1), "raise")
    with cluster.errors_allowed():
        cluster.run(5)
    [problem] = cluster.problems()
    assert "-retry member-failed pager" in problem.remedy
