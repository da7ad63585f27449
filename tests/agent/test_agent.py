"""The interface of the agent to RPC and plugins, without sockets."""

import re
from pathlib import Path
from random import Random
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IResolutionReceiver
from twisted.internet.task import Clock

from serfd import __version__
from serfd.agent.agent import Agent
from serfd.agent.host_link import NoHost
from serfd.base.errors import CommandError, JoinFailed
from serfd.base.limits import EVENT_LINES_BURST
from serfd.config.settings import Config
from serfd.events import Event, MemberEvent, Status, UserEvent
from serfd.protocol.serf.node import Node
from serfd.protocol.wire.sealing import Keyring
from serfd.system.net.driver import Driver
from serfd.system.storage.tags_file import load_tags
from tests.agent.outcomes import outcome
from tests.plugins.agents import agent_in
from tests.threads import answer_lookup


class Reactor(Clock):
    """Virtual time; every name but `nowhere` resolves, and connections are refused."""

    def __init__(self) -> None:
        super().__init__()
        self.nameResolver = self

    def resolveHostName(self, receiver: IResolutionReceiver, name: str) -> None:
        answer_lookup(self, receiver, name, [] if name == "nowhere" else ["10.0.0.2"])

    def connectTCP(self, host: str, port: int, factory: Any, timeout: float) -> Any:
        from twisted.internet.error import ConnectionRefusedError
        from twisted.python.failure import Failure

        self.callLater(0, factory.clientConnectionFailed, None,
                       Failure(ConnectionRefusedError(111)))  # fmt: skip


class Udp:
    def write(self, data: bytes, to: tuple[str, int]) -> None:
        """Drop it."""


def start_agent(**settings: Any) -> tuple[Agent, Reactor]:
    config = Config(**settings)
    reactor = Reactor()
    node = Node(
        config, name="n1", addr=b"\x0a\0\0\1", port=7946, keyring=Keyring(), now=0.0,
        rng=Random(1), nonce=lambda: bytes(12),
    )  # fmt: skip
    driver = Driver(node, reactor)
    agent = Agent(config, node, driver, reactor, port=7946, shut_down=driver.stop)
    driver.start(Udp(), agent.publish, is_ipv6=False)  # type: ignore[arg-type]
    return agent, reactor


def test_a_join_without_an_answer_reports_real_agents_errors() -> None:
    agent, reactor = start_agent()
    joined = agent.join(["10.0.0.2:1", "nowhere", "/x", "a:b"])
    reactor.advance(0.1)
    error = outcome(joined)
    assert isinstance(error, JoinFailed)
    assert str(error) == (
        "4 errors occurred:\n"
        "\t* Failed to resolve nowhere: lookup nowhere: no such host\n"
        "\t* Failed to resolve /x: empty node name provided\n"
        "\t* Failed to resolve a:b: address 'a:b': 'b' is not a port, expected 0 to 65535\n"
        "\t* Failed to join 10.0.0.2: dial tcp 10.0.0.2:1: connect: connection refused\n\n"
    )


def test_a_join_without_addresses_returns_zero() -> None:
    agent, _ = start_agent()
    assert outcome(agent.join([])) == 0


def test_every_listener_receives_every_event_until_it_unsubscribes() -> None:
    agent, reactor = start_agent()
    received: dict[str, list[Event]] = {"a": [], "b": []}
    unsubscribe = agent.subscribe(received["a"].append)
    agent.subscribe(received["b"].append)
    agent.update_tags({"x": "1"}).addErrback(lambda _: None)
    unsubscribe()
    unsubscribe()  # a second call does nothing
    agent.update_tags({"x": "2"}).addErrback(lambda _: None)
    reactor.advance(1)
    assert [len(events) for events in received.values()] == [1, 2]
    assert all(isinstance(event, MemberEvent) for event in received["b"])
    assert dict(agent.tags) == {"x": "2"}


@pytest.mark.slow
def test_a_flood_of_events_is_cut_short_in_the_log_and_so_are_long_names(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO")
    agent, reactor = start_agent()
    agent.publish(UserEvent(1, "x" * 9000, b"", coalesce=False))
    assert caplog.messages[-1] == "Received event: user-event: " + "x" * 127 + "…"
    event = UserEvent(1, "forged", b"", coalesce=False)
    for _ in range(int(EVENT_LINES_BURST) + 6):
        agent.publish(event)
    lines = len(caplog.records)
    agent.publish(event)
    assert len(caplog.records) == lines
    reactor.advance(1.0)
    agent.publish(UserEvent(1, "real", b"", coalesce=False))
    assert caplog.messages[-1] == "Received event: user-event: real (8 more suppressed)"


def test_members_are_found_by_name_and_counted_by_status() -> None:
    agent, reactor = start_agent()
    (me,) = agent.members()
    assert agent.member("n1") == me
    assert agent.member("n2") is None
    assert agent.status_counts() == {Status.ALIVE: 1}
    assert agent.status_counts()[Status.FAILED] == 0
    agent.leave().addErrback(lambda _: None)
    assert agent.status_counts() == {Status.LEAVING: 1}
    reactor.advance(10)


def test_a_command_with_invalid_arguments_fails() -> None:
    agent, _ = start_agent()
    error = outcome(agent.update_tags({"x": "y" * 600}))
    assert isinstance(error, CommandError)
    assert "512" in str(error)


def test_tags_are_stored_when_their_command_ends(serf_cluster, tmp_path: Path) -> None:
    file = tmp_path / "tags.json"
    cluster = serf_cluster(2, tags_file=file)
    agent = agent_in(cluster)
    in_the_file: list[dict[str, str]] = []
    for tags, delete in ({"a": "1", "b": "2"}, []), ({"c": "3"}, ["a"]):
        updated = agent.update_tags(tags, delete=delete)
        updated.addCallback(lambda _: in_the_file.append(load_tags(str(file))))
        cluster.run(1)
    assert in_the_file == [{"a": "1", "b": "2"}, {"b": "2", "c": "3"}]
    assert dict(agent.tags) == {"b": "2", "c": "3"}
    assert file.stat().st_mode & 0o777 == 0o600


def test_tags_that_are_too_long_change_nothing(serf_cluster, tmp_path: Path) -> None:
    file = tmp_path / "tags.json"
    cluster = serf_cluster(1, tags_file=file)
    agent = agent_in(cluster)
    agent.update_tags({"a": "1"})
    cluster.run(1)
    assert str(outcome(agent.update_tags({"a": "x" * 600}))) == (
        "Encoded length of tags exceeds limit of 512 bytes"
    )
    assert dict(agent.tags) == load_tags(str(file)) == {"a": "1"}


def test_tags_can_be_checked_without_changing_them() -> None:
    agent, _ = start_agent(tags={"a": "x" * 400})
    agent.check_tags({"b": "y" * 400}, delete=["a"])
    with pytest.raises(CommandError, match="Encoded length of tags exceeds limit of 512 bytes"):
        agent.check_tags({"b": "y" * 400})
    assert dict(agent.tags) == {"a": "x" * 400}


def test_the_room_for_tags_is_exact() -> None:
    agent, _ = start_agent(tags={"a": "x" * 400})
    room = agent.tags_room({"b": ""})
    agent.check_tags({"b": "y" * (room - 2)})  # from 32 bytes on, a length takes more bytes
    assert agent.tags_room({"b": "y" * (room - 2)}) == 0
    assert agent.tags_room({"b": "y" * room}) == -2
    assert agent.tags_room({"b": "y" * 400}) < 0 < agent.tags_room({"b": "y" * 400}, delete=["a"])
    with pytest.raises(CommandError):
        agent.check_tags({"b": "y" * (room - 1)})


def test_a_leave_finishes_and_a_stopped_agent_rejects_commands() -> None:
    agent, reactor = start_agent()
    left = agent.leave()
    reactor.advance(0.1)
    assert outcome(left) is None
    assert [member.status.text for member in agent.members()] == ["left"]
    agent.shut_down()
    assert isinstance(outcome(agent.leave()), CommandError)


class PreparingHost(NoHost):
    def __init__(self, prepare) -> None:
        self.prepare_leave = lambda outwaits_calls: prepare()


def test_a_leave_begins_when_the_plugins_are_prepared() -> None:
    agent, reactor = start_agent()
    prepared: list[Deferred[None]] = []

    def prepare() -> Deferred[None]:
        prepared.append(Deferred())
        return prepared[-1]

    agent.plugin_host = PreparingHost(prepare)
    left = agent.leave()
    reactor.advance(10)
    assert agent.status_counts() == {Status.ALIVE: 1}
    prepared[0].callback(None)
    assert agent.status_counts() == {Status.LEAVING: 1}
    reactor.advance(10)
    assert outcome(left) is None
    assert outcome(agent.leave()) is None
    assert len(prepared) == 1


def test_a_second_leave_ends_the_wait_for_the_plugins() -> None:
    agent, reactor = start_agent()
    agent.plugin_host = PreparingHost(Deferred)
    first = agent.leave()
    assert str(outcome(agent.leave())) == "Leave already in progress"
    reactor.advance(10)
    assert outcome(first) is None


def test_a_leave_goes_on_when_its_caller_gives_up() -> None:
    agent, reactor = start_agent()
    prepared: Deferred[None] = Deferred()
    agent.plugin_host = PreparingHost(lambda: prepared)
    left = agent.leave().addErrback(lambda _: None)
    left.cancel()
    prepared.callback(None)
    reactor.advance(10)
    assert agent.status_counts() == {Status.LEFT: 1}


@pytest.mark.parametrize(
    ("spec", "shown"),
    [
        ("query:load=uptime", {"query:load": "uptime"}),
        ("member-join,member-leave=x.sh", {"member-join:": "x.sh", "member-leave:": "x.sh"}),
        ("all.sh", {"*:": "all.sh"}),
        ("=all.sh", {"*:": "all.sh"}),
        ("user:deploy=a=b", {"user:deploy": "a=b"}),
    ],
)
def test_stats_show_event_handlers_as_serf_does(spec: str, shown: dict[str, str]) -> None:
    agent, _ = start_agent(event_handlers=[spec])
    assert agent.stats()["event_handlers"] == shown


def test_stats_have_serfs_sections_and_contain_only_strings() -> None:
    agent, _ = start_agent(tags={"role": "web"})
    stats = agent.stats()
    assert list(stats) == ["agent", "runtime", "serf", "tags", "event_handlers"]
    assert list(stats["agent"]) == ["name", "version", "started"]
    assert stats["agent"]["name"] == "n1"
    assert stats["agent"]["version"] == __version__
    assert re.fullmatch(r"20\d\d-\d\d-\d\dT\d\d:\d\d:\d\dZ", stats["agent"]["started"])
    assert stats["tags"] == {"role": "web"}
    assert all(isinstance(v, str) for section in stats.values() for v in section.values())
    assert {"members", "failed", "left", "health_score", "member_time", "encrypted"} <= set(
        stats["serf"]
    )
