"""What one member learns about all others, and how `serfctl status -all` prints it."""

import msgspec
import pytest

from serfd.ctl.cluster_output import cluster_faults, cluster_text
from serfd.ctl.commands.run import request
from serfd.features.status.overview.reports import LISTED_MAX
from serfd.hooks import ClusterDeploy, ClusterProblem, NodeProblem, Withdrawal
from tests.features.services.drain.conftest import Wait, site

__all__ = ["site"]

DISK = NodeProblem("file", "the disk is full", "free some space")


def status_on(site, name="n1"):
    return Wait(site.cluster, lambda progress: site.agent(name).cluster_status()).result(within=2)


def lines(status):
    text = cluster_text({**msgspec.to_builtins(status), "services": {}})
    return [" ".join(line.split()) for line in text.splitlines()]


def test_a_healthy_cluster_is_one_line(site):
    assert lines(status_on(site(3, webs=3))) == ["Cluster: no problems; 3 of 3 members answered"]


def test_equal_problems_are_one_entry_and_end_with_their_cause(site):
    site = site(3, webs=3)
    ends = [site.agent(name).report_problem(DISK) for name in ("n3", "n2")]
    site.agent("n3").report_problem(NodeProblem("key", "no key", "copy it", "error", ("n3", "n9")))
    assert lines(status := status_on(site)) == [
        "Cluster: 1 error(s), 1 warning(s); 3 of 3 members answered",
        "Error: n3: no key",
        "On n3 or n9: copy it",
        "Warning: n2, n3: the disk is full",
        "On each: free some space",
    ]
    assert cluster_faults(msgspec.to_builtins(status)) == ["1 error(s)"]
    ends[0]()
    expected = ClusterProblem("file", DISK.cause, DISK.remedy, "warning", ["n2"], [])
    assert status_on(site, "n3").problems[1:] == [expected]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_problem_of_a_plugins_own_class_is_listed_without_its_further_fields(site, own_process):
    class Numbered(NodeProblem, frozen=True):
        code: int = 0

    site = site(1, own_process=own_process)
    site.agent("n1").report_problem(Numbered("file", DISK.cause, DISK.remedy, code=28))
    assert [each.cause for each in status_on(site).problems] == [DISK.cause]


def test_an_outage_keeps_its_fields_and_is_not_crowded_out_by_warnings(site):
    site = site(2)
    for number in range(LISTED_MAX):
        site.agent("n2").report_problem(NodeProblem("file", f"disk {number} is full", "free it"))
    more = {"subject": "back\nup", "is_outage": True, "may_pass": False}
    site.agent("n2").report_problem(NodeProblem("job", "it has failed", "run it", **more))
    first = status_on(site).problems[0]
    assert (first.subject, first.is_outage, first.may_pass) == ("back\\nup", True, False)


def test_maintenance_has_its_author_and_reason_and_a_deploy_its_steps(site):
    site = site(4, webs=4)
    for name in ("n1", "n2"):
        site.agent(name).registry.set_maintenance("web", enable=True, reason="new disk")
    site.agent("n3").update_tags({"health": "maint"})
    deploy = Withdrawal(author="deploy", service="web", run="r7", job="ship", reason="no")
    site.agent("n4").registry.withdraw(deploy)
    end = site.agent("n4").report_deploy("r7", "ship", "running")
    status = status_on(site)
    assert status.deploys == [ClusterDeploy("r7", "ship", {"n4": "running"})]
    assert lines(status)[1:] == [
        "Maintenance: web on n1, n2, by an operator: new disk",
        "Maintenance: n3, by an operator: no reason given",
        "Deploy: job ship, run r7: running on n4",
    ]
    end()
    assert lines(status_on(site))[-1] == "Maintenance: web on n4, by a deploy: no"


@pytest.mark.slow
def test_a_rolling_deploy_is_listed_from_its_first_step_to_its_last(site):
    site = site(2)
    job = {"command": ["true"], "unsigned": True, "drain": "web"}
    site.cluster.load("runner", on=["n1", "n2"], jobs={"ship": job})
    site.agent("n1").user_event("run", request("ship", {}, ""), coalesce=False)
    seen = []
    for _ in range(200):
        steps = [each.steps for each in status_on(site).deploys]
        if steps not in seen[-1:]:
            seen.append(steps)
    assert [{"n1": "checking", "n2": "waiting"}] in seen
    assert [{"n2": "draining"}] in seen
    assert [] not in seen[1:-1]
    assert seen[-1] == []


def test_silent_older_and_failed_members_are_named(site):
    site = site(5, webs=2)  # the others have no daemon, and answer as Serf does
    site.cluster.update_tags("n3", health="maint")
    site.cluster.fail("n5")
    site.cluster.simulation.stop("n4")
    status = status_on(site)
    assert (status.answered, status.older, status.silent) == (2, ["n3"], ["n4"])
    assert status.failed == ["n5"]
    assert [line.split(": ")[:2] for line in lines(status)[1:]] == [
        ["Silent", "n4"], ["Failed", "n5"], ["Serf", "n3"], ["Maintenance", "n3"],
    ]  # fmt: skip
    assert cluster_faults(msgspec.to_builtins(status)) == ["1 silent member(s)"]


@pytest.mark.parametrize("count", [5, LISTED_MAX + 3])
def test_a_long_answer_arrives_whole_up_to_its_limit(site, count):
    site = site(2)
    causes = [f"{number} {'x' * 400}" for number in range(count)]
    for cause in causes:
        site.agent("n2").report_problem(NodeProblem("mine", cause, "mend it"))
    status = status_on(site)
    assert [each.cause for each in status.problems] == causes[:LISTED_MAX]
    assert status.omitted == ({"n2": 3} if count > LISTED_MAX else {})
