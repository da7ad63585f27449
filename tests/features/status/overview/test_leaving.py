"""An orderly leave is no problem of the cluster."""

from tests.features.services.drain.conftest import Wait, site

__all__ = ["site"]


def survey(site, name):
    return Wait(site.cluster, lambda progress: site.agent(name).cluster_status())


def test_only_the_member_that_leaves_calls_that_an_error(site):
    site = site(3, webs=3)
    site.agent("n2").leave()
    others, own = survey(site, "n1"), survey(site, "n2")
    assert others.result(within=2).problems == []
    assert [problem.kind for problem in own.result(within=2).problems] == ["left"]


def test_a_member_that_exits_during_the_survey_is_not_silent(site):
    site = site(3, webs=3)
    site.agent("n2").leave()
    while site.cluster.member("n2").status.text == "alive":
        site.cluster.run(0.001)
    assert site.cluster.member("n2").status.text == "leaving"
    site.cluster.simulation.kill("n2")
    assert survey(site, "n1").result(within=3).silent == []
