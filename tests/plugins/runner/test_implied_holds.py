"""A member that has missed a deploy holds back a service that only its tags imply."""

import pytest

from serfd.hooks import hookimpl
from tests.plugins.agents import Idle
from tests.plugins.runner.recording_site import SECRET, Site

pytestmark = pytest.mark.slow


class Role:
    @hookimpl
    def first_tags(self):
        return {"role": "web"}


@pytest.mark.parametrize("implied_by", ["a rule", "a plugin's tag"])
def test_the_old_version_does_not_serve_while_the_member_waits_for_its_turn(
    serf_cluster, implied_by
):
    cluster = serf_cluster(5)
    tags = {"app": "shop"} if implied_by == "a rule" else {}
    if tags:
        cluster.load("dns", on=cluster.names, services={"web": {"tags": tags, "port": 80}})

    class ImpliedSite(Site):
        def set_up(self, name):
            cluster.load(Idle, on=name)
            if tags:
                cluster.update_tags(name, **tags)
            else:
                cluster.load(Role, on=name)
            cluster.load(self.runner, "runner", on=name, secret=SECRET, jobs=self.jobs)

    site = ImpliedSite(cluster, converge=True)
    site.miss("n3", "n4")
    for name in "n3", "n4":
        cluster.restart(name, tags=tags)
    served = []
    for _ in range(120):
        served.append(site.served().get("n4"))
        cluster.run(0.25)
    assert (1 in served, served[-1]) == (False, 2)
    assert not site.agent("n4").registry.withdrawals()
