"""`keep_in_step` beside rolling deploys and containers."""

import pytest

from tests.features.failover.outside import QUORUM, Outside
from tests.plugins.containers.conftest import Host
from tests.plugins.containers.mock_engine import MockEngine
from tests.plugins.runner.container_site import ContainerSite
from tests.plugins.runner.deploy_site import Site

pytestmark = pytest.mark.slow


def mirrored(cluster, **options):
    outside = Outside()
    on = cluster.names if "quorum" in options else cluster.names[-1]
    cluster.load(outside.plugin(service="web", **options), on=on)
    cluster.run(30)
    return outside


@pytest.mark.parametrize("kind", [Site, ContainerSite])
@pytest.mark.parametrize("options", [{}, {"quorum": QUORUM}], ids=["alone", "quorum"])
def test_a_deploys_job_runs_only_while_the_outside_lacks_its_member(
    serf_cluster, tmp_path, kind, options
):
    site = kind(serf_cluster(4), tmp_path)
    outside = mirrored(site.cluster, **options)
    outside.takes = 1.5
    site.listed = lambda: " ".join(outside.names)
    assert list(site.deploy().values()) == ["done"] * 3
    assert site.runs == [("n2", "n3 n4"), ("n3", "n2 n4"), ("n4", "n2 n3")]
    assert (site.listed(), outside.overlaps) == ("n2 n3 n4", 0)


def test_a_deploy_runs_no_job_while_the_outside_fails_and_says_why(serf_cluster, tmp_path):
    site = Site(serf_cluster(4), tmp_path)
    outside = mirrored(site.cluster, quorum=QUORUM)
    outside.error = OSError("503")
    with site.cluster.errors_allowed():
        found = site.deploy()
        outside.error = None
        site.cluster.run(35)
    assert (site.runs, "503" in found["n2"]) == ([], True), found
    assert outside.names == ["n2", "n3", "n4"]


@pytest.mark.parametrize("serve_when_all_fail", [False, True])
def test_the_outside_follows_containers_and_never_gets_a_crashed_one(
    serf_cluster, serve_when_all_fail
):
    cluster, engine = serf_cluster(2, serve_when_all_fail=serve_when_all_fail), MockEngine()
    Host(cluster, engine)
    outside = mirrored(cluster, allow_empty=True)

    def after(change, *args, **options):
        change(*args, **options)
        cluster.run(4)
        return outside.names

    assert after(engine.run, "web-1", {"serfd.service": "web"}) == ["n1"]
    assert after(engine.end, "web-1", 1) == []
    assert after(engine.start, "web-1") == ["n1"]
    assert after(engine.stop, "web-1") == []
