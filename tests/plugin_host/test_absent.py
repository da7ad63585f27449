"""The events of a plugin that is not loaded stay in sight, and can be skipped."""

import shutil

import pytest

from serfd.plugin_host.delivery import failed_list
from tests.features.status.overview.waiting import Client
from tests.plugin_host.dead_letters.operating import Operator, notes

BILLS = """
from pathlib import Path
from serfd.hooks import RetryLater, hookimpl, on_event

HERE = Path(__file__).parent

@hookimpl
async def start(agent):
    await agent.sleep(5 * (HERE / "slow").exists())

@on_event("deploy")
def deploy(event):
    if (HERE / "hold").exists():
        raise RetryLater(600)
    if event.text == "bad":
        raise OSError("no such release")
    with open(HERE / "seen", "a") as seen:
        print(event.text, file=seen)
"""
BROKEN = "import a_library_that_is_gone"


class Site(Operator):
    """n1 has the drop-in `bills`."""

    def __init__(self, cluster, folder):
        super().__init__(cluster, "bills")
        self.folder = folder
        self.file = folder / "bills.py"

    def reload(self, *, wait=1):
        self.cluster._hosts["n1"].daemon.agent.reload()
        self.wait(wait)

    def restart(self):
        self.cluster.restart("n1")

    def seen(self):
        return (self.folder / "seen").read_text().split()

    def warnings(self):
        return [it.subject for it in self.cluster.problems() if it.severity == "warning"]

    def unfinished(self):
        return {what: state for what, state in self.states().items() if state != "handled"}


@pytest.fixture
def site_with(serf_cluster, tmp_path, request):
    def site_with(source=BILLS, **options):
        folder = tmp_path / "plugins.d"
        folder.mkdir()
        (folder / "seen").touch()
        (folder / "bills.py").write_text(BILLS)
        settings = {"plugins": {"bills": options}} if options else {}
        state_dir = str(tmp_path / "state")
        cluster = serf_cluster(2, drop_in_dir=str(folder), state_dir=state_dir, **settings)
        allowed = cluster.errors_allowed()
        allowed.__enter__()
        request.addfinalizer(lambda: (cluster.close(), allowed.__exit__(None, None, None)))
        site = Site(cluster, folder)
        if source != BILLS:
            site.file.write_text(source)
            site.restart()
        return site

    return site_with


def switch_off(site):
    site.file.rename(site.folder / "bills.py.off")


def switch_on(site):
    (site.folder / "bills.py.off").rename(site.file)


@pytest.mark.parametrize("step", [Site.reload, Site.restart])
def test_a_removed_plugins_failure_is_a_warning_until_it_is_skipped(site_with, step):
    site = site_with()
    site.send("bad")
    site.file.unlink()
    step(site)
    assert site.warnings() == ["bills user:deploy"]
    site.skip("bad")
    assert site.warnings() == []
    site.restart()
    assert site.warnings() == []


@pytest.mark.parametrize("step", [Site.reload, Site.restart])
def test_a_removed_plugins_waiting_events_are_listed_and_run_when_it_is_back(site_with, step):
    site = site_with(durable=True)
    (site.folder / "hold").touch()
    site.send("v1", "v2", "v3")
    switch_off(site)
    step(site)
    site.wait(20)
    assert site.unfinished() == dict.fromkeys(["v1", "v2", "v3"], "waiting")
    assert site.rows()["v1"]["waits_for"] == "its plugin, which is not loaded"
    assert (site.cluster.problems(), notes(site)) == ([], [])
    assert site.skip("v2")["Warnings"] == []
    (site.folder / "hold").unlink()
    switch_on(site)
    step(site)
    site.wait(10)
    assert site.seen() == ["v1", "v3"]


def test_a_drop_in_that_a_reload_refuses_keeps_all_its_events_listed(site_with):
    site = site_with(durable=True)
    (site.folder / "hold").touch()
    site.send("v1")
    site.file.chmod(0o666)
    site.reload(wait=20)
    site.send("v2")
    assert site.unfinished() == {"v1": "waiting", "v2": "failed"}
    site.restart()
    assert site.unfinished() == {"v1": "waiting", "v2": "failed"}
    (site.folder / "hold").unlink()
    site.file.chmod(0o644)
    site.reload(wait=10)
    assert (site.seen(), site.unfinished(), site.cluster.problems()) == (["v1", "v2"], {}, [])


def test_a_durable_drop_in_gets_the_events_of_its_absence_before_newer_ones(site_with):
    site = site_with(BROKEN, durable=True)
    site.send("v1")
    (site.folder / "slow").touch()
    site.file.write_text(BILLS)
    site.reload()
    site.send("v2", wait=10)
    assert site.seen() == ["v1", "v2"]


@pytest.mark.parametrize("step", [Site.reload, Site.restart])
def test_a_mended_drop_in_keeps_only_the_missed_events_that_it_handles(site_with, step):
    site = site_with(BROKEN)
    site.send("v1")
    site.send("cache", name="purge")
    site.file.write_text(BILLS)
    step(site)
    assert (site.unfinished(), site.warnings()) == ({"v1": "failed"}, ["bills user:deploy"])
    site.retry("v1")
    assert (site.seen(), site.warnings()) == (["v1"], [])


def test_the_result_of_a_drop_in_that_is_not_loaded_is_unknown(site_with):
    site = site_with(BROKEN)
    assert Client(site.cluster).wait().states["n1"] == "unknown"


@pytest.mark.parametrize("is_mended", [True, False])
def test_a_flood_that_the_drop_in_does_not_want_leaves_nothing(site_with, monkeypatch, is_mended):
    monkeypatch.setattr(failed_list, "FAILED_MAX", 3)
    site = site_with(BROKEN)
    site.send(*"abcde", name="purge")
    site.file.write_text(BILLS) if is_mended else site.file.unlink()
    site.reload()
    site.restart()
    assert (site.cluster.problems(), notes(site)) == ([], [])


def test_a_flood_does_not_push_out_the_event_that_the_drop_in_wants(site_with, monkeypatch):
    monkeypatch.setattr(failed_list, "FAILED_MAX", 3)
    site = site_with(BROKEN)
    site.send("v1")
    site.send(*"abcde", name="purge")
    site.file.write_text(BILLS)
    site.reload()
    assert site.unfinished() == {"v1": "failed"}


def test_a_broken_drop_in_without_durable_stores_no_payload(site_with, tmp_path):
    site = site_with(BROKEN, durable=False)
    site.send("v1")
    assert site.unfinished() == {"v1": "failed"}
    assert not list(tmp_path.glob("state/**/mailbox.sqlite"))


def test_a_removed_plugins_folder_can_be_deleted(site_with, tmp_path):
    site = site_with()
    site.send("bad")
    site.file.unlink()
    site.reload()
    shutil.rmtree(tmp_path / "state/bills")
    site.wait(300)
    site.restart()
    assert (site.warnings(), (tmp_path / "state/bills").exists()) == ([], False)


@pytest.mark.parametrize("step", [Site.reload, Site.restart])
def test_a_skip_needs_no_warning_once_the_folder_is_deleted(site_with, tmp_path, step):
    site = site_with()
    site.send("bad")
    site.file.unlink()
    step(site)
    shutil.rmtree(tmp_path / "state/bills")
    assert site.skip("bad")["Warnings"] == []
    assert (site.warnings(), (tmp_path / "state/bills").exists()) == ([], False)


def test_a_backup_of_a_plugins_folder_is_no_removed_plugin(site_with, tmp_path):
    site = site_with()
    site.send("bad")
    site.cluster.fail("n1")
    shutil.copytree(tmp_path / "state/bills", tmp_path / "state/bills.bak")
    site.restart()
    assert site.warnings() == ["bills user:deploy"]


def test_a_warnings_filter_takes_no_event_that_is_only_in_a_note(site_with):
    for_all_events = BILLS.replace('@on_event("deploy")\ndef deploy', "@hookimpl\ndef user_event")
    site = site_with(for_all_events)
    site.send("bad")
    site.file.write_text(BROKEN)
    site.restart()
    site.send("cache", name="purge")
    site.file.write_text(for_all_events)
    site.reload()
    assert site.warnings() == ["bills user"]
    (command,) = site.cluster._agent_of("n1").plugin_host.deliveries_commands("bills")
    site.cluster._wait.coroutine(command.change("skip", "user", "", force=False))
    assert site.unfinished() == {"bad": "skipped", "cache": "failed"}
