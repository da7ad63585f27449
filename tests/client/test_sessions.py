"""Streams, views and reconnecting, with asyncio and an agent that fails at will."""

import asyncio
from collections.abc import Coroutine, Generator
from typing import Any

import pytest
import uvloop

from serfd.client import (
    CannotConnect,
    ConnectionClosed,
    Dropped,
    InvalidFilter,
    MemberEvent,
    NoAnswer,
    Query,
    Reconnected,
    RpcError,
    UserEvent,
    WrongToken,
    aio,
)
from tests.client.event_loop import run, until
from tests.fake_agent import HELLO, FakeAgent, RecordedAgent, member, reply

# Streams.


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_a_stream_ends_at_break_and_the_agent_learns_of_it(new_loop) -> None:
    async def send(agent: FakeAgent) -> None:
        await until(lambda: agent.streams)
        agent.emit(Event="user", Name="deploy", Payload=b"1", LTime=1)

    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            sending = asyncio.create_task(send(agent))
            async for event in serf.stream("user"):
                assert event == UserEvent({"Name": "deploy", "Payload": b"1", "LTime": 1})
                break
            await sending
            await until(lambda: not agent.streams)
            assert [each.name for each in await serf.members()] == ["n1"]

    run(work(), new_loop)


@pytest.mark.slow
def test_what_a_slow_program_does_not_take_is_dropped_and_counted() -> None:
    sent, kept = 20_000, 100

    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.stream(records_max=sent) as fast,
            serf.stream(records_max=kept) as slow,
        ):
            for number in range(sent):
                agent.emit(Event="user", Name=str(number), Payload=None)
            for number in range(sent):
                event = await anext(fast)
                assert isinstance(event, UserEvent)
                assert event.name == str(number)
            assert await anext(slow) == Dropped(sent - kept)
            for number in range(sent - kept, sent):
                event = await anext(slow)
                assert isinstance(event, UserEvent)
                assert event.name == str(number)

    run(work())


def test_a_stream_reconnects_and_says_so() -> None:
    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.stream("user") as events,
        ):
            agent.emit(Event="user", Name="before", Payload=None)
            await serf.members()  # so that the event has arrived
            agent.stop()
            event = await anext(events)
            assert isinstance(event, UserEvent)
            waiting = asyncio.ensure_future(anext(events))
            await until(lambda: not agent.connections)
            await agent.start()
            event = await waiting
            assert isinstance(event, Reconnected)
            assert event.reason == "client closed"
            assert event.seconds > 0
            agent.emit(Event="user", Name="after", Payload=None)
            event = await anext(events)
            assert isinstance(event, UserEvent)
            assert event.name == "after"

    run(work())


def test_a_stream_does_not_reconnect_with_a_token_that_has_become_wrong() -> None:
    async def work() -> None:
        async with (
            FakeAgent(token="old") as agent,
            aio.connect(agent.address, auth="old") as serf,
            serf.stream() as events,
        ):
            agent.token = "new"
            for connection in agent.connections:
                connection.transport.abort()
            with pytest.raises(WrongToken):
                await anext(events)

    run(work())


def test_a_stream_that_cannot_be_opened_raises_the_reason() -> None:
    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            with pytest.raises(InvalidFilter):
                await anext(serf.stream("bad"))
        with pytest.raises(CannotConnect, match="connection refused"):
            await anext(aio.connect(agent.address).stream())

    run(work())


def test_a_stream_ends_when_its_client_is_closed() -> None:
    async def work() -> None:
        async with FakeAgent() as agent:
            serf = aio.connect(agent.address)
            async with serf.stream() as events:
                waiting = asyncio.ensure_future(anext(events, "ended"))
                await asyncio.sleep(0)
                await serf.close()
                assert await waiting == "ended"
            with pytest.raises(RpcError, match="this client is closed"):
                await serf.members()

    run(work())


def test_one_stream_is_for_one_task() -> None:
    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.stream() as events,
        ):
            first = asyncio.ensure_future(anext(events))
            await asyncio.sleep(0)
            with pytest.raises(RuntimeError, match="another task already waits"):
                await anext(events)
            agent.emit(Event="user", Name="a", Payload=None)
            assert isinstance(await first, UserEvent)

    run(work())


def test_a_query_of_a_stream_is_answered_on_its_connection() -> None:
    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.stream("query") as events,
        ):
            agent.emit(Event="query", ID=7, Name="load", Payload=None)
            query = await anext(events)
            assert isinstance(query, Query)
            await serf.respond(query, b"0.5")
            assert agent.received[-1] == ("respond", {"ID": 7, "Payload": b"0.5"})
            agent.stop()
            with pytest.raises(ConnectionClosed):
                await serf.respond(query, b"0.5")

    run(work())


# Commands.


def test_a_command_after_the_connection_was_lost_opens_a_new_one() -> None:
    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            agent.silent.add("members")
            asking = asyncio.ensure_future(serf.members())
            await until(lambda: agent.received[-1][0] == "members")
            agent.connections[0].transport.abort()
            with pytest.raises(ConnectionClosed):
                await asking
            agent.silent.clear()
            assert await serf.members()

    run(work())


def test_an_agent_that_does_not_answer_is_reported() -> None:
    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            agent.silent.add("members")
            serf._timeout = 0.05
            with pytest.raises(NoAnswer, match=r"to `members` within 0\.05 s"):
                await serf.members()
            serf._timeout = None
            await serf.event("deploy")

    run(work())


@pytest.mark.parametrize(("timeout", "limit"), [(0.01, "0.05"), (-60, "0.04")])
def test_a_query_whose_end_never_comes_is_reported(timeout: float, limit: str) -> None:
    ack = reply(2, "", {"Type": "ack", "From": "n1", "Payload": None})

    async def work() -> None:
        async with (
            RecordedAgent(HELLO, when=(b"query", reply(2) + ack)) as agent,
            aio.connect(agent.address) as serf,
        ):
            answers = serf.query("load", timeout=timeout)
            assert (await anext(answers)).is_ack
            serf._timeout = 0.04
            with pytest.raises(NoAnswer, match=f"to `query` within {limit} s"):
                await anext(answers)
            agent.stop()

    run(work())


class _CancelledAt:
    """Awaits `work`, and cancels the current task when it has waited `count` times."""

    def __init__(self, work: Coroutine[Any, Any, None], count: int) -> None:
        self._work = work
        self._count = count

    def __await__(self) -> Generator[Any]:
        error: BaseException | None = None
        while True:
            try:
                waited_for = self._work.send(None) if error is None else self._work.throw(error)
            except StopIteration:
                return
            self._count -= 1
            if not self._count:
                task = asyncio.current_task()
                assert task is not None
                task.cancel()
            try:
                error = None
                yield waited_for
            except BaseException as thrown:  # noqa: BLE001 - `work` gets it
                error = thrown


@pytest.mark.slow
def test_cancelling_any_await_leaves_no_task_stream_or_connection() -> None:
    async def use(agent: FakeAgent) -> None:
        async with aio.connect(agent.address) as serf:
            await serf.members()
            async with serf.stream("user") as events:
                await serf.event("deploy")
                await anext(events)
            async for _ in serf.query("load"):
                break
            async with serf.view() as view:
                agent.members = [member("n1"), member("n2")]
                agent.emit(Event="member-join", Members=[member("n2")])
                await view.changed()
                agent.members = [member("n1")]

    async def cancelled_at(count: int) -> bool:
        async with FakeAgent() as agent:

            async def work() -> None:
                await _CancelledAt(use(agent), count)

            task = asyncio.create_task(work())
            await asyncio.wait([task])
            await until(lambda: not agent.connections)
            return task.cancelled()

    async def work() -> None:
        count, tasks = 1, asyncio.all_tasks()
        while await cancelled_at(count):
            # The agent's server has tasks of its own, which end soon.
            await until(lambda: asyncio.all_tasks() == tasks)
            count += 1
        assert count > 10

    run(work())


# Views.


def test_a_view_follows_the_members_that_match() -> None:
    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            agent.members = [member("n1", role="web"), member("n2", role="db")]
            async with serf.view(tags={"role": "web"}, status="alive") as view:

                def names() -> list[str]:
                    return sorted(each.name for each in view.members)

                assert names() == ["n1"]
                agent.emit(Event="member-join", Members=[member("n3", role="db")])
                agent.emit(Event="member-join", Members=[member("n4", role="web")])
                await view.changed()
                assert names() == ["n1", "n4"]
                agent.emit(Event="member-failed", Members=[member("n1", "failed", role="web")])
                await view.changed()
                assert names() == ["n4"]

    run(work())


@pytest.mark.slow
def test_a_view_asks_again_when_it_has_missed_events() -> None:
    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.view() as view,
        ):
            serf._timeout = 0.2
            agent.members = [member("n2")]
            agent.silent.add("members")  # the first question after the failure gets no answer
            agent.stop()
            await until(lambda: not agent.connections)
            await agent.start()
            asked = len(agent.received)
            await until(lambda: "members" in [name for name, _ in agent.received[asked:]])
            agent.silent.clear()
            await view.changed()
            assert [each.name for each in view.members] == ["n2"]

    run(work())


def test_a_view_does_not_miss_a_change_between_two_calls() -> None:
    async def work() -> None:
        async with (
            FakeAgent() as agent,
            aio.connect(agent.address) as serf,
            serf.view() as view,
        ):
            agent.emit(Event="member-join", Members=[member("n2")])
            await until(lambda: len(view.members) == 2)
            await view.changed()

    run(work())


def test_a_view_of_a_closed_client_says_so() -> None:
    async def work() -> None:
        async with FakeAgent() as agent:
            serf = aio.connect(agent.address)
            async with serf.view() as view:
                await serf.close()
                with pytest.raises(RpcError, match="this view is closed"):
                    await view.changed()

    run(work())


@pytest.mark.slow
def test_a_view_of_ten_thousand_members() -> None:
    many = [member(f"n{number}", role="web") for number in range(10_000)]

    async def work() -> None:
        async with FakeAgent() as agent, aio.connect(agent.address) as serf:
            agent.members = many
            assert len(await serf.members()) == len(many)
            async with serf.view(tags={"role": "w.b"}) as view:
                assert len(view.members) == len(many)
                event = MemberEvent({"Event": "member-reap", "Members": many[1:]})
                assert len(event.members) == len(many) - 1
                agent.emit(Event="member-reap", Members=many[1:])
                await view.changed()
                assert [each.name for each in view.members] == ["n0"]

    run(work())
