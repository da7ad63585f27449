"""Nodes inside applications: their events, and how they meet, fail, leave and give up."""

import asyncio
import logging
from collections.abc import Awaitable, Mapping
from random import Random
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from serfd import tx
from serfd.agent.answers import as_deferred
from serfd.agent.mailbox import MAILBOX_SIZE, Lost
from serfd.agent.view.selection import Selection
from serfd.base.errors import CommandError, ConfigError, SerfdError
from serfd.config.settings import Config
from serfd.events import Member, MemberEvent, MemberEventKind, Query, Status, UserEvent
from serfd.features.embedding import _OF_THE_DAEMON, QUERIES_MAX, ClusterEvent, Events
from serfd.features.services.withdrawals import Withdrawal
from serfd.sim.faults import Kind, draw_faults
from serfd.system.net.asyncio_reactor import AsyncioReactor
from tests.virtual_loop import run, until

# Events


def reading(events: Events, found: list[ClusterEvent]) -> Deferred[None]:
    """Read events into `found`; fires when there will be no more."""

    async def reads() -> None:
        async for event in events:
            found.append(event)

    return Deferred.fromCoroutine(reads())


def read(events: Events) -> list[ClusterEvent]:
    """Return everything that waits."""
    found: list[ClusterEvent] = []
    _ = reading(events, found)
    return found


def user_event(number: int) -> UserEvent:
    return UserEvent(number, "deploy", b"", coalesce=False)


def query(number: int) -> Query:
    return Query(number, number, "load", b"", "n2", 0.0)


def test_a_slow_reader_learns_how_many_user_events_are_lost(
    caplog: pytest.LogCaptureFixture,
) -> None:
    events = Events(as_deferred)
    for number in range(MAILBOX_SIZE + 10):
        events.put(user_event(number))
    first, *others = read(events)
    assert first == Lost(10)
    assert others == [user_event(number) for number in range(10, MAILBOX_SIZE + 10)]
    assert events.lost == 10
    assert caplog.text.count("The application reads events too slowly") == 1


def test_a_slow_reader_still_learns_the_last_change_of_each_member() -> None:
    events = Events(as_deferred)
    kinds = (MemberEventKind.JOIN, MemberEventKind.FAILED)
    for change in range(5000):
        name = f"n{change % 7}"
        member = Member(name, bytes(4), 7946, {"n": str(change)}, Status.ALIVE, bytes(6))
        events.put(MemberEvent(kinds[change // 7 % 2], (member,)))
    last: dict[str, str] = {}
    for event in read(events):
        assert isinstance(event, MemberEvent)
        last |= {member.name: member.tags["n"] for member in event.members}
    assert sorted(last.values()) == [str(change) for change in range(4993, 5000)]
    assert events.lost == 0


def test_queries_come_first_and_the_oldest_are_dropped() -> None:
    events = Events(as_deferred)
    events.put(user_event(1))
    for number in range(QUERIES_MAX + 3):
        events.put(query(number))
    found = read(events)
    assert found == [*(query(number) for number in range(3, QUERIES_MAX + 3)), user_event(1)]
    assert events.lost == 3


# Nodes, on virtual time


class Nodes:
    """Embedded nodes of one test on one loop."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.reactor = AsyncioReactor(self.loop, seconds=self.loop.time)
        self.running: dict[str, tx.Cluster] = {}

    async def __aenter__(self) -> Nodes:
        return self

    async def __aexit__(self, *raised: object) -> None:
        for name in tuple(self.running):
            await self.close(name, leave=False)
        self.reactor.close()

    def start(
        self, name: str, *, key: str = "", bind: str = "127.0.0.1:0", **settings: Any
    ) -> tx.Cluster:
        key = key or name
        self.running[key] = cluster = tx.Cluster(self.reactor, name, bind=bind, **settings)
        return cluster

    def wait(self, deferred: Deferred[Any]) -> Awaitable[Any]:
        return deferred.asFuture(self.loop)

    async def join(self, name: str, other: str) -> None:
        joining = self.running[name].join(self.running[other].me.address)
        assert await self.wait(joining) == 1

    async def close(self, name: str, *, leave: bool) -> str:
        cluster = self.running.pop(name)
        await self.wait(cluster.close(leave=leave))
        return cluster.me.address

    def all_see(self, statuses: Mapping[str, str]) -> bool:
        return all(
            {member.name: member.status.text for member in cluster.members()} == statuses
            for cluster in self.running.values()
        )


@pytest.mark.slow
def test_ten_nodes_meet_fail_leave_and_return() -> None:
    names = [f"n{number}" for number in range(10)]
    alive = dict.fromkeys(names, "alive")

    async def scenario() -> None:
        async with Nodes() as nodes:
            for name in names:
                nodes.start(name)
                await nodes.join(name, "n0")
            await until(lambda: nodes.all_see(alive))
            bind = await nodes.close("n3", leave=False)
            await until(lambda: nodes.all_see(alive | {"n3": "failed"}))
            nodes.start("n3", bind=bind)
            await nodes.join("n3", "n0")
            await until(lambda: nodes.all_see(alive))
            await nodes.close("n9", leave=True)
            await until(lambda: nodes.all_see(alive | {"n9": "left"}))

    run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_nodes_agree_after_the_restarts_that_the_simulator_draws(seed: int) -> None:
    # Cuts and loss would need another network than loopback.
    kinds = (Kind.BOUNCE, Kind.MOVE, Kind.RETURN)
    names = [f"n{number}" for number in range(5)]
    faults = draw_faults(Random(seed), names[1:], seconds=20.0, every=3.0, kinds=kinds)
    assert len(faults) >= 3

    async def inflict(nodes: Nodes, name: str) -> None:
        begin = nodes.loop.time()
        for fault in (fault for fault in faults if name in fault.who):
            await asyncio.sleep(begin + fault.at - nodes.loop.time())  # virtual time
            bind = await nodes.close(name, leave=fault.kind is Kind.RETURN)
            await asyncio.sleep(fault.lasts)
            nodes.start(name, bind="127.0.7.1:0" if fault.kind is Kind.MOVE else bind)
            await nodes.join(name, "n0")

    def all_agree(nodes: Nodes) -> bool:
        truth = {node.me.address for node in nodes.running.values()}
        return nodes.all_see(dict.fromkeys(names, "alive")) and all(
            {member.address for member in node.members()} == truth
            for node in nodes.running.values()
        )

    async def scenario() -> None:
        async with Nodes() as nodes:
            for name in names:
                # Not 127.0.0.1, where another test could take the port while the node is away.
                nodes.start(name, bind="127.0.7.1:0")
                await nodes.join(name, "n0")
            await asyncio.gather(*(inflict(nodes, name) for name in names))
            await until(lambda: all_agree(nodes), limit=600)

    run(scenario)


def test_a_node_whose_name_is_taken_stops_and_the_application_learns_why(
    caplog: pytest.LogCaptureFixture,
) -> None:
    why = "another node bears this node's name"

    async def scenario() -> None:
        async with Nodes() as nodes:
            for name in ("n0", "n1"):
                nodes.start(name)
            await nodes.join("n1", "n0")
            second = nodes.start("n1", key="second")
            events = second.events()
            await nodes.join("second", "n0")
            ended: list[object] = []
            _ = reading(events, []).addErrback(lambda failure: ended.append(str(failure.value)))
            await until(lambda: ended == [why])
            with pytest.raises(CommandError, match=why):
                await nodes.wait(second.user_event("deploy"))
            with pytest.raises(SerfdError, match=why):
                await nodes.wait(Deferred.fromCoroutine(second.events().__anext__()))
            kept = nodes.running["n0"].member("n1")
            assert kept is not None
            assert kept.address == nodes.running["n1"].me.address

    run(scenario)
    assert ("serfd.agent", logging.ERROR, f"stopping: {why}") in caplog.record_tuples


# Settings


def test_settings_of_the_daemon_are_refused() -> None:
    assert set(Config.__struct_fields__) > _OF_THE_DAEMON
    with pytest.raises(ConfigError, match="only the daemon has the setting 'plugins'"):
        tx.Cluster(None, "a", plugins={})


@pytest.mark.parametrize("key", ["own_process", "resync_members", "share_stderr"])
def test_so_are_those_that_only_concern_plugins(key: str) -> None:
    settings: dict[str, Any] = {key: True}
    with pytest.raises(ConfigError, match=f"only the daemon has the setting '{key}'"):
        tx.Cluster(None, "a", bind="127.0.0.1:0", **settings)


def test_expected_instances_apply() -> None:
    async def scenario() -> None:
        async with Nodes() as nodes:
            cluster = nodes.start("n0", expected_instances={"web": 2})
            status = await nodes.wait(cluster.cluster_status())
            assert status.expected_instances == {"web": 2}

    run(scenario)


def test_return_timeout_applies() -> None:
    async def scenario() -> None:
        async with Nodes() as nodes:
            cluster = nodes.start("n0", return_timeout="5s")
            cluster.registry.withdraw(Withdrawal(author="deploy"))
            await asyncio.sleep(10)
            assert cluster.me.unattended == "overdue"

    run(scenario)


def test_a_failing_service_is_found_only_with_serve_when_all_fail() -> None:
    services = {"web": {"port": 80, "check": {"ttl": "1h"}}, "db": {"port": 5432}}

    async def scenario() -> None:
        async with Nodes() as nodes:
            nodes.start("n0", services=services)
            plain = nodes.start("plain")
            lenient = nodes.start("lenient", serve_when_all_fail=True)
            await nodes.join("plain", "n0")
            await nodes.join("lenient", "n0")
            found = [
                plain.watch(Selection(), service="db"),
                lenient.watch(Selection(), service="web"),
            ]
            hidden = plain.watch(Selection(), service="web")
            await until(lambda: all(watch.members for watch in found))
            assert not hidden.members

    run(scenario)
