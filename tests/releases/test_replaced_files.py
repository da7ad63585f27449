"""Between `pip install` and its restart, a daemon of a release runs among today's files.

A reload then loads today's bundled plugins, and each import that the daemon has put off gets
today's module. Both must work with the release's modules that are already in memory. So such code
imports no name that the release lacks from one of those, and needs no method that the host lacks.
"""

import re
import shutil
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from tests.releases import lazy_imports
from tests.releases.sources import LAST, ROOT, code_of
from tests.system.processes import agents, free_port, toml, until, until_is

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.slow]

BUNDLED = {path.stem for path in (ROOT / "plugins").glob("[a-z]*")}
OPTIONS = {
    "plain": {},
    "waits": {"wait": True},
    "durable": {"wait": True, "durable": True},
    "once": {"wait": True, "once": True},
    "apart": {"wait": True, "own_process": True},
}
"""The ways in which the plugins `script` and `webhook` get their events."""
MISMATCH = re.compile(r"(Import|Attribute|Type|Name)Error: |internal error")
"""What the log shows if code of two versions does not fit together."""


class Receiver(BaseHTTPRequestHandler):
    """Takes webhooks, refuses those about the event `bad`, and notes the others in a file."""

    def do_POST(self):
        is_bad = b'"bad"' in self.rfile.read(int(self.headers["Content-Length"]))
        with open(self.server.folder / self.path.strip("/"), "a") as calls:
            print("bad" if is_bad else "good", file=calls)
        self.send_response(400 if is_bad else 204)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def url(tmp_path):
    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.folder = tmp_path
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def handler(calls):
    """Return a handler that notes each event's name in a file, and fails for the event `bad`."""
    return f"user=echo $SERF_USER_EVENT | tee -a {calls} >&2; test $SERF_USER_EVENT != bad"


def every_plugin(folder, url):
    """Return a table for each bundled plugin, and for each of `OPTIONS`."""
    (folder / "list.j2").write_text("{{ members | length }}\n")
    (folder / "hosts").write_text("127.0.0.1 localhost\n")
    tables = {
        "containers": {"socket": f"{folder}/no-engine.sock"},
        "dns": {"listen": f"127.0.0.1:{free_port()}"},
        "health": {"checks": {"fine": {"command": "true"}}},
        "hosts": {"target": f"{folder}/hosts", "exclude": []},
        "http": {"listen": [f"127.0.0.1:{free_port()}"]},
        "metrics": {"listen": f"127.0.0.1:{free_port()}"},
        "owner": {"things": {"leader": {"gained": "true", "lost": "true"}}},
        "prometheus_sd": {"target": f"{folder}/targets.json", "port": 9100},
        "runner": {"jobs": {"nothing": {"command": ["true"], "every": "1h"}}},
        "template": {"template": f"{folder}/list.j2", "target": f"{folder}/list"},
        "vip": {"addresses": {'"192.0.2.1/24"': {"interface": "none0", "tags": {"role": "none"}}}},
    }
    for way, options in OPTIONS.items():
        script = {"plugin": "script", "handlers": [handler(f"script-{way}")]}
        webhook = {"plugin": "webhook", "url": f"{url}/webhook-{way}", "events": ["user"]}
        tables[f"script-{way}"] = script | options
        tables[f"webhook-{way}"] = webhook | {key: True for key in options if key != "wait"}
    assert {table.get("plugin", name) for name, table in tables.items()} == BUNDLED
    return tables


class Upgrade:
    """A daemon of a release, whose files a test replaces."""

    def __init__(self, agents, folder, version, settings):
        self._folder = folder
        self._release = code_of(version, folder / "release")
        self._installed = shutil.copytree(self._release, folder / "installed")
        for path in self._installed.rglob("*.py"):
            path.write_text(f"{path.read_text()}\n{lazy_imports.MARK} = True\n")
        self._common = {"state_dir": f"{folder}/state"}
        env = {"PYTHONPATH": str(self._installed)}
        self.agent = agents.start("serfd", "n1", config=self._common | settings, env=env)
        self.agent.wait_for_log(f"serfd {version} running")

    def install_todays_files(self):
        shutil.rmtree(self._installed)
        for package in ("serfd", "plugins"):
            shutil.copytree(ROOT / package, self._installed / package)

    def reload(self, settings):
        (self._folder / "n1.toml").write_text(toml(self._common | settings))
        with self.agent.client() as client:
            client.call("reload")
        self.agent.wait_until_ready()

    def handle_events(self, files):
        """Send an event that fails and one that succeeds, and wait until each file notes both."""
        for name in ("bad", "good"):
            with self.agent.client() as client:
                client.call("event", {"Name": name, "Payload": b"", "Coalesce": False})
            for file in files:
                until(f"{file} notes {name}", lambda: name in self._read(file))  # noqa: B023

    def failing_imports(self, settings):
        table = {
            "release": str(self._release),
            "installed": str(self._installed),
            "report": f"{self._folder}/imports",
            "hook_timeout": "5m",
        }
        plugins = settings["plugins"] | {"lazy_imports": table}
        self.reload(settings | {"plugins": plugins, "plugin_dirs": [str(Path(__file__).parent)]})
        until("all imports were tried", lambda: self._read("imports").endswith("done"))
        return self._read("imports").splitlines()[:-1]

    def mismatches(self):
        lines = self.agent.log().splitlines()
        return [line for line in lines if MISMATCH.search(line)]

    def _read(self, file):
        path = self._folder / file
        return path.read_text() if path.exists() else ""


@pytest.mark.parametrize("before", ["no plugin", "a handler", "every plugin"])
def test_the_last_release_reloads_and_runs_every_bundled_plugin(agents, tmp_path, url, before):
    """What the daemon has run `before` decides which of its modules are the release's."""
    handlers = {"event_handlers": [handler("handler")]}
    everything = handlers | {"plugins": every_plugin(tmp_path, url)}
    settings = {"no plugin": {}, "a handler": handlers, "every plugin": everything}[before]
    upgrade = Upgrade(agents, tmp_path, LAST, settings)
    upgrade.install_todays_files()
    upgrade.reload(everything)
    calls = [f"{plugin}-{way}" for plugin in ("script", "webhook") for way in OPTIONS]
    upgrade.handle_events(["handler", *calls])
    with upgrade.agent.client() as client:
        for command in ("plugins", "problems", "cluster-status"):
            client.call(command)
        assert client.call("deliveries", {"Plugin": ""})
    assert upgrade.failing_imports(everything) == []
    assert upgrade.mismatches() == []


def test_the_last_release_lists_its_running_and_waiting_events(agents, tmp_path):
    held = f"user=while [ ! -e {tmp_path}/go ]; do sleep 0.1; done"
    upgrade = Upgrade(
        agents, tmp_path, LAST, {"plugins": {"script": {"handlers": [held], "wait": True}}}
    )
    upgrade.install_todays_files()

    def states():
        rows = client.call("deliveries", {"Plugin": "script"})["Deliveries"]
        return [row["state"] for row in rows if row["event"] == "user"]

    with upgrade.agent.client() as client:
        for name in ("first", "second"):
            client.call("event", {"Name": name, "Payload": b"", "Coalesce": False})
        until_is("the list", states, ["running", "waiting"])
    (tmp_path / "go").touch()


def test_a_daemon_of_0_13_reloads_and_runs_its_handlers(agents, tmp_path):
    handlers = {"event_handlers": [handler("handler")]}
    upgrade = Upgrade(agents, tmp_path, "0.13.0", handlers)
    upgrade.install_todays_files()
    upgrade.reload(handlers | {"tags": {"role": "web"}})
    upgrade.handle_events(["handler"])
    assert upgrade.agent.tags_of("n1") == {"role": "web"}
    assert upgrade.mismatches() == []
