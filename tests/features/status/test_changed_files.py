"""`serfctl status` has a note while a file of [from_file] has a value that serfd does not use."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from serfd.config.load import load
from serfd.features.status.changed_files import LOOK_TIME_MAX, LOOKS_MAX
from serfd.rpc.server import commands_of


@pytest.fixture
def cluster(serf_cluster, tmp_path):
    """A member that has a tag from the file `role`, and its RPC token from the file `token`."""
    (tmp_path / "role").write_text("web\n")
    (tmp_path / "token").write_text("one\n")
    (tmp_path / "a.toml").write_text('from_file = {tags.role = "role", rpc_auth = "token"}')
    cluster = serf_cluster(1)
    reload(cluster, tmp_path)
    return cluster


def reload(cluster, folder):
    async def apply():
        change = await cluster._hosts["n1"].daemon.prepare_reload(load([folder]))
        await change()

    Deferred.fromCoroutine(apply())
    cluster.run(1)


def ask(cluster):
    """Return a list that gets the notes of a status when its reply comes."""
    replies = []
    session = SimpleNamespace(agent=cluster._agent_of("n1"), sees_payloads=True)
    asking = Deferred.fromCoroutine(commands_of(session.agent)["problems"].function(session))
    asking.addCallback(lambda body: [note["text"] for note in body.get("Reminders", ())])
    asking.addBoth(replies.append)
    cluster.run(0)
    return replies


def test_a_new_value_is_named_until_the_reload_and_is_no_problem(cluster, tmp_path):
    role = tmp_path / "role"
    role.write_text("db")
    assert ask(cluster) == [[f"{role} has a new value for tags.role; run serfctl reload to use it"]]
    assert not cluster.problems()
    assert cluster.member("n1").tags["role"] == "web"
    reload(cluster, tmp_path)
    assert ask(cluster) == [[]]
    assert cluster.member("n1").tags["role"] == "db"


def test_a_setting_that_no_reload_applies_needs_a_restart(cluster, tmp_path):
    token = tmp_path / "token"
    token.write_text("two")
    assert ask(cluster) == [[f"{token} has a new value for rpc_auth; restart serfd to use it"]]


def test_a_removed_file_and_one_with_the_same_value_get_no_note(cluster, tmp_path):
    (tmp_path / "role").write_bytes(b"web\r\n")
    (tmp_path / "token").unlink()
    assert ask(cluster) == [[]]


def test_only_a_status_reads_the_files_and_a_hanging_disk_takes_few_threads(cluster, monkeypatch):
    looks = []

    def hang(*_):
        looks.append(Deferred())
        return looks[-1]

    monkeypatch.setattr(cluster._agent_of("n1"), "in_thread", hang)
    cluster.run(120)
    assert not looks
    for _ in range(LOOKS_MAX + 2):
        replies = ask(cluster)
        cluster.run(LOOK_TIME_MAX + 0.1)
        assert replies == [[]]
    assert len(looks) == LOOKS_MAX
    looks[0].callback([])
    ask(cluster)
    assert len(looks) == LOOKS_MAX + 1
