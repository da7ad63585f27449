"""The pages about writing plugins agree with the code."""

import inspect
import os
import re
import subprocess
import sys
import textwrap
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import msgspec
import pytest

from plugins.script.failed_runs import OUTPUT_MAX
from scripts import main_api
from serfd.base.errors import ConfigError
from serfd.config.load import load
from serfd.config.settings import Config
from serfd.events import MemberEventKind
from serfd.hooks import FileSettings, OwnedSettings, Owners, Status, hookimpl
from serfd.plugin_host.api import specs
from serfd.system.subprocesses.process import KILL_AFTER
from serfd.testing import HookFailed

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/guides/plugins.md").read_text()
IN_STEP = (ROOT / "docs/guides/keep-in-step.md").read_text()
DOCS = GUIDE + "".join(
    (ROOT / f"docs/reference/plugin-{page}.md").read_text() for page in ("toolkit", "runtime")
)
SERVERS, ALL_HOOKS = (ROOT / "tests/plugin_host" / name for name in ("servers.py", "tally.py"))


def found(pattern: str, text: str, flags: int = 0) -> str:
    """Return the first group of a pattern's first match."""
    match = re.search(pattern, text, flags)
    assert match is not None
    return match[1]


def section(title: str) -> str:
    return DOCS.partition(f"\n## {title}")[2].partition("\n## ")[0]


def test_the_guide_lists_each_main_hook_with_its_arguments():
    rows = re.findall(r"^\| `(\w+)` \|(.*?)\|", section("Hooks"), re.MULTILINE)
    shown = {hook: {"agent", "settings", *re.findall(r"\w+", cell)} for hook, cell in rows}
    assert shown == {hook: set(specs.HOOKS[hook]) for hook in main_api.HOOKS.split()}


def test_there_is_a_hook_for_every_event():
    members = {kind.value.replace("-", "_") for kind in MemberEventKind}
    others = {"service_changed", "user_event", "events_lost", "query", "query_heard"}
    others |= {"first_tags", "start", "leaving", "stop", "reload", "http_request"}
    others |= {"needed_permissions"}
    assert set(specs.HOOKS) == members | others


@pytest.mark.slow
def test_the_asyncio_example_posts_to_a_real_server(serf_cluster, tmp_path, monkeypatch):
    posted = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            posted.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(204)
            self.end_headers()

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        code = found(r"```python\n(.*?)```", section("asyncio"), re.DOTALL)
        (tmp_path / "alert.py").write_text(code.replace("8000", str(server.server_port)))
        cluster = serf_cluster(3)
        cluster.load(tmp_path / "alert.py")
        cluster.fail("n3")
    assert (posted, cluster.member("n1").tags) == ([b"n3"], {"alerted": "yes"})


def test_the_example_in_the_docs_is_the_tested_file():
    assert f"```python\n{SERVERS.read_text().rstrip()}\n```" in DOCS


def save_the_guides_plugins(folder):
    for name, code in re.findall(r"as `(\w+\.py)`:\s+```python\n(.*?)```", GUIDE + IN_STEP, re.S):
        (folder / name).write_text(code)


@pytest.mark.slow
def test_the_guides_plugins_pass_the_guides_tests(tmp_path):
    save_the_guides_plugins(tmp_path)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, "2 passed" in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.mark.slow
def test_the_guides_plugin_opens_one_ticket(serf_cluster, tmp_path, monkeypatch):
    plugin, program = tmp_path / "ticket.py", tmp_path / "open-ticket"
    plugin.write_text(found(r"```python\n(.*?)```", section("Once per cluster"), re.DOTALL))
    program.write_text(f'#!/bin/sh\necho "$2" >> {tmp_path}/tickets\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    cluster = serf_cluster(4)
    cluster.load(plugin, on=cluster.names, once=True)
    cluster.fail("n3")
    cluster.run(60)
    assert (tmp_path / "tickets").read_text() == "n3\n"


def test_the_guides_first_plugin_deploys_and_fails_with_its_program(serf_cluster, tmp_path):
    plugin, program = tmp_path / "deploy.py", tmp_path / "deploy"
    code = found(r"```python\n(.*?)```", section("User events"), re.DOTALL)
    plugin.write_text(code.replace("/usr/local/bin", str(tmp_path)))
    program.write_text('#!/bin/sh\ntest "$1" = v2\n')
    program.chmod(0o755)
    cluster = serf_cluster(2)
    cluster.load(plugin)
    cluster.user_event("deploy", "v2")
    with pytest.raises(HookFailed, match="deploy: exit status 1"):
        cluster.user_event("deploy", "v3")


def test_the_guides_configuration_runs_the_guides_plugin(serf_cluster, tmp_path):
    save_the_guides_plugins(tmp_path)
    file = tmp_path / "plugins.toml"
    file.write_text(found(r"```toml\n(.*?)```", section("Install it"), re.DOTALL))
    cluster = serf_cluster(1, plugin_dirs=[str(tmp_path)], plugins=load([file]).plugins)
    assert cluster.stats("journal").state == "running"


def test_the_example_writes_its_file_and_logs_a_member_without_a_port(serf_cluster, tmp_path):
    cluster, file = serf_cluster(3), tmp_path / "servers"
    table = {"target": file, "statuses": ["alive"], "tags": {"role": "web"}}
    cluster.update_tags("n2", role="web")
    with cluster.errors_allowed():
        cluster.load(SERVERS, **table)
        cluster.run(1)
    assert not file.exists()
    assert "n2 has no tag `port`" in cluster.log
    cluster.update_tags("n2", port="80")
    cluster.run(1)
    first = f"{cluster.member('n2').ip}:80\n"
    assert file.read_text() == first
    cluster.join("n4", tags={"role": "web", "port": "81"})
    cluster.run(1)
    assert file.read_text() == f"{first}{cluster.member('n4').ip}:81\n"


@pytest.mark.slow
def test_the_example_of_owners_runs_the_timer_on_one_member(serf_cluster, tmp_path, monkeypatch):
    text = section("Resources that belong to one member")
    log = tmp_path / "systemctl.log"
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$@" >> {log}\n')
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "backup.py").write_text(found(r"^```python\n(.*?)^```$", text, re.DOTALL | re.M))
    cluster = serf_cluster(3)
    for name in cluster.names:
        cluster.update_tags(name, role="db")
    plugins = cluster.load(tmp_path / "backup.py", on=cluster.names)
    cluster.run(10)
    assert log.read_text().count("start backup.timer\n") == 1
    (owner,) = [each._agent.name for each in plugins if each._owners.mine("backup")]
    cluster.leave(owner)
    cluster.run(1)
    last = log.read_text().splitlines()[-2:]
    assert sorted(last) == ["start backup.timer", "stop backup.timer"]


@pytest.mark.slow
def test_the_example_of_a_lease_stops_before_the_next_start(serf_cluster, tmp_path, monkeypatch):
    text = section("Resources that belong to one member").partition("### A lease")[2]
    log = tmp_path / "systemctl.log"
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$1" >> {log}\n')
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    (tmp_path / "jobs.py").write_text(found(r"^```python\n(.*?)^```$", text, re.DOTALL | re.M))
    cluster = serf_cluster(3)
    for name in cluster.names:
        cluster.update_tags(name, role="worker")
    plugins = cluster.load(tmp_path / "jobs.py", on=cluster.names)
    cluster.run(30)
    (holder,) = {each._lease.holder for each in plugins}
    log.write_text("")
    cluster.leave(holder)
    cluster.run(1)
    assert log.read_text().split() == ["stop", "start"]


def test_all_arguments_of_owners_are_documented():
    named = re.findall(r"`(\w+)`", section("Resources that belong to one member"))
    defaults = OwnedSettings()
    for name, argument in list(inspect.signature(Owners).parameters.items())[1:]:
        assert name in named
        assert argument.default == getattr(defaults, name)


def test_all_settings_of_generated_files_are_documented():
    named = set(re.findall(r"`(\w+)`", (ROOT / "docs/reference/generated-files.md").read_text()))
    assert {field.name for field in msgspec.structs.fields(FileSettings)} <= named


def test_the_settings_in_the_docs_accept_and_reject_the_documented_values(plugins):
    text = found(r"^```python\n(.*?)^```$", section("Settings"), re.DOTALL | re.MULTILINE)
    exec(text, {})  # it imports what it needs
    imports, start, rest = text.partition("class Settings")
    plugins.write(
        "a",
        f"{imports}class Plugin:\n{textwrap.indent(start + rest, '    ')}\n"
        "    def __init__(self, agent, settings): ...\n",
    )
    (loaded,) = plugins.load(a={"interval": "1m", "retries": 10})
    assert loaded.settings.interval == 60
    for table, error in (
        ({"interval": "0s"}, "plugin 'a': interval must be longer than 0"),
        ({"retries": 11}, "plugin 'a': key 'retries' in [plugins.a] must be at most 10, not 11"),
    ):
        with pytest.raises(ConfigError) as caught:
            plugins.load(a=table)
        assert str(caught.value).startswith(error)


class FindsSilent:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    async def user_event(self):
        text = found(r"^```python\n([^`]*^heard = .*?)^```$", DOCS, re.DOTALL | re.MULTILINE)
        names = {"agent": self.agent}
        exec(f"async def ask():\n{textwrap.indent(text, '    ')}\n    return heard, silent", names)
        self.seen = await names["ask"]()

    @hookimpl
    def query(self):
        return "mine"


def test_the_example_that_finds_silent_members_works(serf_cluster):
    cluster = serf_cluster(4)
    plugin = cluster.load(FindsSilent)
    cluster.answer("load", {"n3": "0.5"})
    start = cluster.now
    cluster.user_event("ask")
    assert plugin.seen == ({"n1": b"mine", "n3": b"0.5"}, ["n2", "n4"])
    assert 3.2 <= cluster.now - start < 3.4


class Diary:
    def __init__(self, agent):
        self.agent = agent
        self.seen = []

    @hookimpl
    def start(self):
        self.seen.append(("start", self._alive()))

    @hookimpl
    def member_join(self, members):
        self.seen.append(("join", sorted(member.name for member in members)))

    @hookimpl
    def member_leave(self, members):
        self.seen.append(("leave", [member.name for member in members], self._alive()))
        self.seen.append(self.agent.me.status)

    @hookimpl
    def user_event(self, event):
        self.seen.append(event.payload)

    def _alive(self):
        return [member.name for member in self.agent.members(status=Status.ALIVE)]


def test_a_plugin_receives_joins_after_a_start_and_its_own_nodes_leave(serf_cluster):
    cluster = serf_cluster(2)
    assert cluster.load(Diary).seen == [("start", ["n1", "n2"]), ("join", ["n1", "n2"])]
    cluster.restart("n1")
    diary = cluster.plugin()
    assert diary.seen == [("start", ["n1", "n2"]), ("join", ["n1", "n2"])]
    cluster.leave("n1")
    assert diary.seen[2:] == [("leave", ["n1"], ["n2"]), Status.LEFT]


def test_a_coalescing_event_is_not_queued_until_its_period_is_over(serf_cluster):
    cluster = serf_cluster(2)
    cluster.load(Diary, durable=True)
    for payload in ("1", "2"):
        cluster.simulation.user_event("n2", "deploy", payload.encode(), coalesce=True)
    cluster.simulation.user_event("n2", "deploy", b"now", coalesce=False)
    cluster.run(0.9)
    assert cluster.plugin().seen[2:] == [b"now"]
    assert cluster.stats().waiting == 0
    cluster.settle()
    assert cluster.plugin().seen[2:] == [b"now", b"2"]


def test_the_defaults_in_the_docs_are_correct():
    delivery = (ROOT / "docs/guides/sending-events.md").read_text()
    runtime = (ROOT / "docs/reference/plugin-runtime.md").read_text()
    shown = re.findall(r"`(\w+)` \((\d+) s", GUIDE + delivery + runtime)
    assert len(shown) >= 3
    assert all(getattr(Config(), key) == int(seconds) for key, seconds in shown)


def test_the_limits_on_the_page_about_scripts_are_correct():
    page = (ROOT / "docs/plugins/script.md").read_text()
    assert f"SIGKILL {KILL_AFTER:g} s later" in page
    assert "The last 8 KiB" in page
    assert OUTPUT_MAX == 8 * 1024


def test_the_example_of_all_hooks_implements_each_and_counts_its_calls(serf_cluster, tmp_path):
    cluster = serf_cluster(3, state_dir=str(tmp_path))
    plugin = cluster.load(ALL_HOOKS)
    assert {name for name in dir(plugin) if name in specs.HOOKS} == set(specs.HOOKS)
    cluster.user_event("deploy", b"", source="n2")
    cluster.update_tags("n2", role="db")
    cluster.fail("n3")
    answers = cluster.query("tally", source="n2")
    assert answers["n1"] == (
        b"deploy: 1 times, failed: 1 times, join: 3 times, service db: 1 times, "
        b"update of n1: 1 times, update of n2: 1 times"
    )
    cluster.reload(unit="x")
    assert cluster.query("tally", source="n2")["n1"].startswith(b"deploy: 1 x, ")
    cluster.leave("n1")
    assert cluster.user_events("n2")[-1].payload.startswith(b"deploy: 1 x, failed: 1 x")
    assert (tmp_path / "tally" / "last.txt").read_text().startswith("deploy: 1 x, failed: 1 x")
