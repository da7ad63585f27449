"""The blocking client, in a thread beside the loop of its agent."""

import asyncio
import gc
import ssl
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from serfd.client import (
    CannotConnect,
    Client,
    ConnectionClosed,
    InvalidFilter,
    NoAnswer,
    Query,
    Reconnected,
    TlsFiles,
    UserEvent,
    WrongToken,
    commands,
    connect,
)
from tests.certificates import Authority
from tests.client.event_loop import LIMIT, run, until
from tests.fake_agent import HELLO, FakeAgent, RecordedAgent, member, reply

Beside = Callable[[FakeAgent], Awaitable[None]]


def with_agent(
    use: Callable[[Client], None], beside: Beside | None = None, *, token: str = ""
) -> FakeAgent:
    """Call `use` with a client while `beside` controls its agent; return the agent."""
    agent = FakeAgent(token=token)

    def block() -> None:
        with connect(agent.address, auth=token) as serf:
            use(serf)

    async def work() -> None:
        async with agent:
            using = asyncio.create_task(asyncio.to_thread(block))
            if beside is not None:
                await beside(agent)
            await using

    run(work())
    return agent


def test_commands_return_typed_results() -> None:
    def use(serf: Client) -> None:
        assert [each.name for each in serf.members()] == ["n1"]
        assert [(each.node, each.is_ack) for each in serf.query("load")] == [("n1", True)]
        serf.event("deploy", b"1")

    agent = with_agent(use, token="sekret")
    assert [name for name, _ in agent.received if name not in ("handshake", "auth")] == [
        "members", "query", "event",
    ]  # fmt: skip


def test_a_wrong_token_is_reported_when_connecting() -> None:
    async def work() -> None:
        async with FakeAgent(token="sekret") as agent:
            with pytest.raises(WrongToken):
                await asyncio.to_thread(connect, agent.address, auth="wrong")

    run(work())
    with pytest.raises(CannotConnect, match="connection refused"):
        connect("127.0.0.1:1")


def test_a_command_after_the_agent_has_closed_the_connection_opens_a_new_one() -> None:
    has_closed = threading.Event()

    async def close_once(agent: FakeAgent) -> None:
        await until(lambda: len(agent.received) == 2)
        agent.connections[0].transport.close()
        await until(lambda: not agent.connections)
        has_closed.set()

    def use(serf: Client) -> None:
        serf.event("first")
        assert has_closed.wait(LIMIT)
        serf.event("second")

    agent = with_agent(use, close_once)
    assert [body["Name"] for name, body in agent.received if name == "event"] == ["first", "second"]


def test_a_stream_ends_at_break_and_reconnects_before_that() -> None:
    async def restart(agent: FakeAgent) -> None:
        await until(lambda: agent.streams)
        agent.emit(Event="user", Name="before", Payload=None)
        await until(lambda: ("event", {"Coalesce": False, "Name": "go", "Payload": None}) in said())
        agent.stop()
        await until(lambda: not agent.connections)
        await agent.start()
        await until(lambda: agent.streams)
        agent.emit(Event="query", Name="after", ID=1, Payload=None)
        await until(lambda: not agent.streams)

    agents: list[FakeAgent] = []

    def said() -> list[tuple[str, object]]:
        return agents[0].received if agents else []

    async def beside(agent: FakeAgent) -> None:
        agents.append(agent)
        await restart(agent)

    seen: list[object] = []

    def use(serf: Client) -> None:
        for event in serf.stream():
            seen.append(event)
            if isinstance(event, UserEvent) and event.name == "before":
                serf.event("go")
            if isinstance(event, Query):
                serf.respond(event, b"1")
                break

    agent = with_agent(use, beside)
    kinds = [type(event) for event in seen if not isinstance(event, UserEvent)]
    assert kinds == [Reconnected, Query]
    assert ("respond", {"ID": 1, "Payload": b"1"}) in agent.received


def test_a_stream_that_the_agent_refuses_raises_the_reason() -> None:
    def use(serf: Client) -> None:
        with pytest.raises(InvalidFilter):
            serf.stream("bad")

    with_agent(use)


def test_a_view_follows_the_members() -> None:
    async def change(agent: FakeAgent) -> None:
        await until(lambda: agent.received and agent.received[-1][0] == "members")
        agent.emit(Event="member-join", Members=[member("n2")])

    def use(serf: Client) -> None:
        with serf.view(status="alive") as view:
            assert [each.name for each in view.members] == ["n1"]
            view.changed()
            assert [each.name for each in view.members] == ["n1", "n2"]

    with_agent(use, change)


def test_the_log_ends_when_the_agent_does() -> None:
    async def write(agent: FakeAgent) -> None:
        await until(lambda: agent.received and agent.received[-1][0] == "monitor")
        agent.connections[-1].transport.abort()

    def use(serf: Client) -> None:
        with pytest.raises(ConnectionClosed):
            next(serf.monitor("debug"))

    with_agent(use, write)


def test_streams_outlive_their_client_whose_next_command_connects_again() -> None:
    def use(serf: Client) -> None:
        with serf.stream() as events:
            serf.close()
            serf.event("deploy")
            event = next(events)
            assert isinstance(event, UserEvent)
            assert event.name == "deploy"
        assert list(events) == []

    with_agent(use)


def test_what_a_program_drops_is_disconnected_without_the_garbage_collector() -> None:
    def use(address: str) -> None:
        connect(address).members()
        connect(address).query("load")
        connect(address).stream()
        connect(address).view()

    async def work() -> None:
        async with FakeAgent() as agent:
            await asyncio.to_thread(use, agent.address)
            await until(lambda: not agent.connections)

    gc.disable()
    try:
        run(work())
    finally:
        gc.enable()


@pytest.mark.parametrize("command", ["members", "respond"])
def test_an_agent_that_does_not_answer_is_reported(command: str) -> None:
    async def announce_a_query(agent: FakeAgent) -> None:
        agent.silent.add(command)
        await until(lambda: agent.streams)
        agent.emit(Event="query", Name="load", ID=1, Payload=None)

    def use(serf: Client) -> None:
        with serf.stream() as events:
            query = next(events)
            assert isinstance(query, Query)
            serf._session._timeout = 0.05
            with pytest.raises(NoAnswer, match=rf"to `{command}` within 0\.05 s"):
                serf.members() if command == "members" else serf.respond(query)

    with_agent(use, announce_a_query)


def test_a_query_whose_end_never_comes_is_reported() -> None:
    ack = reply(2, "", {"Type": "ack", "From": "n1", "Payload": None})
    with RecordedAgent(HELLO, when=(b"query", reply(2) + ack)) as agent:
        session = Client(agent.address, "", None, LIMIT)._new_session()
        answers = session.answers(commands.query("load", timeout=0.01))
        assert next(answers).is_ack
        session._timeout = 0.04
        with pytest.raises(NoAnswer, match=r"to `query` within 0\.05 s"):
            next(answers)


def test_the_agent_can_be_reached_over_tls(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "127.0.0.1"))
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(authority.file)
    own = TlsFiles(str(authority.file), *map(str, authority.sign("alice", client=True)))
    with FakeAgent(tls=context) as agent:
        with connect(agent.address, tls=own) as serf, serf.stream() as events:
            serf.event("deploy", bytes(100_000))  # several records of TLS
            event = next(events)
            assert isinstance(event, UserEvent)
            assert len(event.payload) == 100_000
        with pytest.raises(CannotConnect, match="requires a client certificate"):
            connect(agent.address, tls=TlsFiles(str(authority.file)))


def test_a_call_whose_argument_cannot_be_encoded_sends_nothing() -> None:
    def use(serf: Client) -> None:
        with pytest.raises(TypeError, match="OSError"):
            serf.drain("web", reason=OSError("the disk is full"))  # type: ignore[arg-type]
        assert [member.name for member in serf.members()] == ["n1"]

    assert [command for command, _ in with_agent(use).received] == ["handshake", "members"]
