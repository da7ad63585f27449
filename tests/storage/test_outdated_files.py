"""A stored file that an older release has not kept up is no evidence."""

import pytest

from serfd.problems import HistoryEntry
from serfd.storage.history_file import HistoryFile
from tests.plugins.agents import Idle
from tests.plugins.containers.mock_engine import SOCKET, MockEngine
from tests.plugins.test_runner_records import Site
from tests.system.processes import free_port

pytestmark = pytest.mark.slow


def has_started(state_dir, release):
    """Add a release's start to a history, after the last write of each file."""
    latest = max(path.stat().st_mtime for path in state_dir.rglob("*"))
    history = HistoryFile(state_dir / "history.sqlite")
    history.append([HistoryEntry(latest + 1e-6, "start", "", f"serfd {release} started")])
    history.close()


def go_back_and_upgrade(site, release, *names):
    for name in names:
        state_dir = site.agent(name).state_dir.parent
        site.cluster.fail(name)
        has_started(state_dir, release)
    for name in names:
        site.cluster.restart(name)


@pytest.mark.parametrize(("release", "runs"), [("0.5.0", []), ("0.6.0", [("n4", 1)])])
def test_a_new_member_installs_no_version_that_an_older_release_may_have_replaced(
    serf_cluster, release, runs
):
    site = Site(serf_cluster(3), converge=True)
    site.deploy(1)
    site.runs.clear()
    go_back_and_upgrade(site, release, *site.webs)
    site.cluster.join("n4")
    site.set_up("n4")
    site.cluster.run(15)
    assert site.runs == runs
    assert site.states()["n2"] == (("v1", "current") if runs else ("", "unknown"))


def test_a_member_that_has_forgotten_its_version_catches_up_only_with_later_deploys(serf_cluster):
    site = Site(serf_cluster(4), converge=True)
    site.deploy(1)
    site.runs.clear()
    go_back_and_upgrade(site, "0.5.0", "n4")
    site.cluster.run(15)
    assert (site.runs, site.problems("n4"), len(site.served())) == ([], [], 3)
    site.cluster.fail("n4")
    site.deploy(2)
    site.cluster.restart("n4")
    site.cluster.run(15)
    assert site.served() == dict.fromkeys(site.webs, 2)


@pytest.mark.parametrize(("release", "problems"), [("0.5.0", 0), ("0.6.0", 1)])
def test_a_job_that_an_older_release_may_have_run_is_not_missed(serf_cluster, release, problems):
    cluster = serf_cluster(2)
    state_dir = cluster.load(Idle).agent.state_dir.parent
    cluster.load("runner", jobs={"tick": {"command": ["true"], "every": "1m"}})
    cluster.run(1)
    cluster.fail("n1")
    cluster.run(60)
    has_started(state_dir, release)
    cluster.restart("n1")
    assert sum(it.kind == "job" for it in cluster.plugin("idle").agent.problems()) == problems


@pytest.mark.parametrize(
    ("release", "read"),
    [("0.3.0", []), ("0.5.0", ["alerts"]), ("0.6.0", ["alerts", "crashes", "told"])],
)
def test_the_files_of_other_plugins_are_read_only_if_they_were_kept_up(serf_cluster, release, read):
    """Each file is damaged, so that reading it sets it aside."""
    cluster, url = serf_cluster(2), f"http://127.0.0.1:{free_port()}"
    state_dir = cluster.load(Idle).agent.state_dir.parent
    for name in "containers/crashes.json", "webhook/alerts.json", "chat/told.json":
        (state_dir / name).parent.mkdir()
        (state_dir / name).write_text("damaged")
    has_started(state_dir, release)
    with cluster.errors_allowed():
        cluster.load(MockEngine().plugin(), "containers", socket=SOCKET)
        cluster.load("webhook", url=url, format="alertmanager")
        cluster.load("webhook", "chat", url=url, events=["problems"])
    assert sorted(path.stem for path in state_dir.glob("*/*.unreadable")) == read
