"""The running process: signals, addresses, joins, reloads, and notifications to systemd."""

import os
import re
import signal
import socket
import textwrap
import time
from functools import partial
from pathlib import Path

import pytest

from serfd.client.errors import ConnectionClosed
from serfd.protocol.wire.swim_messages import Ping, encode
from tests.end_to_end.notify_socket import Systemd
from tests.end_to_end.processes import (
    LIMIT,
    SERFCTL,
    SERFD,
    AgentProcess,
    Agents,
    all_see,
    all_see_exactly,
    free_port,
    run,
    toml,
    until,
    until_is,
)
from tests.own_network import INTERFACE, ip, own_network

pytestmark = [pytest.mark.daemon, pytest.mark.long]

__all__ = ["own_network"]

# A silent member is reported as failed within two seconds.
QUICK = {"gossip": {"probe_interval": "200ms", "probe_timeout": "100ms"}}

IN_DAEMON = {"own_process": False}
DIARY = """
from pathlib import Path
from twisted.internet.defer import Deferred
from serfd.hooks import Struct, hookimpl


class Plugin:
    class Settings(Struct, frozen=True):
        diary: str

    def __init__(self, agent, settings):
        self.agent, self.path = agent, Path(settings.diary)

    def write(self, text):
        with self.path.open("a") as file:
            print(text, file=file)

"""


def plugin(folder: Path, name: str, hooks: str) -> Path:
    """Write a plugin that keeps a diary, and return the diary's path."""
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.py").write_text(DIARY + textwrap.indent(textwrap.dedent(hooks), "    "))
    return folder / f"{name}.diary"


def enabled(folder: Path, *names: str) -> dict[str, object]:
    """Return the settings that enable these plugins."""
    plugins = {name: {"diary": str(folder / f"{name}.diary")} for name in names}
    return {"plugin_dirs": [str(folder)], "plugins": plugins}


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


# Signals


@pytest.mark.parametrize(
    ("number", "setting", "code", "seen"),
    [
        (signal.SIGINT, {}, 0, "left"),
        (signal.SIGTERM, {}, 1, "failed"),
        (signal.SIGTERM, {"leave_on_terminate": True}, 0, "left"),
        (signal.SIGINT, {"skip_leave_on_interrupt": True}, 1, "failed"),
    ],
)
def test_a_signal_ends_the_daemon_with_or_without_a_leave(agents, number, setting, code, seen):
    pair = agents.cluster(
        {"stays": "serfd", "goes": "serfd"}, configs={"serfd": {**QUICK, **setting}}
    )
    pair["goes"].signal(number)
    assert pair["goes"].exit_code() == code
    all_see_exactly([pair["stays"]], {"stays": "alive", "goes": seen})
    shown = str(signal.strsignal(number)).lower()
    assert f"[INFO] agent: Caught signal: {shown}\n" in pair["goes"].log()
    without_leave = "[WARN] serf: Shutdown without a Leave\n" in pair["goes"].log()
    assert without_leave == (seen == "failed")
    assert pair["goes"].log().endswith("[INFO] agent: shutdown complete\n")


@pytest.mark.parametrize("second", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_second_signal_ends_the_daemon_immediately(agents, tmp_path, second):
    diary = plugin(
        tmp_path / "plugins", "slow", "@hookimpl\nasync def stop(self):\n"
        "    self.write('stopping')\n    await Deferred()",
    )  # fmt: skip
    agent = agents.start("serfd", "slow", config=enabled(diary.parent, "slow"))
    agent.signal(signal.SIGINT)
    until("the plugin is stopping", lambda: lines(diary) == ["stopping"])
    start = time.monotonic()
    agent.signal(second)
    assert agent.exit_code() == 1
    # The plugin may take 30 s for its stop.
    assert time.monotonic() - start < 15


@pytest.mark.parametrize("number", [signal.SIGUSR2, signal.SIGTERM])
def test_systemds_signal_after_serfctl_leave_lets_the_stop_hooks_finish(agents, tmp_path, number):
    diary = plugin(
        tmp_path / "plugins",
        "slow",
        """
        @hookimpl
        async def stop(self):
            while not self.path.exists():
                await self.agent.sleep(0.05)
            self.write("stopped")
        """,
    )
    agent = agents.start("serfd", "slow", config=enabled(diary.parent, "slow"))
    run(SERFCTL, "leave", "-rpc-addr", agent.rpc_addr)
    agent.signal(number)
    until(
        "the signal is handled", lambda: "already stopping" in agent.log() or not agent.is_running
    )
    diary.touch()
    assert agent.exit_code() == 0
    assert lines(diary) == ["stopped"]


def test_systemds_signal_in_the_last_moment_of_the_exit_leaves_the_status(agents, tmp_path):
    # Python finalizes modules after it has removed the handlers of signals.
    diary = plugin(
        tmp_path / "plugins",
        "late",
        f"""
        @hookimpl
        def stop(self):
            import os, sys
            class Late:
                def __del__(self, kill=os.kill, pid=os.getpid(), write=os.write):
                    write(2, b"signalling")
                    kill(pid, {signal.SIGUSR2:d})
            sys.modules["late"] = Late()
        """,
    )
    agent = agents.start("serfd", "late", config=enabled(diary.parent, "late") | IN_DAEMON)
    run(SERFCTL, "leave", "-rpc-addr", agent.rpc_addr)
    assert agent.exit_code() == 0
    assert "signalling" in agent.log()


def test_a_second_ctrl_c_during_a_leave_ends_the_daemon_without_a_traceback(agents):
    pair = agents.cluster({"stays": "serfd", "goes": "serfd"})
    goes = pair["goes"]
    goes.signal(signal.SIGINT)
    goes.wait_for_log("requesting graceful leave from Serf")
    goes.signal(signal.SIGINT)
    assert goes.exit_code() == 1
    assert "Traceback" not in goes.log()
    assert "[ERR]" not in goes.log()
    assert goes.log().count("agent: shutdown complete") == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_second_signal_ends_a_daemon_that_hangs_and_logs_its_stack(agents, tmp_path, number):
    diary = plugin(
        tmp_path / "plugins", "busy", "@hookimpl\ndef member_update(self):\n"
        "    self.write('working')\n"
        "    while True: pass",
    )  # fmt: skip
    busy = agents.start("serfd", "busy", config=enabled(diary.parent, "busy") | IN_DAEMON)
    idle = agents.start("serfd", "idle")
    idle.join(busy)
    with idle.client() as client:
        client.tags({"busy": "loop"})
    until("the plugin hangs", lambda: lines(diary) == ["working"])
    busy.signal(number)
    busy.signal(number)
    # Two pending signals of the same number count as one, so repeat it.
    until("the daemon ends", lambda: not busy.is_running or busy.signal(number))
    assert busy.exit_code() == 1
    assert re.search(r'busy.py", line \d+ in member_update\n', busy.log())


def test_a_stop_by_the_service_manager_exits_with_status_0(agents):
    pair = agents.cluster({"stays": "serfd", "goes": "serfd"}, configs={"serfd": QUICK})
    pair["goes"].signal(signal.SIGUSR2)
    assert pair["goes"].exit_code() == 0
    assert "[WARN] serf: Shutdown without a Leave\n" in pair["goes"].log()
    all_see_exactly([pair["stays"]], {"stays": "alive", "goes": "failed"})


def test_a_node_that_loses_the_vote_on_its_name_exits_with_status_2(agents, tmp_path):
    three = agents.cluster({"one": "serfd", "two": "serfd", "three": "serfd"})
    folder = tmp_path / "impostor"
    folder.mkdir()
    others = Agents(folder)
    try:
        impostor = others.start("serfd", "one")
        impostor.join(three["two"])
        assert impostor.exit_code() == 2
        *_, last = impostor.log().splitlines()
        assert last == "serfd: another node bears this node's name"
    finally:
        others.end()
    assert three["one"].is_running


def test_a_second_daemon_on_the_same_addresses_changes_no_file(agents, tmp_path):
    (tmp_path / "tags").write_text('{"role": "web"}')
    files = (
        f"-snapshot={tmp_path / 'snapshot'}",
        f"-tags-file={tmp_path / 'tags'}",
    )
    first = agents.start("serfd", "first", *files)
    with first.client() as client:
        client.tags({"role": "db"})
    snapshot, tags = tmp_path / "snapshot", tmp_path / "tags"
    until("the snapshot names the node", lambda: "alive: first" in snapshot.read_text())
    old_snapshot, old_tags = snapshot.read_text(), tags.read_text()
    inodes = [path.stat().st_ino for path in (snapshot, tags)]
    for addresses in (
        (f"-bind={first.bind}", "-rpc-addr=127.0.0.1:0"),
        ("-bind=127.0.0.1:0", f"-rpc-addr={first.rpc_addr}"),
    ):
        done = run(SERFD, "-node=second", *addresses, *files)
        assert done.returncode == 2
        [line] = done.stderr.splitlines()
        assert line.startswith("serfd: cannot listen on ")
        assert line.endswith("Address already in use; another agent may be running")
    assert [path.stat().st_ino for path in (snapshot, tags)] == inodes
    assert tags.read_text() == old_tags
    # The first daemon may have appended to its snapshot.
    assert snapshot.read_text().startswith(old_snapshot)
    assert "second" not in snapshot.read_text()


def test_a_start_that_fails_because_of_its_keyring_creates_no_snapshot(tmp_path):
    (tmp_path / "keys").write_text("[]")
    snapshot = tmp_path / "snapshot"
    done = run(
        SERFD, "-bind=127.0.0.1:0", "-rpc-addr=127.0.0.1:0",
        f"-snapshot={snapshot}", f"-keyring-file={tmp_path / 'keys'}",
    )  # fmt: skip
    assert done.returncode == 78
    assert not snapshot.exists()


def test_sigquit_logs_the_stacks_of_all_threads_and_ends_the_daemon(agents, tmp_path):
    diary = plugin(
        tmp_path / "plugins", "busy", "@hookimpl\ndef member_update(self):\n"
        "    self.working = self.agent.in_thread(self.work)\n"
        "    while True: pass\n"
        "def work(self):\n"
        "    self.write('working')\n"
        "    while True: pass",
    )  # fmt: skip
    busy = agents.start("serfd", "busy", config=enabled(diary.parent, "busy") | IN_DAEMON)
    idle = agents.start("serfd", "idle")
    idle.join(busy)
    with idle.client() as client:
        client.tags({"busy": "loop"})
    until("the plugin hangs", lambda: lines(diary) == ["working"])
    for agent in (busy, idle):
        agent.signal(signal.SIGQUIT)
        assert agent.exit_code() == 2
        assert "(most recent call first):\n" in agent.log()
        assert re.search(r'serfd/daemon/service.py", line \d+ in run\n', agent.log())
    assert re.search(r'busy.py", line \d+ in member_update\n', busy.log())
    assert re.search(r'busy.py", line \d+ in work\n', busy.log())


def test_a_plugin_that_does_not_stop_delays_the_end_only_until_its_timeout(agents, tmp_path):
    diary = plugin(
        tmp_path / "plugins", "slow", "@hookimpl\nasync def stop(self): await Deferred()"
    )
    config = {"hook_timeout": "500ms", **enabled(diary.parent, "slow")}
    agent = agents.start("serfd", "slow", config=config)
    agent.signal(signal.SIGINT)
    assert agent.exit_code() == 0


WAYS_TO_A_THREAD = """
@hookimpl
async def start(self):
    import asyncio, threading
    from twisted.internet.threads import deferToThread

    ways = self.agent.in_thread, asyncio.to_thread, deferToThread
    if self.agent.plugin == "hangs":
        threading.Thread(target=self.hang, name="its own").start()
        async def wait(way):
            await way(self.hang)
        self.tasks = [asyncio.create_task(wait(way)) for way in ways for _ in range(40)]
    else:
        await self.agent.sleep(0.01)  # the other's tasks come first
        for way in ways:
            await way(self.write, "worked")

def hang(self):
    import threading
    threading.Event().wait()

@hookimpl
def stop(self):
    import time
    self.agent.in_thread(lambda: (time.sleep(0.2), self.write("finished")))
"""


def test_threads_that_hang_delay_no_other_plugin_and_are_abandoned_at_the_stop(agents, tmp_path):
    plugin(tmp_path / "plugins", "hangs", WAYS_TO_A_THREAD)
    diary = plugin(tmp_path / "plugins", "works", WAYS_TO_A_THREAD)
    config = {"hook_timeout": "3s", **enabled(diary.parent, "hangs", "works"), **IN_DAEMON}
    agent = agents.start("serfd", "busy", config=config)
    until("the other plugin has used threads", lambda: lines(diary) == ["worked"] * 3)
    agent.signal(signal.SIGUSR2)
    assert agent.exit_code() == 0
    assert lines(diary)[3:] == ["finished"]
    abandoned = " ".join(re.findall("abandoning the thread (.*)", agent.log()))
    assert "plugin hangs" in abandoned
    assert "its own" in abandoned
    assert "works" not in abandoned
    assert re.search(r'hangs.py", line \d+, in hang\n', agent.log())


def is_closed(client):
    try:
        client.members()
    except ConnectionClosed:
        return True
    return False


def test_a_leave_over_rpc_is_answered_before_the_daemon_ends(agents):
    pair = agents.cluster({"stays": "serfd", "goes": "serfd"})
    with pair["goes"].client() as client, pair["goes"].client() as other:
        assert other.members()
        client.leave()  # raises ConnectionClosed if the answer is lost
        for each in (client, other):
            until("the connection is closed", partial(is_closed, each))
    assert pair["goes"].exit_code() == 0
    all_see([pair["stays"]], goes="left")


@pytest.mark.parametrize("way", [signal.SIGINT, signal.SIGTERM, "rpc", "plugin"])
def test_plugins_may_hand_over_before_the_others_learn_of_a_leave(agents, tmp_path, way):
    diary = plugin(
        tmp_path / "plugins",
        "holder",
        """
        @hookimpl
        async def leaving(self):
            await self.agent.user_event("handover", coalesce=False)
            self.write(self.agent.me.status.text)

        @hookimpl
        async def user_event(self, event):
            if event.name == "go":
                await self.agent.leave()
                self.write("left")
        """,
    )
    config = {"leave_on_terminate": True, **enabled(diary.parent, "holder")}
    stays = agents.start("serfd", "stays")
    goes = agents.start("serfd", "goes", config=config)
    goes.join(stays)
    if way == "plugin":
        with stays.client() as client:
            client.event("go", coalesce=False)
        until("it has left", lambda: "left" in lines(diary))
    elif way == "rpc":
        with goes.client() as client:
            client.leave()
    else:
        goes.signal(way)
    all_see([stays], goes="left")
    assert lines(diary)[0] == "alive"
    log = stays.log()
    assert 0 < log.index("Received event: user-event: handover") < log.index("member-leave")


def test_a_plugin_can_reload_the_configuration_read_the_log_and_stop_the_daemon(agents, tmp_path):
    diary = plugin(
        tmp_path / "plugins",
        "admin",
        """
        @hookimpl
        def start(self):
            self.agent.follow_log(lambda lines: self.write("\\n".join(lines)))

        @hookimpl
        async def user_event(self, event):
            if event.name == "reload":
                self.agent.reload()
            else:
                await self.agent.leave()
                self.agent.shut_down()
        """,
    )
    agent = agents.start("serfd", "alone", config=enabled(diary.parent, "admin"))
    with agent.client() as client:
        client.event("reload", coalesce=False)
        until("the plugin reads about the reload", lambda: "Reload complete" in str(lines(diary)))
        client.event("stop", coalesce=False)
    assert agent.exit_code() == 0
    assert "Shutdown without a Leave" not in agent.log()


def test_serfctl_leave_reports_success(agents):
    agent = agents.start("serfd", "alone")
    done = run(SERFCTL, "leave", f"-rpc-addr={agent.rpc_addr}")
    assert (done.returncode, done.stdout, done.stderr) == (0, "Graceful leave complete\n", "")
    assert agent.exit_code() == 0


def test_plugins_can_use_the_agent_while_they_stop(agents, tmp_path):
    diary = plugin(
        tmp_path / "plugins",
        "polite",
        """
        @hookimpl
        async def stop(self):
            self.write("stop of one of %d" % len(self.agent.members()))
        """,
    )
    agent = agents.start("serfd", "one", config=enabled(diary.parent, "polite"))
    agent.signal(signal.SIGTERM)
    assert agent.exit_code() == 1
    assert lines(diary) == ["stop of one of 1"]


# Addresses


def test_agents_bound_to_all_addresses_reach_each_other_on_an_ipv6_network(own_network, agents):
    ip(f"addr flush dev {INTERFACE}")
    ip(f"addr add fd00::7/64 dev {INTERFACE} nodad")
    one, other = (agents.start("serfd", name, host="0.0.0.0") for name in ("one", "other"))
    with one.client() as client:
        assert client.join([f"[fd00::7]:{other.port}"]) == 1
        all_see_exactly([one, other], {"one": "alive", "other": "alive"})
        assert one.members()["other"].address == f"[fd00::7]:{other.port}"
        # The query and its acks are packets.
        answers = client.query("load", want_ack=True, timeout=LIMIT)
        assert {next(answers)["From"] for _ in range(2)} == {"one", "other"}


# Joining at start


def test_a_join_at_start_needs_only_one_answer(agents):
    friend = agents.start("serfd", "friend")
    agent = agents.start("serfd", "agent", "-join=127.0.0.1:1", f"-join={friend.bind}")
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})


@pytest.mark.parametrize("profile", ["lan", "local"])
def test_two_nodes_joined_by_a_third_learn_of_each_other(agents, profile):
    # No push/pull later, which would hide a failure.
    never = {"gossip": {"push_pull_interval": "0s"}}
    three = {
        name: agents.start("serfd", name, f"-profile={profile}", config=never)
        for name in ("agent", "one", "two")
    }
    with three["agent"].client() as client:
        assert client.join([three["one"].bind, three["two"].bind]) == 2
    all_see_exactly(three.values(), dict.fromkeys(three, "alive"))


@pytest.mark.parametrize("end", ["kill", "terminate"])
def test_a_node_with_a_snapshot_rejoins_after_a_restart(agents, tmp_path, end):
    # The others do not try to reconnect: the node must remember them.
    never = {"reconnect_interval": "24h"}
    path = tmp_path / "snapshot"
    friend = agents.start("serfd", "friend", config=never)
    agent = agents.start("serfd", "agent", config={**never, "snapshot_path": str(path)})
    agent.join(friend)
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})
    until(
        "the snapshot names the friend", lambda: f"alive: friend {friend.bind}" in path.read_text()
    )
    if end == "kill":
        agent.kill()
    else:
        agent.signal(signal.SIGTERM)
        assert agent.exit_code() == 1
    all_see([friend], agent="failed")
    agent.restart()
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})
    agent.wait_for_log("Re-joined to previously known node: friend")


def test_retry_join_continues_until_a_node_answers(agents):
    friend = agents.prepare("serfd", "friend")
    bind = f"127.0.0.1:{free_port()}"
    agent = agents.start("serfd", "agent", f"-retry-join={bind}", "-retry-interval=1s")
    agent.wait_for_log("connect: connection refused, retrying in 1s\n")
    friend.launch(bind, f"127.0.0.1:{free_port()}")
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})


def test_nodes_joined_at_start_are_found_again_after_an_outage(agents):
    # The agent forgets failed members soon, and does not reconnect to them.
    forgetful = {**QUICK, "reconnect_timeout": "1s", "reconnect_interval": "24h"}
    friend = agents.start("serfd", "friend")
    agent = agents.start(
        "serfd", "agent", f"-retry-join={friend.bind}", "-retry-interval=1s", config=forgetful
    )
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})
    friend.kill()
    all_see_exactly([agent], {"agent": "alive"})
    friend.restart()
    all_see_exactly([agent, friend], {"agent": "alive", "friend": "alive"})


# Reload


class Reloads:
    """An agent with a configuration file that the test changes."""

    def __init__(self, agents, tmp_path: Path, table) -> None:
        self.path = tmp_path / "serfd.toml"
        self.write(table)
        self.agent = agents.start("serfd", "reloads", f"-config={self.path}")

    def write(self, table) -> None:
        self.path.write_text(table if isinstance(table, str) else toml(table))

    def reload(self, table, *, logs: str = "[INFO] agent: Reload complete") -> None:
        """Change the file, reload it, and wait until the agent logs the result."""
        before = self.agent.log().count(logs)
        self.write(table)
        self.agent.signal(signal.SIGHUP)
        until(f"the agent logs {logs!r}", lambda: self.agent.log().count(logs) > before)


@pytest.fixture
def reloads(agents, tmp_path):
    return lambda table: Reloads(agents, tmp_path, table)


def test_a_reload_applies_and_gossips_the_tags_that_changed_in_the_file(agents, reloads):
    reloading = reloads({"tags": {"role": "web", "same": "file", "old": "yes"}})
    agent, friend = reloading.agent, agents.start("serfd", "friend")
    agent.join(friend)
    with agent.client() as client:
        client.tags({"same": "rpc", "new": "rpc", "by-rpc": "rpc"})
    reloading.reload({"tags": {"role": "db", "same": "file", "new": "file"}})

    def tags_seen_by(seer: AgentProcess) -> dict[str, str]:
        return dict(seer.members()["reloads"].tags)

    for seer in (agent, friend):
        until_is(
            f"the tags as {seer.name} sees them",
            partial(tags_seen_by, seer),
            {"role": "db", "same": "rpc", "new": "file", "by-rpc": "rpc"},
        )


def ping(agent: AgentProcess, name: str) -> None:
    """Send a ping for `name`, which the agent logs at DEBUG, and wait until it answers another."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.settimeout(LIMIT)
        udp.sendto(encode(Ping(1, name)), ("127.0.0.1", agent.port))
        udp.sendto(encode(Ping(2, agent.name)), ("127.0.0.1", agent.port))
        udp.recv(65_536)


def test_a_reload_changes_the_log_level(reloads):
    reloading = reloads({"log_level": "INFO"})
    agent = reloading.agent
    ping(agent, "before")
    reloading.reload({"log_level": "DEBUG"})
    ping(agent, "after")
    agent.wait_for_log("[DEBUG] memberlist: ping for after from ")
    assert "ping for before" not in agent.log()


def test_a_reload_adds_replaces_and_removes_plugins_but_keeps_unchanged_ones(reloads, tmp_path):
    folder = tmp_path / "plugins"
    hooks = "@hookimpl\ndef start(self): self.write('{0} starts')\n"
    hooks += "@hookimpl\ndef stop(self): self.write('{0} stops')\n"
    diaries = {
        name: plugin(folder, name, hooks.format(f"{name} 1")) for name in ("kept", "new", "gone")
    }
    reloading = reloads(enabled(folder, "kept", "gone"))
    until("plugins start", lambda: lines(diaries["gone"]) and lines(diaries["kept"]))
    reloading.reload(enabled(folder, "kept", "new"))
    assert {name: lines(path) for name, path in diaries.items()} == {
        "kept": ["kept 1 starts"],
        "new": ["new 1 starts"],
        "gone": ["gone 1 starts", "gone 1 stops"],
    }
    plugin(folder, "new", hooks.format("new 2"))
    reloading.reload(enabled(folder, "kept", "new"))
    assert lines(diaries["new"]) == ["new 1 starts", "new 1 stops", "new 2 starts"]
    assert lines(diaries["kept"]) == ["kept 1 starts"]


def test_a_reload_frees_the_plugin_that_it_has_replaced(reloads, tmp_path):
    folder = tmp_path / "plugins"
    # The plugin refers to itself, and keeps Python from collecting garbage by its own choice.
    hooks = "@hookimpl\ndef start(self): import gc; gc.disable(); self.me = self\n"
    hooks += "def __del__(self): self.write('{0} is freed')\n"
    diary = plugin(folder, "cyclic", hooks.format("first"))
    reloading = reloads(enabled(folder, "cyclic") | IN_DAEMON)
    plugin(folder, "cyclic", hooks.format("second"))
    reloading.reload(enabled(folder, "cyclic") | IN_DAEMON)
    until_is("the diary", partial(lines, diary), ["first is freed"])


@pytest.mark.parametrize(
    ("broken", "why"),
    [
        ("tags = ", "not valid TOML"),
        ("start_join = " + "[" * 100_000, "nested too deeply"),
        ("protocol = " + "9" * 5_000, "a number is larger than 64 bits"),
        ({"tags": {"role": "db"}, "log_level": "LOUD"}, "log_level 'LOUD' is unknown"),
        ({"tags": {"role": "db"}, "bogus": 1}, "unknown key 'bogus'"),
        ({"tags": {"role": "db"}, "plugins": {"nope": {}}}, "plugin 'nope'"),
    ],
)
def test_a_reload_of_an_invalid_file_changes_nothing_and_logs_the_reason(reloads, broken, why):
    reloading = reloads({"tags": {"role": "web"}})
    reloading.reload(broken, logs="[ERR] agent: Failed to reload configs, nothing is changed: ")
    assert why in reloading.agent.log()
    assert reloading.agent.members()["reloads"].tags == {"role": "web"}
    reloading.reload({"tags": {"role": "fixed"}})
    assert reloading.agent.members()["reloads"].tags == {"role": "fixed"}


def test_a_reload_with_tags_that_are_too_long_changes_nothing(reloads, tmp_path):
    hooks = "@hookimpl\ndef start(self): self.write('starts')\n"
    hooks += "@hookimpl\ndef stop(self): self.write('stops')\n"
    diary = plugin(tmp_path / "plugins", "old", hooks)
    before = {"tags": {"role": "web"}, **enabled(diary.parent, "old")}
    reloading = reloads(before)
    agent = reloading.agent
    until("the plugin starts", lambda: lines(diary) == ["starts"])
    reloading.reload(
        {"tags": {"role": "x" * 600}, "log_level": "DEBUG"},
        logs="[ERR] agent: Failed to reload configs, nothing is changed: Encoded length of tags "
        "exceeds limit of 512 bytes",
    )
    ping(agent, "other")
    assert "[DEBUG]" not in agent.log()
    assert agent.members()["reloads"].tags == {"role": "web"}
    reloading.reload({**before, "tags": {"role": "db"}})
    assert agent.members()["reloads"].tags == {"role": "db"}
    assert lines(diary) == ["starts"]


def test_tags_in_a_file_survive_reloads_and_restarts(agents, tmp_path):
    file = tmp_path / "tags.json"
    agent = agents.start("serfd", "tagged", f"-tags-file={file}")
    with agent.client() as client:
        client.tags({"role": "web", "dc": "east"})
        client.tags({"role": "db"}, delete=["dc"])
    agent.signal(signal.SIGHUP)
    agent.wait_for_log("Reload complete")
    assert agent.members()["tagged"].tags == {"role": "db"}
    assert file.read_text() == '{\n  "role": "db"\n}'
    agent.kill()
    agent.restart()
    assert agent.members()["tagged"].tags == {"role": "db"}
    assert f"[INFO] agent: Restored 1 tag(s) from {file}" in agent.log()


def test_the_setting_role_is_a_tag_that_a_reload_can_change(reloads):
    reloading = reloads({"role": "web", "tags": {"dc": "east"}})
    assert reloading.agent.members()["reloads"].tags == {"role": "web", "dc": "east"}
    warning = "[WARN] agent: Deprecation warning: 'role' has been replaced with 'tags'"
    assert warning in reloading.agent.log()
    reloading.reload({"role": "db", "tags": {"dc": "east"}})
    assert reloading.agent.members()["reloads"].tags == {"role": "db", "dc": "east"}
    assert "role has changed: needs a restart" not in reloading.agent.log()


def test_adjusted_and_useless_settings_cause_warnings(reloads):
    warnings = [
        "[WARN] agent: 'RetryInterval' is too low. Setting to 1s\n",
        "[WARN] agent: 'BroadcastTimeout' is too low. Setting to 1s\n",
        "[WARN] agent: 'RejoinAfterLeave' enabled without snapshot file\n",
    ]
    odd = {"retry_interval": "-1s", "broadcast_timeout": "999ms", "rejoin_after_leave": True}
    reloading = reloads(odd)
    reloading.agent.wait_for_log(warnings[-1])
    assert all(line in reloading.agent.log() for line in warnings)
    reloading.reload(odd)
    assert [reloading.agent.log().count(line) for line in warnings] == [2, 2, 2]
    reloading.reload({"retry_interval": "1s", "broadcast_timeout": "1s", "snapshot_path": "s"})
    assert [reloading.agent.log().count(line) for line in warnings] == [2, 2, 2]


def test_a_reload_logs_which_changes_need_a_restart(reloads):
    reloading = reloads({"profile": "local"})
    reloading.reload({"profile": "local", "reconnect_interval": "5s", "rpc_auth": "secret"})
    log = reloading.agent.log()
    assert "[WARN] agent: reconnect_interval has changed: needs a restart" in log
    assert "[WARN] agent: rpc_auth has changed: needs a restart" in log
    assert "secret" not in log
    assert "profile has changed" not in log


def test_serfctl_reload_prints_the_outcome_and_status_names_what_waits(agents, reloads, tmp_path):
    seed, reloading = agents.start("serfd", "seed"), reloads({})

    def serfctl(*words):
        done = run(SERFCTL, *words, f"-rpc-addr={reloading.agent.rpc_addr}")
        return done.returncode, done.stdout + done.stderr

    reloading.write({"bogus": 1})
    code, said = serfctl("reload")
    assert code == 1
    assert said.startswith("Error reloading: nothing is changed: ")
    assert "unknown key 'bogus'" in said
    assert re.search("last reload has failed: .*unknown key 'bogus'", serfctl("status", "-all")[1])

    for _ in range(2):  # the second reload changes nothing, and the setting still waits
        reloading.write({"rpc_auth": "secret", "retry_join": [seed.bind]})
        assert serfctl("reload") == (
            0,
            "Reload complete\nThese settings need a restart: rpc_auth\n",
        )
    all_see([seed], reloads="alive")
    code, said = serfctl("status")
    assert (code, "secret" in said) == (0, False)
    assert "changed settings wait for a restart: rpc_auth" in said
    assert "reload has failed" not in said
    assert re.findall(r"reload (failed|succeeded)", serfctl("history")[1]) == [
        "failed",
        "succeeded",
    ]

    reloading.write({})
    assert serfctl("reload") == (0, "Reload complete\n")
    assert "restart" not in serfctl("status")[1]

    plugin(tmp_path, "broken", "@hookimpl\ndef start(self): raise OSError('no database')")
    reloading.write(enabled(tmp_path, "broken"))
    code, said = serfctl("reload")
    assert code == 1
    assert re.search("Plugin broken is failing: .*no database", said)


# systemd


@pytest.fixture
def systemd(tmp_path):
    systemd = Systemd(str(tmp_path / "notify"))
    yield systemd
    systemd.close()


def test_the_socket_of_systemd_may_be_abstract(agents, tmp_path):
    systemd = Systemd(f"@serfd-test{tmp_path}")
    agents.start("serfd", "unit", env={"NOTIFY_SOCKET": systemd.address})
    systemd.wait("READY=1")
    systemd.close()


def test_systemd_is_notified_of_every_change_of_state(agents, systemd):
    env = {"NOTIFY_SOCKET": systemd.address, "WATCHDOG_USEC": "200000", "WATCHDOG_PID": ""}
    agent = agents.start("serfd", "unit", env=env)
    systemd.wait("READY=1")
    [ready] = [message for message in systemd.messages() if "READY=1" in message]
    assert "STATUS=unit: 1 members, 0 failed, 0 left" in ready
    systemd.wait("WATCHDOG=1", times=5)
    friend = agents.start("serfd", "friend")
    friend.join(agent)
    systemd.wait("STATUS=unit: 2 members, 0 failed, 0 left")
    agent.signal(signal.SIGHUP)
    systemd.wait("READY=1", times=2)
    [reloading] = [message for message in systemd.messages() if "RELOADING=1" in message]
    [stamp] = [line for line in reloading if line.startswith("MONOTONIC_USEC=")]
    assert 0 <= time.monotonic() - int(stamp.partition("=")[2]) / 1e6 < 60
    agent.signal(signal.SIGINT)
    assert agent.exit_code() == 0
    systemd.wait("STOPPING=1")


def test_a_node_joins_with_the_tags_that_its_plugins_give_it(agents, tmp_path):
    plugin(
        tmp_path / "plugins",
        "tagged",
        """
        @hookimpl
        def first_tags(self):
            return {"health": "critical"}
        """,
    )
    diary = plugin(
        tmp_path / "plugins",
        "watches",
        """
        @hookimpl
        def member_join(self, members):
            for member in members:
                self.write(f"{member.name} {dict(member.tags)}")
        """,
    )
    friend = agents.start("serfd", "friend", config=enabled(diary.parent, "watches"))
    config = {**enabled(diary.parent, "tagged"), "start_join": [friend.bind]}
    agents.start("serfd", "new", config=config)
    until("it has joined", lambda: len(lines(diary)) == 2)
    assert lines(diary) == ["friend {}", "new {'health': 'critical'}"]


def test_systemd_is_notified_when_the_join_and_the_plugins_starts_are_finished(
    agents, systemd, tmp_path
):
    diary = plugin(
        tmp_path / "plugins",
        "waits",
        """
        @hookimpl
        async def start(self):
            self.write("starting with %d members" % len(self.agent.members()))
            await self.agent.in_thread(self.wait)
            self.write("started")

        def wait(self):
            with open(self.path.with_suffix(".gate")) as gate:
                gate.read()
        """,
    )
    gate = diary.with_suffix(".gate")
    os.mkfifo(gate)
    friend = agents.start("serfd", "friend")
    agent = agents.prepare(
        "serfd", "unit", f"-join={friend.bind}", config=enabled(diary.parent, "waits"),
        env={"NOTIFY_SOCKET": systemd.address},
    )  # fmt: skip
    agent.launch(f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}")
    until("the plugin starts", lambda: lines(diary) == ["starting with 2 members"])
    assert agent.stats()
    assert not any("READY=1" in message for message in systemd.messages())
    gate.write_text("go")
    systemd.wait("READY=1")
    assert lines(diary) == ["starting with 2 members", "started"]


def test_without_systemd_no_notification_is_sent(agents, systemd):
    agent = agents.start("serfd", "free", env={"NOTIFY_SOCKET": ""})
    agent.signal(signal.SIGTERM)
    assert agent.exit_code() == 1
    assert systemd.messages() == []
