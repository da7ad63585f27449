"""With `replay_on_join = "restart"`, a member catches up, but a new host runs no old event."""

import pytest
from twisted.internet.defer import Deferred

from serfd.base.errors import ConfigError
from serfd.config.load import load
from serfd.events import UserEvent
from serfd.protocol.serf.snapshot import COMPACTION_SIZE_MIN
from tests.agent.network import Network, SnapshotLines

HOST = "10.0.0.2"


class Site:
    """n1 sends the events, and n2 comes and goes."""

    def __init__(self, **settings):
        self.network = Network()
        self.sender, _ = self.network.agent("n1", "10.0.0.1")
        self.settings = {
            "replay_on_join": "restart",
            "snapshot_path": "snapshot",
            "retry_join": ["10.0.0.1"],
            **settings,
        }
        self.handled = []

    def start(self, name="n2", **changed):
        self.agent, joining = self.network.agent(name, HOST, **{**self.settings, **changed})
        self.agent.subscribe(self.note)
        Deferred.fromCoroutine(joining.in_background())
        self.network.run(10)

    def note(self, event):
        if isinstance(event, UserEvent):
            self.handled.append(event.name)

    def send(self, name):
        self.sender.user_event(name, b"", coalesce=False)
        self.network.run(20)

    def kill(self):
        self.network.fail(HOST)

    def leave(self):
        self.agent.leave()
        self.network.run(10)
        self.kill()


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, ["first", "missed"]),
        ({"replay_on_join": True}, ["old", "first", "missed"]),
        ({"replay_on_join": False}, ["first"]),
        ({"snapshot_path": ""}, ["first"]),
    ],
)
def test_a_member_gets_what_it_has_missed_but_nothing_from_before_its_time(settings, expected):
    site = Site(**settings)
    site.send("old")
    site.start()
    site.send("first")
    site.kill()
    site.send("missed")
    site.start()
    assert site.handled == expected


def test_a_restart_before_the_first_join_replays_nothing():
    site = Site()
    site.send("old")
    site.start(retry_join=["10.0.0.7"])
    site.kill()
    site.start()
    site.send("new")
    assert site.handled == ["new"]


def test_a_member_that_was_cut_off_before_its_restart_catches_up():
    site = Site(reconnect_timeout="24h")
    site.start()
    driver = site.network.drivers.pop("10.0.0.1")
    site.network.run(60)
    site.kill()
    assert "not-alive: n1" in site.network.snapshots["snapshot"].lines
    site.network.drivers["10.0.0.1"] = driver
    site.send("missed")
    site.start()
    assert site.handled == ["missed"]


@pytest.mark.parametrize("rejoin_after_leave", [False, True])
def test_a_leave_prevents_the_replay_only_until_the_member_is_back(rejoin_after_leave):
    site = Site(rejoin_after_leave=rejoin_after_leave)
    site.start()
    site.leave()
    site.send("while it had left")
    site.start()
    site.kill()
    site.send("missed")
    site.start()
    assert site.handled == ["missed"]


@pytest.mark.parametrize("retry_join", [[], ["10.0.0.7"]])
def test_a_rejoin_through_the_snapshot_replays_nothing_after_a_leave(retry_join):
    site = Site(rejoin_after_leave=True)
    site.start()
    site.leave()
    site.send("while it had left")
    site.start(retry_join=retry_join)
    site.send("new")
    assert site.handled == ["new"]


def test_a_leave_outlasts_a_compaction_of_the_snapshot():
    site = Site(rejoin_after_leave=True)
    site.start()
    site.leave()
    site.send("while it had left")
    file = site.network.snapshots["snapshot"]
    file.lines.append("#" * COMPACTION_SIZE_MIN)
    driver = site.network.drivers.pop("10.0.0.1")
    site.start()
    site.kill()
    assert max(map(len, file.lines)) < COMPACTION_SIZE_MIN
    site.network.drivers["10.0.0.1"] = driver
    site.start()
    site.send("new")
    assert site.handled == ["new"]


@pytest.mark.parametrize("restarts_before_its_join", [False, True])
@pytest.mark.parametrize("builders", [["builder"], ["n1"], ["builder", "tester"]])
def test_a_host_from_a_disk_image_runs_no_old_event(builders, restarts_before_its_join):
    site = Site()
    site.send("old")
    image = site.network.snapshots["snapshot"] = SnapshotLines(site.network)
    image.lines += [f"alive: {name} 10.0.0.9:7946" for name in builders]
    if restarts_before_its_join:
        site.start(retry_join=["10.0.0.7"])
        site.kill()
    site.start()
    site.send("first")
    site.kill()
    site.send("missed")
    site.start()
    assert site.handled == ["first", "missed"]


@pytest.mark.parametrize("way", ["snapshot", "join list"])
def test_a_container_with_its_old_volume_and_a_new_name_gets_what_it_has_missed(way):
    site = Site()
    site.send("old")
    site.start()
    site.send("first")
    site.kill()
    site.send("missed")
    if way == "snapshot":
        site.settings["retry_join"] = []
    else:
        site.network.snapshots["snapshot"].lines.append("alive: n1 10.0.0.8:7946")
    site.start("4f1c9e02ab77")
    assert site.handled == ["first", "missed"]


def test_a_renamed_container_catches_up_although_a_newcomer_answers_first():
    site = Site()
    site.send("old")
    site.start()
    site.send("first")
    site.kill()
    site.send("missed")
    site.network.agent("9b30d1c47e52", "10.0.0.3")
    site.start("4f1c9e02ab77", retry_join=["10.0.0.3", "10.0.0.1"])
    assert site.handled == ["first", "missed"]


def test_another_string_is_refused_with_the_possible_values():
    with pytest.raises(ConfigError, match='be true, false, "auto" or "restart", not the string'):
        load([], flags={"replay_on_join": "true"})
