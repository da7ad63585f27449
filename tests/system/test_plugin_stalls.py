"""Code of a plugin that blocks a real daemon is named and interrupted, however it was entered."""

import socket
import sqlite3
from contextlib import closing

import pytest

from tests.system.processes import until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

BLOCKER = """
import asyncio, socket, threading, time
from twisted.internet.defer import Deferred
from serfd.hooks import hookimpl

def block(*_):
    for _ in range(60):
        try: time.sleep(1)
        except Exception:
            if not STUBBORN: raise

async def coroutine():
    block()

class Blocking(asyncio.Protocol):
    def data_received(self, data): block()

async def protocol(agent, loop):
    ours, theirs = socket.socketpair()
    await loop.create_connection(Blocking, sock=ours)
    theirs.send(b"x")

async def listener(agent, loop):
    end = agent.follow(lambda event: event.name == "heard" and (end(), block()))
    agent.reactor.callLater(0, agent.user_event, "heard", coalesce=False)

def in_thread(function):
    threading.Thread(target=function).start()

WAYS = {
    "timer": lambda agent, loop: agent.reactor.callLater(0, block),
    "stubborn": lambda agent, loop: agent.reactor.callLater(0, block),
    "deferred": lambda agent, loop: agent.sleep(0).addCallback(block),
    "twisted-coroutine": lambda agent, loop: agent.sleep(0).addCallback(
        lambda _: Deferred.fromCoroutine(coroutine())),
    "thread-callback": lambda agent, loop: in_thread(lambda: loop.call_soon_threadsafe(block)),
    "thread-coroutine": lambda agent, loop: in_thread(
        lambda: asyncio.run_coroutine_threadsafe(coroutine(), loop)),
    "protocol": lambda agent, loop: loop.create_task(protocol(agent, loop)),
    "listener": lambda agent, loop: loop.create_task(listener(agent, loop)),
}

@hookimpl
async def user_event(event, agent):
    global STUBBORN
    if event.name in WAYS:
        STUBBORN = event.name == "stubborn"
        WAYS[event.name](agent, asyncio.get_running_loop())
"""
WAYS = [
    "timer", "stubborn", "deferred", "twisted-coroutine", "thread-callback", "thread-coroutine",
    "protocol", "listener",
]  # fmt: skip


def test_each_way_is_under_the_plugins_limit(agents, tmp_path):
    (tmp_path / "blocker.py").write_text(BLOCKER)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"blocker": {"hook_timeout": "300ms"}}}
    agent = agents.start("serfd", "n1", config=config)

    def stalls_in_block():
        reports = agent.log().split("[WARN] hooks.hook_caller: plugin blocker: ")[1:]
        return sum("time.sleep(1)" in each.partition("[ERR]")[0] for each in reports)

    for before, way in enumerate(WAYS):
        with agent.client() as client:
            client.event(way, coalesce=False)
        until(f"{way} is interrupted", lambda before=before: stalls_in_block() > before)
    with agent.client() as client:
        client.leave()
    assert agent.exit_code() == 0


WAITER = """
import sqlite3
from serfd.hooks import hookimpl

def wait(agent):
    agent.logger.warning("waiting")
    sqlite3.connect("locked.sqlite", timeout=100).execute("BEGIN EXCLUSIVE")  # runs no handlers

@hookimpl
async def user_event(event, agent):
    await agent.sleep(0.1)  # otherwise the reply to the client would wait too
    wait(agent) if event.name == "hook" else agent.reactor.callLater(0, wait, agent)
"""


@pytest.mark.parametrize("way", ["hook", "callback"])
def test_systemds_watchdog_is_fed_while_code_blocks_within_its_limit(agents, tmp_path, way):
    (tmp_path / "waiter.py").write_text(WAITER)
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"waiter": {"hook_timeout": "5m"}}}
    env = {"NOTIFY_SOCKET": str(tmp_path / "notify"), "WATCHDOG_USEC": "100000", "WATCHDOG_PID": ""}
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
        closing(sqlite3.connect(tmp_path / "locked.sqlite")) as database,
    ):
        systemd.bind(env["NOTIFY_SOCKET"])
        systemd.settimeout(30)
        database.execute("BEGIN EXCLUSIVE")
        agent = agents.start("serfd", "n1", config=config, env=env)
        until("it is ready", lambda: b"READY=1" in systemd.recv(4096))
        with agent.client() as client:
            client.event(way, coalesce=False)
        agent.wait_for_log("waiting")
        systemd.setblocking(False)
        with pytest.raises(BlockingIOError):  # noqa: PT012 - drop what came before
            while True:
                systemd.recv(4096)
        systemd.settimeout(30)
        assert [systemd.recv(4096) for _ in range(10)] == [b"WATCHDOG=1"] * 10


@pytest.mark.parametrize(
    "repeat", ["agent.every(0.1, block)", "for _ in 'ab': LoopingCall(block).start(0.1, now=False)"]
)
def test_a_plugin_that_keeps_blocking_does_not_make_its_member_hold_back(agents, tmp_path, repeat):
    (tmp_path / "poll.py").write_text(
        "import time\nfrom twisted.internet.task import LoopingCall\n"
        "from serfd.hooks import hookimpl\ndef block(): time.sleep(0.5)\n"
        f"@hookimpl\ndef start(agent):\n    {repeat}\n"
    )
    config = {"plugin_dirs": [str(tmp_path)], "plugins": {"poll": {}}}
    config["gossip"] = {"probe_interval": "100ms", "probe_timeout": "50ms"}
    agent = agents.start("serfd", "n1", config=config)
    until("it has blocked often", lambda: agent.log().count("blocked the daemon") > 5)
    until("it does not hold back", lambda: "holding_back" not in agent.stats()["serf"])
