"""An application with asyncio as a member of the cluster, in real time on loopback."""

import asyncio
import base64
import gc
import os
import warnings
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from serfd.aio import (
    Cluster,
    CommandError,
    ConfigError,
    JoinFailed,
    MemberEvent,
    Query,
    Status,
    UserEvent,
)

KEY, OTHER_KEY = (base64.b64encode(bytes([number] * 16)).decode() for number in (1, 2))

pytestmark = [
    pytest.mark.filterwarnings("error::ResourceWarning"),  # raised by what is not closed
    pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning"),
]


@pytest.fixture(autouse=True)
def _own_garbage():
    """Blame a test for what it leaves open, and not for what an earlier test has left."""
    with warnings.catch_warnings(action="ignore"):
        gc.collect()
    yield
    gc.collect()


def start(name: str, **settings: Any) -> Cluster:
    return Cluster(name, bind="127.0.0.1:0", profile="local", **settings)


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.slow
def test_applications_meet_and_exchange_events_queries_and_tags() -> None:
    async def scenario() -> None:
        async with start("a", tags={"role": "app"}) as a, start("b") as b:
            events = b.events()
            assert await b.join(a.me.address) == 1
            assert [member.name for member in b.members(tags={"role": "app"})] == ["a"]
            joined = await anext(events)
            assert isinstance(joined, MemberEvent)
            assert [member.name for member in joined.members] == ["a"]

            await a.user_event("deploy", b"not for b", nodes=["a"])
            await a.user_event("deploy", b"1.2", nodes=["b"])
            event = await anext(events)
            assert isinstance(event, UserEvent)
            assert (event.name, event.payload) == ("deploy", b"1.2")

            answers = a.query("load", nodes=["b"])
            query = await anext(events)
            assert isinstance(query, Query)
            await b.respond(query, b"0.5")
            assert [(each.sender, each.payload) async for each in answers] == [("b", b"0.5")]
            with pytest.raises(CommandError):
                await b.respond(query, b"0.6")

            await a.update_tags({"role": "db"})
            changed = await anext(events)
            assert isinstance(changed, MemberEvent)
            assert changed.members[0].tags == {"role": "db"}

            await a.leave()
            left = await anext(events)
            assert isinstance(left, MemberEvent)
            assert left.members[0].status is Status.LEFT
        assert [event async for event in events] != []  # b's own leave, and the end

    asyncio.run(scenario(), debug=True)


@pytest.mark.slow
def test_keys_can_be_changed_on_all_members() -> None:
    async def scenario() -> None:
        async with start("a", key=KEY) as a, start("b", key=KEY) as b:
            await b.join(a.me.address)
            for change in (a.install_key, a.use_key):
                assert (await change(OTHER_KEY)).error == ""
            assert (await a.remove_key(KEY)).error == ""
            assert (await a.list_keys()).keys == {OTHER_KEY: 2}

    asyncio.run(scenario())


@pytest.mark.slow
def test_with_a_snapshot_a_node_finds_its_cluster_after_a_crash(tmp_path: Path) -> None:
    async def scenario() -> None:
        snapshot = str(tmp_path / "snapshot")
        a, b = start("a"), start("b", snapshot_path=snapshot)
        await b.join(a.me.address)
        await b.close(leave=False)
        b = Cluster("b", bind=b.me.address, profile="local", snapshot_path=snapshot)
        async with asyncio.timeout(60):
            async for event in b.events():
                if isinstance(event, MemberEvent) and event.members[0].name == "a":
                    break
        for cluster in (a, b):
            await cluster.close(leave=False)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"key": "secret"}, "encrypt_key is not base64"),
        ({"bnid": ""}, "unknown key 'bnid'; did you mean 'bind'"),
        ({"start_join": ["10.0.0.1"]}, "only the daemon has the setting 'start_join'"),
        ({"tags": {"a": "x" * 600}}, "tags"),
        ({"discover": "lab", "interface": "nope"}, "nope"),
    ],
)
def test_an_invalid_setting_is_a_clear_error(settings: dict[str, Any], message: str) -> None:
    async def scenario() -> None:
        with pytest.raises(ConfigError, match=message) as raised:
            start("a", **settings)
        assert "secret" not in str(raised.value)

    asyncio.run(scenario())


def test_an_address_that_is_taken_is_a_clear_error() -> None:
    async def scenario() -> None:
        a = start("a")
        with pytest.raises(ConfigError, match="another agent may be running"):
            Cluster("b", bind=a.me.address)
        await a.close(leave=False)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("key", "why"),
    [(OTHER_KEY, "no installed keys could decrypt"), ("", "encryption is not configured")],
)
def test_a_join_with_a_wrong_key_says_so(key: str, why: str) -> None:
    async def scenario() -> None:
        a, b = start("a", key=KEY), start("b", key=key)
        with pytest.raises(JoinFailed, match=why):
            await b.join(a.me.address)
        await a.close(leave=False)
        await b.close(leave=False)

    asyncio.run(scenario())


async def _joins(a: Cluster) -> None:
    async with start("b") as b:
        await b.join(a.me.address)


async def _resolves(a: Cluster) -> None:
    async with start("b") as b:
        await b.join(["localhost:1", a.me.address])


async def _asks(a: Cluster) -> None:
    async with start("b") as b:
        await b.join(a.me.address)
        async for _ in b.query("load", timeout=60):
            pass


async def _listens(a: Cluster) -> None:
    async with start("b", retry_join=[a.me.address]) as b:
        async for _ in b.events():
            pass


@pytest.mark.slow
@pytest.mark.parametrize("works", [_joins, _resolves, _asks, _listens])
def test_cancelling_at_any_moment_leaves_no_task_and_no_socket(
    works: Callable[[Cluster], Awaitable[None]],
) -> None:
    async def scenario() -> None:
        a = start("a")
        await _listen_once(a)
        before = descriptors()
        for turns in range(20):
            task = asyncio.ensure_future(works(a))
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.sleep(0)
            # The second time ends the leave too.
            while not task.done():
                task.cancel()
                await asyncio.sleep(0)
            assert asyncio.all_tasks() == {asyncio.current_task()}
        async with asyncio.timeout(60):
            while descriptors() > before:  # the other ends of streams that were open
                await asyncio.sleep(0.01)
        await a.close(leave=False)

    asyncio.run(scenario(), debug=True)


def test_cancelling_a_close_closes_the_sockets_immediately() -> None:
    async def scenario() -> None:
        a, b = start("a"), start("b")
        await b.join(a.me.address)
        closing = asyncio.create_task(b.close())
        await asyncio.sleep(0.01)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing
        await Cluster("b", bind=b.me.address).close(leave=False)
        await a.close(leave=False)

    asyncio.run(scenario())


async def _listen_once(a: Cluster) -> None:
    """Let the loop start its threads and open what it keeps."""
    b = start("b")
    await b.join(["localhost:1", a.me.address])
    await b.close(leave=False)
