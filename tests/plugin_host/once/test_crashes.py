"""With `once`, an event that is repeated after a crash holds later ones back, or is listed."""

import pytest

from serfd.hooks import hookimpl
from serfd.testing.virtual_daemon import VirtualDaemon

pytestmark = pytest.mark.slow


class Crashing:
    """On n1, the event `stop` fails. On n2, it ends the plugin's process the first time."""

    def __init__(self, cluster, monkeypatch):
        self.cluster, self.done, self.can_restart = cluster, [], True
        self.has_crashed = False
        children, spawn = {}, VirtualDaemon._spawn
        test = self

        def remember(daemon, *arguments):
            children[daemon.agent.name] = spawn(daemon, *arguments)
            return children[daemon.agent.name]

        class Database:
            @hookimpl
            async def start(self, agent):
                if test.has_crashed and not test.can_restart:
                    raise OSError("the lock is still there")
                await agent.sleep(4)

            @hookimpl
            async def user_event(self, agent, event):
                if event.name == "stop" and agent.name == "n1":
                    raise OSError("not here")
                if event.name == "stop" and not test.has_crashed:
                    test.has_crashed = True
                    cluster.simulation.after(0.1, children["n2"].end)
                    await agent.sleep(1e6)
                test.done.append(event.name)

        monkeypatch.setattr(VirtualDaemon, "_spawn", remember)
        cluster.load(Database, on=cluster.names, once=True, own_process=True)

    def send(self, name):
        self.cluster.simulation.user_event("n1", name, b"", coalesce=False)

    def crash(self):
        self.send("stop")
        while not self.has_crashed:
            self.cluster.simulation.pass_time(0.1)
        self.cluster.simulation.pass_time(0.2)


@pytest.fixture
def site(serf_cluster, monkeypatch):
    cluster = serf_cluster(2, own_process=True)
    with cluster.errors_allowed():
        yield Crashing(cluster, monkeypatch)
        cluster.run(1)


def test_a_member_keeps_its_turn_while_it_starts_a_new_process(site):
    site.crash()
    site.send("start")
    site.cluster.run(10)
    assert site.done == ["stop", "start"]


def test_a_member_that_cannot_start_one_holds_up_nobody_and_lists_the_event(site):
    site.can_restart = False
    site.crash()
    site.send("start")
    site.cluster.run(4)
    assert site.done == ["start"]
    site.can_restart = True
    site.cluster.run(30)
    assert site.done == ["start"]
    assert "later events have passed it" in site.cluster.log


def test_it_still_repeats_an_event_that_nothing_has_passed(site):
    site.can_restart = False
    site.crash()
    site.cluster.run(100)
    site.can_restart = True
    site.cluster.run(100)
    assert site.done == ["stop"]
