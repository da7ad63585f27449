"""A daemon whose files an upgrade has replaced, until its restart."""

import compileall
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import serfd
from serfd.base.replaced_files import RESTART
from tests.end_to_end.processes import LIMIT, SERFCTL, until

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

SOURCE = Path(serfd.__file__).parents[1]
PLUGIN = """
import os
from serfd.hooks import hookimpl, on_event

@on_event("note")
def note(event):
    with open("noted", "a") as file:
        file.write(event.text)

@on_event("drain")
async def drain(agent):
    await agent.drain("web", force=True)

@hookimpl
def query(query):
    if query.name == "pid":
        return str(os.getpid())
    from serfd.hooks import quorum_size  # imported at its first use
    return quorum_size.__name__

@hookimpl
def stop():
    open("stopped", "w").close()
"""


class Installation:
    """A copy of serfd as a wheel has it, and a daemon that runs from there."""

    def __init__(self, agents, folder, *, has_bytecode=False):
        self.folder = folder
        self.package = folder / "site/serfd"
        self.install()
        if has_bytecode:
            compileall.compile_dir(self.package, quiet=1)
        (self.package / "dangling.py").symlink_to("missing.py")
        (folder / "plugins.d").mkdir()
        (folder / "plugins.d/mine.py").write_text(PLUGIN)
        config = {
            "drop_in_dir": "plugins.d",
            "event_handlers": ["user:deploy=true", "user:broken=echo no; exit 3"],
            "services": {"web": {"port": 80}},
        }
        (folder / "run").mkdir()
        env = {"PYTHONPATH": str(self.package.parent), "RUNTIME_DIRECTORY": str(folder / "run")}
        self.daemon = agents.start("serfd", "a", config=config, env=env)

    def install(self):
        shutil.rmtree(self.package, ignore_errors=True)
        shutil.copytree(SOURCE / "serfd", self.package, ignore=shutil.ignore_patterns("*.pyc"))
        shutil.copytree(SOURCE / "plugins", self.package / "bundled_plugins")

    def upgrade(self):
        """Replace each module by one that fails, as dpkg and pip replace files."""
        for folder in list(self.package.rglob("__pycache__")):
            shutil.rmtree(folder)
        for file in list(self.package.rglob("*.py")):
            file.unlink()
            file.write_text("raise SystemError('this is another version')\n")

    def ctl(self, *arguments, status=0):
        command = [SERFCTL, arguments[0], f"-rpc-addr={self.daemon.rpc_addr}", *arguments[1:]]
        ended = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=LIMIT
        )
        assert status in (ended.returncode, None), ended.stdout
        return ended.stdout

    def append_to_config(self, text):
        config = self.folder / "a.toml"
        config.write_text(text + config.read_text())


@pytest.fixture
def installed(agents, tmp_path):
    return Installation(agents, tmp_path)


@pytest.mark.parametrize("has_bytecode", [False, True])
def test_status_deliveries_a_wait_a_drain_and_the_stop_work(agents, tmp_path, has_bytecode):
    installed = Installation(agents, tmp_path, has_bytecode=has_bytecode)
    installed.upgrade()
    assert f"Note: {RESTART}" in installed.ctl("status")
    assert "1 of 1 members answered" in installed.ctl("status", "-all")
    assert "Succeeded" in installed.ctl("event", "-wait", "deploy")
    assert "exit status 3" in installed.ctl("event", "-wait", "broken", status=1)
    assert "exit status 3" in installed.ctl("deliveries")
    assert "exit status 3" in installed.ctl("deliveries", "-all")
    assert "Succeeded" in installed.ctl("outcome", "deploy")
    installed.ctl("maint", "-enable", "-wait", "-force")
    assert "maint" in installed.ctl("members")
    installed.daemon.signal(signal.SIGUSR2)
    assert installed.daemon.exit_code() == 0
    assert (installed.folder / "stopped").exists()
    assert "Traceback" not in installed.daemon.log()


def test_a_plugins_process_keeps_its_version_too(installed):
    installed.upgrade()
    assert "quorum_size" in installed.ctl("query", "lazy")
    assert "Succeeded" in installed.ctl("event", "-wait", "drain")


def test_a_plugin_whose_process_ends_waits_for_the_restart(installed):
    pid = int(installed.ctl("query", "pid").partition("'a': ")[2].split()[0])
    installed.upgrade()
    os.kill(pid, signal.SIGKILL)
    until("the plugin says why it fails", lambda: RESTART in installed.ctl("plugins", status=None))
    assert "serfctl reload" not in installed.ctl("status", status=None)
    installed.ctl("event", "note", "kept")
    installed.install()
    installed.daemon.signal(signal.SIGUSR2)
    installed.daemon.exit_code()
    installed.daemon.restart()
    noted = installed.folder / "noted"
    until("the event has run", lambda: noted.exists() and noted.read_text() == "kept")


def test_a_reload_works_unless_it_needs_the_old_files(installed):
    installed.upgrade()
    installed.append_to_config('tags.role = "web"\n')
    installed.ctl("reload")
    assert "role=web" in installed.ctl("members")

    (installed.folder / "plugins.d/mine.py").write_text(PLUGIN + "# edited\n")
    assert RESTART in installed.ctl("reload", status=None)
    assert "Succeeded" in installed.ctl("event", "-wait", "note")

    installed.append_to_config("plugins.dns = {}\n")
    assert f"plugin 'dns': {RESTART}" in installed.ctl("reload", status=1)
    assert "restart serfd as soon as" in installed.ctl("status", status=None)
    assert "SystemError" not in installed.daemon.log()


def test_installing_the_same_code_again_needs_no_restart(installed):
    installed.install()
    (installed.folder / "plugins.d/mine.py").write_text(PLUGIN + "# edited\n")
    installed.append_to_config('plugins.more = { plugin = "script", handlers = ["user:x=true"] }\n')
    assert RESTART not in installed.ctl("reload")
    assert RESTART not in installed.ctl("status")
    assert "Succeeded" in installed.ctl("event", "-wait", "x")


def test_a_build_with_the_same_version_and_sizes_is_not_mixed_in(installed):
    for file in list(installed.package.rglob("*.py")):
        if file.name != "__init__.py" and file.is_file():
            size = file.stat().st_size
            file.unlink()
            file.write_text("?" * size)
    assert "Succeeded" in installed.ctl("event", "-wait", "deploy")
    installed.ctl("deliveries")


def test_files_that_were_overwritten_in_place_ask_for_a_restart(installed):
    for file in installed.package.rglob("*.py*"):
        file.write_text("")
    assert RESTART in installed.ctl("deliveries", status=None)
    installed.ctl("members")


@pytest.mark.skipif(os.geteuid() != 0, reason="the package's scripts run as root")
@pytest.mark.parametrize("version", ["999.0", serfd.__version__])
def test_a_failed_check_of_the_new_version_is_listed_until_the_restart(installed, version):
    check = [sys.executable, "-I", "-m", "serfd.daemon.upgrade_check", str(installed.daemon.pid)]
    version_file = installed.package / "__init__.py"
    text = version_file.read_text()
    version_file.unlink()
    version_file.write_text(text.replace(serfd.__version__, version))
    assert subprocess.run(check).returncode == 0
    assert "check has failed" not in installed.ctl("status")

    valid = (installed.folder / "a.toml").read_text()
    installed.append_to_config("refused_key = 1\n")
    ended = subprocess.run(check, capture_output=True, text=True)
    assert ended.returncode == 1
    assert "refused_key" in ended.stderr
    until("status says why", lambda: "refused_key" in installed.ctl("status"))

    (installed.folder / "a.toml").write_text(valid)
    installed.ctl("reload")
    assert "check has failed" in installed.ctl("status", "-all")
