"""Which changes of tags outlast a restart of serfd."""

from functools import partial

import pytest
from twisted.internet.task import Clock

from serfd.agent.kept_tags import DROPPED_MAX, KeptTags
from serfd.ctl.notices import tag_lifetime
from serfd.system.storage.state_file import StateFile
from tests.rpc.cluster import agent_of
from tests.threads import threads_on

CONFIGURED = {"role": "primary", "canary": "yes"}


@pytest.fixture
def start(tmp_path):
    """Returns the object of a new start, and what that start sets and deletes."""
    clock = Clock()

    def start(configured=CONFIGURED, boot="first"):
        clock.advance(0)  # the last start finishes its writes
        state_file = partial(StateFile, in_thread=threads_on(clock), clock=clock)
        kept = KeptTags(str(tmp_path), boot, state_file)
        return kept, kept.resume(configured)

    return start


def test_a_change_lasts_until_the_host_reboots(start):
    start()[0].store({"role": "standby", "version": "2"}, ["canary", "absent"])
    assert start()[1] == ({"role": "standby", "version": "2"}, ["canary"])
    assert start(boot="second")[1] == ({}, [])


def test_nothing_is_kept_where_the_boot_is_hidden(start):
    start(boot="")[0].store({"role": "standby"}, [])
    assert start(boot="")[1] == ({}, [])


def test_an_edited_tag_wins_even_after_the_edit_is_undone(start):
    start()[0].store({"role": "standby"}, [])
    assert start({**CONFIGURED, "role": "spare"})[1] == ({}, [])
    assert start()[1] == ({}, [])


def test_a_restart_keeps_a_clients_tags_but_none_that_a_plugin_has_set(serf_cluster, tmp_path):
    cluster = serf_cluster(2, state_dir=str(tmp_path), tags=CONFIGURED)
    agent = agent_of(cluster)
    by_client = {"role": "standby", "ready": "no"}
    agent.update_tags_for_client(by_client, delete=["canary"])
    cluster.run(5)
    agent.update_tags({"ready": "yes", "warm": "yes"})
    cluster.run(5)
    cluster.restart("n1")
    cluster.run(5)
    assert dict(cluster.member("n1", seen_by="n2").tags) == {"role": "standby"}


def notes(kept, current=CONFIGURED):
    return " ".join(reminder.text for reminder in kept.reminders(current))


def test_a_tag_that_a_reboot_has_dropped_is_named_until_somebody_decides(start):
    start()[0].store({"role": "standby", "rack": "7", "zone": "a"}, ["canary"])
    assert notes(start()[0]) == ""
    kept, _ = start(boot="second")
    assert "a reboot has dropped 'rack=7', 'zone=a'," in notes(kept)
    kept.store({"other": "x"}, ["zone"])
    kept, _ = start(boot="second")
    assert "a reboot has dropped 'rack=7'," in notes(kept)
    assert notes(kept, {"rack": "8"}) == ""
    kept.forget(["rack"])
    assert notes(start(boot="second")[0]) == ""


def test_only_the_latest_dropped_tags_are_remembered(start):
    for boot in range(DROPPED_MAX + 2):
        kept, _ = start(boot=f"boot {boot}")
        kept.store({f"tag{boot}": "x"}, [])
    assert list(kept.dropped) == [f"tag{boot}" for boot in range(1, DROPPED_MAX + 1)]


def test_without_a_state_a_change_lasts_until_the_restart(start):
    kept, _ = start(boot="")
    kept.store({"role": "web"}, [])
    assert kept.lifetime == "restart"


@pytest.mark.parametrize("has_tags_file", [False, True])
def test_the_agent_says_how_long_a_change_lasts(serf_cluster, tmp_path, has_tags_file):
    settings = {"tags_file": str(tmp_path / "tags.json")} if has_tags_file else {}
    agent = agent_of(serf_cluster(1, **settings))
    assert tag_lifetime(agent) == ""
    agent.update_tags_for_client({"role": "web"})
    assert ("tags_file keeps" if has_tags_file else "until the host reboots") in tag_lifetime(agent)
