"""Every command and every refusal of the typed client, with serfd and with Serf's own agent."""

import asyncio
import base64

import pytest

from serfd import client
from serfd.client import aio, connect
from tests.client.event_loop import run
from tests.end_to_end.processes import LOCAL

pytestmark = pytest.mark.daemon
KEYS = [base64.b64encode(bytes([n]) * 32).decode() for n in (1, 2)]
KINDS = ["serfd", pytest.param("serf", marks=pytest.mark.interop)]


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


def test_each_command(agents, kind):
    two = agents.cluster({"n1": kind, "n2": kind}, LOCAL, f"-encrypt={KEYS[0]}")
    with connect(two["n1"].rpc_addr) as serf:
        assert serf.join([two["n2"].bind]) == 1
        (other,) = serf.members(name="n2")
        assert (other.address, other.port, other.status) == ("127.0.0.1", two["n2"].port, "alive")
        assert len(serf.members()) == 2
        serf.tags({"role": "web", "zone": "a"})
        serf.tags({}, delete=["zone"])
        assert [each.tags for each in serf.members(tags={"role": "w.b"})] == [{"role": "web"}]
        assert serf.stats()["agent"]["name"] == "n1"
        here = serf.coordinate("n1")
        assert here is not None
        assert here.distance(here) >= 0
        assert serf.coordinate("nobody") is None
        for change, key in (
            (serf.install_key, KEYS[1]),
            (serf.use_key, KEYS[1]),
            (serf.remove_key, KEYS[0]),
        ):
            assert change(key).answers == 2
        assert serf.list_keys().keys == {KEYS[1]: 2}
        if kind == "serfd":
            assert serf.plugins() == []
        line = next(serf.monitor("debug"))
        assert "[" in line
        with serf.stream("user,query") as events:
            serf.event("deploy", b"v1")
            event = next(events)
            assert isinstance(event, client.UserEvent)
            assert (event.name, event.payload) == ("deploy", b"v1")
            answers = serf.query("load", nodes=["n1"], want_ack=True, timeout=20)
            query = next(events)
            assert isinstance(query, client.Query)
            serf.respond(query, b"0.5")
            given = [next(answers), next(answers)]
            assert sorted((each.is_ack, each.payload) for each in given) == [
                (False, b"0.5"), (True, b""),
            ]  # fmt: skip
            with pytest.raises(client.AlreadyAnswered):
                serf.respond(query)
        serf.force_leave("nobody", prune=True)
        serf.leave()
    assert two["n1"].exit_code() == 0


def test_each_refusal(agents, kind):
    agent = agents.start(kind, "n1", LOCAL)
    with connect(agent.rpc_addr) as serf:
        refused = {
            client.JoinFailed: lambda: serf.join(["127.0.0.1:1"]),
            client.TooLong: lambda: serf.event("deploy", bytes(10_000)),
            client.ReservedName: lambda: serf.query("_serf_x"),
            client.KeyCommandFailed: lambda: serf.use_key(KEYS[0]),
            client.InvalidFilter: lambda: serf.stream("users"),
            client.UnknownLogLevel: lambda: next(serf.monitor("loud")),
            client.ConnectionClosed: lambda: serf.members(name="("),
        }
        for error, ask in refused.items():
            with pytest.raises(error, match=r"\n."):  # the line below says what to do
                ask()
        if kind == "serf":
            with pytest.raises(client.UnsupportedCommand):
                serf.plugins()
        with serf.stream("query") as events:
            answers = serf.query("late", timeout=0.1)
            query = next(events)
            assert isinstance(query, client.Query)
            assert list(answers) == []
            with pytest.raises(client.QueryClosed):
                serf.respond(query)

    async def second_monitor() -> None:
        async with aio.connect(agent.rpc_addr) as serf, serf.monitor():
            with pytest.raises(client.MonitorExists):
                await anext(serf.monitor())

    run(second_monitor())


def test_tokens(agents, kind):
    agent = agents.start(kind, "n1", LOCAL, config={"rpc_auth": "sekret"})
    with connect(agent.rpc_addr) as serf, pytest.raises(client.AuthenticationRequired):
        serf.members()
    with pytest.raises(client.WrongToken):
        connect(agent.rpc_addr, auth="wrong")
    with connect(agent.rpc_addr, auth="sekret") as serf:
        assert serf.members()


@pytest.mark.slow
def test_a_stream_and_a_view_survive_the_agents_death(agents, kind):
    agent = agents.start(kind, "n1", LOCAL)

    async def work() -> None:
        async with aio.connect(agent.rpc_addr) as serf, serf.view() as view:
            async with serf.stream("user") as events:
                await serf.event("before")
                assert isinstance(await anext(events), client.UserEvent)
                await asyncio.to_thread(agent.kill)
                waiting = asyncio.ensure_future(anext(events))
                await asyncio.to_thread(agent.restart)
                assert isinstance(await waiting, client.Reconnected)
                await serf.event("after")
                event = await anext(events)
                assert isinstance(event, client.UserEvent)
                assert event.name == "after"
            await serf.tags({"role": "web"})
            while not view.members[0].tags:
                await view.changed()

    run(work())


@pytest.mark.slow
def test_a_view_wakes_when_the_services_of_another_member_have_arrived(agents):
    n1, n2 = agents.cluster({"n1": "serfd", "n2": "serfd"}, LOCAL).values()

    async def work() -> None:
        async with (
            aio.connect(n1.rpc_addr) as owner,
            aio.connect(n2.rpc_addr) as reader,
            reader.view() as view,
        ):
            for count in (1, 2, 3):
                await owner.register(f"w{count}", name="worker")
                while len(await reader.services("worker", stale=True)) < count:
                    await view.changed()

    run(work())
