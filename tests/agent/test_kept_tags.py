"""Which changes of tags outlast a restart of serfd."""

from functools import partial

import pytest
from twisted.internet.task import Clock

from serfd.agent.kept_tags import KeptTags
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
