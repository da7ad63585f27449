"""A job's `timeout` does not end its unit, which must overwrite the work of no later run."""

import fnmatch

import pytest

from tests.plugins.runner.deploy_brakes import last_deploy
from tests.plugins.runner.recording_site import JOB, Site, causes, configure, end_soon, run

pytestmark = pytest.mark.slow

UNIT = {"command": [], "unit": "deploy@{version}-web.service"}
HUNG = ("n2", "deploy@3-web.service")


class Systemd:
    """Stands in for systemctl on all members. The unit of version 3 hangs."""

    def __init__(self):
        self.running = set()
        self.started = []

    def __call__(self, agent, argv):
        if argv[1] == "list-jobs":
            units = [unit for member, unit in self.running if member == agent.name]
            found = (unit for pattern in argv[4:] for unit in fnmatch.filter(units, pattern))
            listed = "".join(f"7 {unit} start running\n" for unit in found)
            return end_soon(agent, 0, listed.encode())
        start = agent.name, argv[-1].removesuffix(".service") + ".service"
        self.started.append(start)
        hangs = start == HUNG
        if hangs:
            self.running.add(start)
        return end_soon(agent, -15 if hangs else 0, timed_out=hangs)


@pytest.fixture
def site(serf_cluster):
    cluster = serf_cluster(4)
    with cluster.errors_allowed():
        made = Site(cluster)
        made.program = Systemd()
        yield made


def let_a_unit_hang(site, job):
    configure(site, deploy=job)
    site.deploy(2)
    site.program.started.clear()
    site.deploy(3, seconds=50)
    assert [start for start in site.program.started if start[0] == "n2"] == [HUNG]
    site.program.started.clear()


@pytest.mark.parametrize("suffix", [".service", ""])
def test_a_rollback_waits_for_it_and_says_so(site, suffix):
    let_a_unit_hang(site, JOB | UNIT | {"unit": "deploy@{version}-web" + suffix, "converge": True})
    stop = f"systemctl stop 'deploy@*-web{suffix}'"
    (problem,) = (found for found in site.problems("n2") if stop in found.remedy)
    assert (problem.due_to, problem.may_pass) == ("", False)
    site.program.running.clear()
    site.cluster.run(40)
    assert (site.program.started, causes(site)) == ([("n2", "deploy@2-web.service")], [])


@pytest.mark.parametrize("converge", [False, True])
def test_the_next_deploy_waits_for_it_and_says_so(site, converge):
    let_a_unit_hang(site, JOB | UNIT | {"converge": converge})
    site.deploy(4)
    assert site.program.started == []
    assert "deploy@*-web.service is still running" in last_deploy(site).members["n2"].text
    site.program.running.clear()
    site.cluster.run(40)
    assert site.program.started == [(name, "deploy@4-web.service") for name in site.webs]
    assert (last_deploy(site).result, causes(site)) == ("succeeded", [])


def test_a_job_without_drain_starts_no_other_unit_beside_it(site):
    let_a_unit_hang(site, UNIT | {"arguments": JOB["arguments"]})
    run(site, "deploy", 4)
    assert sorted(name for name, _ in site.program.started) == ["n3", "n4"]
    site.program.running.clear()
    run(site, "deploy", 4)
    assert ("n2", "deploy@4-web.service") in site.program.started


@pytest.mark.parametrize("way", ["restart", "reload"])
def test_such_a_job_remembers_its_unit_beyond_the_plugins_end(site, way):
    job = UNIT | {"arguments": JOB["arguments"]}
    let_a_unit_hang(site, job)
    if way == "restart":
        site.cluster.restart("n2")
    else:
        configure(site, deploy=job | {"timeout": "11m"})
    run(site, "deploy", 4)
    assert sorted(name for name, _ in site.program.started) == ["n3", "n4"]
    site.program.running.clear()
    run(site, "deploy", 4)
    assert ("n2", "deploy@4-web.service") in site.program.started


def test_a_unit_that_somebody_else_has_started_holds_up_no_such_job(site):
    configure(site, deploy=UNIT | {"arguments": JOB["arguments"]})
    run(site, "deploy", 2)
    site.program.running.add(("n2", "deploy@2-web.service"))
    site.cluster.restart("n2")
    run(site, "deploy", 4)
    assert ("n2", "deploy@4-web.service") in site.program.started
