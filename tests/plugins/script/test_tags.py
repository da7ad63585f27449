"""With `resync_members`, slow or failing scripts end up with the tags that a member has."""

import pytest
from twisted.internet.task import deferLater

from serfd.testing.virtual_machine import VirtualAgent
from tests.plugins.script.script_host import result

HANDLERS = ["member-join,member-update=set", "member-leave,member-failed=remove"]


class Scripts:
    """Notes each run for n2 with the member's role. A script fails while it is in `broken`."""

    def __init__(self):
        self.calls, self.broken, self.seconds = [], set(), 10

    def run(self, agent, argv, *, env, stdin, **_):
        fails = argv[-1] in self.broken
        event = env["SERF_EVENT"].removeprefix("member-")
        for name, _, role, _ in (line.split("\t") for line in stdin.decode().splitlines()):
            if name == "n2":
                self.calls.append(f"{event} {role}{' fails' if fails else ''}")
        return deferLater(agent.reactor, self.seconds, result, int(fails))


@pytest.fixture
def scripts(monkeypatch):
    scripts = Scripts()
    monkeypatch.setattr(VirtualAgent, "run", lambda *args, **kwargs: scripts.run(*args, **kwargs))
    return scripts


def test_an_update_long_ago_does_not_make_up_for_a_failed_leave(serf_cluster, scripts):
    cluster = serf_cluster(2)
    cluster.load("script", handlers=HANDLERS, resync_members=True)
    cluster.run(30)
    cluster.update_tags("n2", role="a")
    cluster.run(30)
    cluster.leave("n2")
    cluster.restart("n2", tags={"role": "b"})
    cluster.run(100)
    scripts.broken.add("remove")
    with cluster.errors_allowed():
        cluster.leave("n2")
        cluster.restart("n2", tags={"role": "a"})
        cluster.run(200)
    assert scripts.calls[-3:] == ["leave b fails", "join a", "update a"]


def test_a_repeated_leave_does_not_repeat_an_update_that_has_succeeded(serf_cluster, scripts):
    scripts.seconds = 0
    cluster = serf_cluster(2)
    handlers = ["member-join=add", "member-leave=remove", "member-update=note", "member-update=set"]
    cluster.load("script", handlers=handlers, resync_members=True)
    scripts.broken |= {"remove", "set"}
    with cluster.errors_allowed():
        cluster.leave("n2")
        cluster.restart("n2", new_address=True)
        cluster.update_tags("n2", role="a")
        cluster.run(200)
    assert scripts.calls.count("update a fails") > 1
    assert scripts.calls.count("update a") == 1


def test_after_a_restart_the_leave_at_an_old_address_has_the_last_tags(serf_cluster, scripts):
    cluster = serf_cluster(3)
    cluster.update_tags("n2", role="a")
    handlers = ["member-join=add", "member-leave=remove", "member-update=note"]
    cluster.load("script", handlers=handlers, resync_members=True)
    cluster.run(30)
    scripts.broken.add("note")
    with cluster.errors_allowed():
        for role in "ba":
            cluster.update_tags("n2", role=role)
            cluster.run(15)
        cluster.stop("n1")
        cluster.restart("n2", new_address=True, tags={"role": "a"})
        scripts.broken.clear()
        cluster.restart("n1")
        cluster.run(200)
    assert [each for each in scripts.calls if each.startswith("leave")] == ["leave a"]


def test_a_join_that_a_leave_has_overtaken_keeps_its_tags_recorded(serf_cluster, scripts):
    scripts.seconds = 60
    cluster = serf_cluster(3, coalesce_period="10s", quiescent_period="10s")
    cluster.update_tags("n2", role="a")
    cluster.load("script", handlers=HANDLERS, resync_members=True)
    cluster.simulation.update_tags("n2", {"role": "b"})  # does not wait, so the leave absorbs it
    cluster.leave("n2")
    cluster.restart("n2", tags={"role": "b"})
    cluster.run(400)
    assert scripts.calls == ["join a", "leave b", "join b"]
