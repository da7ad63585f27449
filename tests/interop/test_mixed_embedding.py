"""Ten applications with a node inside form one cluster with a Serf agent and a daemon."""

import asyncio
from collections.abc import Mapping

import pytest

from serfd import aio, tx
from serfd.system.net.asyncio_reactor import AsyncioReactor
from tests.end_to_end.processes import LIMIT, LOCAL, AgentProcess, Agents, all_see_exactly

pytestmark = pytest.mark.interop

NAMES = [f"app{number}" for number in range(10)]


def test_applications_fail_leave_and_return_like_agents(agents: Agents) -> None:
    asyncio.run(scenario([agents.start("serf", "s1", LOCAL), agents.start("serfd", "d1", LOCAL)]))


async def scenario(others: list[AgentProcess]) -> None:
    loop = asyncio.get_running_loop()
    reactor = AsyncioReactor(loop)  # for the five applications with Twisted
    alive = dict.fromkeys([*NAMES, "s1", "d1"], "alive")
    apps: dict[str, aio.Cluster | tx.Cluster] = {}

    async def start(name: str, bind: str = "127.0.0.1:0") -> None:
        """Start an application and let it join one of the agents."""
        number = NAMES.index(name)
        if number % 2:
            apps[name] = app = tx.Cluster(reactor, name, bind=bind, profile="local")
            await app.join(others[number // 2 % 2].bind).asFuture(loop)
        else:
            apps[name] = cluster = aio.Cluster(name, bind=bind, profile="local")
            await cluster.join(others[number // 2 % 2].bind)

    async def close(name: str, *, leave: bool) -> str:
        app = apps.pop(name)
        bind = app.me.address
        if isinstance(app, aio.Cluster):
            await app.close(leave=leave)
        else:
            await app.close(leave=leave).asFuture(loop)
        return bind

    async def all_agree(statuses: Mapping[str, str]) -> None:
        await asyncio.to_thread(all_see_exactly, others, statuses)
        async with asyncio.timeout(LIMIT):
            for app in apps.values():
                while {each.name: each.status.text for each in app.members()} != statuses:
                    await asyncio.sleep(0.05)

    for name in NAMES:
        await start(name)
    await asyncio.to_thread(others[0].join, others[1])
    await all_agree(alive)

    binds = {name: await close(name, leave=False) for name in ("app0", "app1")}
    await close("app2", leave=True)
    await close("app3", leave=True)
    gone = {"app0": "failed", "app1": "failed", "app2": "left", "app3": "left"}
    await all_agree(alive | gone)

    for name, bind in binds.items():
        await start(name, bind)
    await asyncio.to_thread(all_see_exactly, others, alive | {"app2": "left", "app3": "left"})
    for name in tuple(apps):
        await close(name, leave=False)
    reactor.close()
