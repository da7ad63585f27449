"""What `serfctl reload` says of the plugins of a real daemon."""

import re
import subprocess

import pytest

from serfd.client.connection import Connection
from serfd.ctl.notices import unloaded_plugins
from tests.end_to_end.processes import SERFCTL, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

MAIL = """
from pathlib import Path
from serfd.hooks import hookimpl
BODY = Path(__file__).with_name("body.txt").read_text()
@hookimpl
async def start(agent):
    await agent.in_thread(Path("sent.log").write_text, BODY)
def member_failed(members): ...
"""
DEAD_HOOK = "  Warning for mail: function member_failed has the name of a hook but no @hookimpl"


def serfctl(agent, command):
    argv = [SERFCTL, command, "-rpc-addr", agent.rpc_addr]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.parametrize("own_process", [False, True])
def test_a_folder_is_loaded_left_alone_replaced_and_removed(agents, tmp_path, own_process):
    (folder := tmp_path / "plugins.d").mkdir()
    config = {"own_process": own_process}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config=config)

    def reload():
        status, out, said = serfctl(agent, "reload")
        assert (status, out) == (0, "Reload complete\n")
        return said

    (mail := folder / "mail").mkdir()
    (mail / "__init__.py").write_text(MAIL)
    (mail / "body.txt").write_text("old")
    assert f"Plugin mail: loaded (hooks: start)\n{DEAD_HOOK}" in reload()
    assert f"Plugin mail: unchanged (hooks: start)\n{DEAD_HOOK}" in reload()
    assert serfctl(agent, "plugins")[2] == ""

    (mail / "body.txt").write_text("new")
    said = reload()
    assert "Plugin mail: replaced (hooks: start)\n" in said
    assert (tmp_path / "sent.log").read_text() == "new"

    mail.rename(folder / "mail.off")
    assert "Plugin mail: removed\n" in reload()


def test_a_reload_replaces_a_plugin_whose_library_registers_names_once(agents, tmp_path):
    (folder := tmp_path / "plugins.d").mkdir()
    head = "from prometheus_client import Counter\nclass Plugin:\n    "
    sources = {
        "imported": f"{head}joins = Counter('joins', '')\n",
        "built": f"{head}def __init__(self): Counter('leaves', '')\n",
    }
    for name, source in sources.items():
        (folder / f"{name}.py").write_text(source)
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}")
    for name, source in sources.items():
        (folder / f"{name}.py").write_text(f"{source}# edited")
    status, _, said = serfctl(agent, "reload")
    assert (status, said.count(": replaced")) == (0, 2)


def test_the_history_has_no_stall_for_a_slow_start_but_for_a_reload_in_the_daemon(agents, tmp_path):
    (folder := tmp_path / "plugins.d").mkdir()
    slow = "import time, serfd.hooks\ntime.sleep(4)\n@serfd.hooks.hookimpl\ndef start(): ...\n"
    (folder / "first.py").write_text(slow)
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config={"own_process": False})

    def long_stalls():
        found = re.findall(r"did not run for ([\d.]+) s", serfctl(agent, "history")[1])
        return [seconds for seconds in found if float(seconds) > 2.5]

    (folder / "second.py").write_text(slow)
    assert serfctl(agent, "reload")[0] == 0
    until("the reload's stall is recorded", lambda: any(long_stalls()))
    assert len(long_stalls()) == 1


@pytest.mark.parametrize("own_process", [False, True])
def test_a_plugin_without_hooks_is_described_by_its_keep_in_step(agents, tmp_path, own_process):
    (folder := tmp_path / "plugins.d").mkdir()
    config = {"own_process": own_process}
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}", config=config)
    source = "import serfd.hooks\nclass Plugin:\n def __init__(self, agent): {}\n"
    (folder / "roster.py").write_text(source.format("serfd.hooks.keep_in_step(agent, len)"))
    (folder / "idle.py").write_text(source.format("pass"))
    said = serfctl(agent, "reload")[2]
    assert "Plugin roster: loaded (uses keep_in_step)\n" in said
    assert "Plugin idle: loaded (hooks: none)\n" in said


def test_a_drop_in_whose_new_version_was_refused_is_named(agents, tmp_path):
    (folder := tmp_path / "plugins.d").mkdir()
    (folder / "mail.py").write_text("import serfd.hooks\n@serfd.hooks.hookimpl\ndef start(): ...")
    agent = agents.start("serfd", "n1", f"--drop-in-dir={folder}")

    def notice():
        with Connection(agent.rpc_addr) as client:
            return unloaded_plugins(client, client.call("plugins")["Plugins"])

    assert notice() == ""
    for name in ("mail", "pager"):
        (folder / f"{name}.py").write_text("import not_installed")
    assert serfctl(agent, "reload")[0] == 1
    assert notice() == (
        "serfd could not load pager; drop-in mail is faulty; serfctl status says why"
    )
