"""A plugin passes its test if it works in a daemon, and only then."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from enum import Enum

import pytest
from twisted.internet.protocol import Factory

from serfd.hooks import ConfigError, Seconds, Struct, hookimpl
from serfd.testing import HookFailed

START = "from serfd.hooks import hookimpl\n@hookimpl\ndef start(): pass\n"


class Caller:
    """Runs the test's function in a plain hook, or awaits it in a coroutine."""

    def __init__(self, agent):
        self.agent = agent
        self.act = None

    @hookimpl
    def user_event(self):
        result = self.act(self.agent)
        return result if asyncio.iscoroutine(result) else None


def call(cluster, act, **table):
    plugin = cluster.load(Caller, **table)
    plugin.act = act
    cluster.user_event("go")


@pytest.mark.parametrize("own_process", [True, False])
def test_a_failed_call_that_nothing_awaits_fails_the_test_and_counts(serf_cluster, own_process):
    def act(agent):
        agent.run(["/no/such/pager"])

    cluster = serf_cluster(2)
    with pytest.raises(HookFailed, match=r"agent.run\(\) has failed, and nothing has awaited it"):
        call(cluster, act, own_process=own_process)
    assert cluster.stats().errors == 1


@pytest.mark.parametrize("own_process", [True, False])
def test_a_failed_thread_that_nothing_awaits_fails_the_test_at_once(serf_cluster, own_process):
    def act(agent):
        agent.in_thread(int, "no number")

    with pytest.raises(HookFailed, match=r"agent.in_thread\(\) has failed, and nothing has"):
        call(serf_cluster(2), act, own_process=own_process)


@pytest.mark.parametrize(
    "then", [lambda cluster: cluster.run(31), lambda cluster: cluster.unload()]
)
def test_a_failed_call_that_the_plugin_keeps_counts_later(serf_cluster, then):
    cluster = serf_cluster(2)
    kept = []
    call(cluster, lambda agent: kept.append(agent.run(["/no/such/pager"])))
    with pytest.raises(HookFailed, match="nothing has awaited it"):
        then(cluster)


def test_a_failed_call_that_is_awaited_late_is_no_error(serf_cluster):
    async def act(agent):
        running = agent.run(["/no/such/pager"])
        await agent.sleep(20)
        with pytest.raises(FileNotFoundError):
            await running

    cluster = serf_cluster(2)
    call(cluster, act)
    cluster.run(60)
    assert cluster.stats().errors == 0


@pytest.mark.parametrize("own_process", [True, False])
@pytest.mark.parametrize(
    "begin", [lambda agent: agent.run(["true"]), lambda agent: agent.in_thread(int, "7")]
)
def test_a_program_or_thread_answers_later_but_takes_no_time(serf_cluster, begin, own_process):
    cluster = serf_cluster(1)
    results = []
    begin(cluster.load(Caller, own_process=own_process).agent).addCallback(results.append)
    assert results == []
    cluster.run(0)
    assert len(results) == 1


def test_a_second_file_of_one_name_is_refused(serf_cluster, tmp_path):
    for folder in ("old", "new"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "pager.py").write_text(START)
    cluster = serf_cluster(2, folder=tmp_path)
    cluster.load("old/pager.py")
    with pytest.raises(ValueError, match=r"already stands for \S+old/pager.py"):
        cluster.load("new/pager.py", on="n2")
    cluster.load("old/pager.py", on="n2")


@pytest.mark.slow
def test_an_import_from_beside_the_plugin_is_refused(serf_cluster, tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "_teams.py").write_text("TEAM = 'ops'")
    (tmp_path / "pager.py").write_text(f"import _teams\n{START}")
    (tmp_path / "httpx.py").write_text(f"import json\n{START}")
    (tmp_path / "json.py").write_text(START)
    own_path = "import os, sys\nsys.path.append(os.path.dirname(__file__))\n"
    (tmp_path / "careful.py").write_text(f"{own_path}import _teams\n{START}")
    cluster = serf_cluster(1, folder=tmp_path)
    cluster.load("careful.py")
    cluster.load("httpx.py")
    with pytest.raises(ConfigError, match=r"pager.py:1 imports _teams, which lies beside it"):
        cluster.load("pager.py")


@pytest.mark.parametrize("where", ["127.0.0.1:80800", "http://127.0.0.1:80", "127.0.0.1:nothing"])
@pytest.mark.parametrize(("method", "server"), [("listen", Factory()), ("listen_udp", print)])
def test_an_invalid_address_is_refused(serf_cluster, where, method, server):
    with pytest.raises(HookFailed, match=r"65535|not a URL"):
        call(serf_cluster(2), lambda agent: getattr(agent, method)(where, server))


@pytest.mark.slow
@pytest.mark.parametrize("way", ["an earlier pool", "a new thread"])
def test_a_hook_may_await_its_own_thread(serf_cluster, way):
    async def act(agent):
        if way == "an earlier pool":
            await asyncio.wrap_future(pool.submit(time.sleep, 0.3))
        else:
            loop = asyncio.get_running_loop()
            done = loop.create_future()
            threading.Timer(0.3, loop.call_soon_threadsafe, [done.set_result, None]).start()
            await done
        agent.logger.info("paged")

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        cluster = serf_cluster(2, hook_timeout="5s")
        call(cluster, act)
    assert "paged" in cluster.log


@pytest.mark.slow
@pytest.mark.parametrize("own_process", [True, False])
def test_an_endless_hook_fails_the_test(serf_cluster, own_process):
    def act(agent):
        while True:
            with pytest.raises(ZeroDivisionError):
                _ = 1 / 0

    with pytest.raises(HookFailed, match=r"has blocked for 0.2 s"):
        call(serf_cluster(2), act, hook_timeout="200ms", own_process=own_process)


@pytest.mark.slow
def test_waiting_for_a_thread_or_a_program_is_no_blocking(serf_cluster):
    async def act(agent):
        await agent.in_thread(time.sleep, 0.8)
        await agent.run(["sleep", "0.8"])

    cluster = serf_cluster(2)
    call(cluster, act, hook_timeout="500ms")
    assert cluster.stats().errors == 0


@pytest.mark.parametrize("own_process", [True, False])
def test_a_plugin_gets_a_join_for_each_live_member_at_its_start(serf_cluster, own_process):
    class Plugin:
        joined = ()

        @hookimpl
        def member_join(self, members):
            self.joined += tuple(member.name for member in members)

    cluster = serf_cluster(3)
    cluster.fail("n3")
    assert sorted(cluster.load(Plugin, own_process=own_process).joined) == ["n1", "n2"]


class Colour(Enum):
    RED = "red"


class Target(Struct):
    host: str
    wait: Seconds


def test_settings_may_be_given_as_the_objects_that_the_plugin_gets(serf_cluster):
    class Plugin:
        class Settings(Struct):
            colour: Colour
            targets: list[Target]
            pause: timedelta

        def __init__(self, settings):
            self.settings = settings

    given = {
        "colour": Colour.RED,
        "targets": [Target("a", Seconds(1.5))],
        "pause": timedelta(seconds=3),
    }
    assert serf_cluster(1).load(Plugin, **given).settings == Plugin.Settings(**given)


def test_a_reload_keeps_a_plugin_that_only_declares_permissions(serf_cluster):
    class Plugin:
        class Settings(Struct):
            certificate: str

        @staticmethod
        @hookimpl
        def needed_permissions(needs): ...

    cluster = serf_cluster(1)
    assert cluster.load(Plugin, certificate="/z") is cluster.reload()
