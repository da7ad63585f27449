"""The commands in the README, run as written."""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.system.pages import DOCS
from tests.system.processes import BIN, LIMIT, SERFCTL, until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")
ENV = {**os.environ, "PATH": f"{BIN}{os.pathsep}{os.environ['PATH']}"}
PORTS = (7946, 7947, 7373, 7374)


def blocks(section: str, kind: str) -> list[str]:
    """Return the code blocks of one language in a section of the README."""
    text = README.partition(f"\n## {section}\n")[2].partition("\n## ")[0]
    return re.findall(rf"^```{kind}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


DAEMONS = [
    line.removesuffix(" &")
    for block in blocks("Two daemons", "sh")
    for line in block.splitlines()
    if line.startswith("serfd ")
]
"""The commands that start the two agents."""
COMMANDS = re.findall(r"^\$ (.*)\n((?:[^$\n].*\n)*)", blocks("Two daemons", "console")[0], re.M)
"""The commands of serfctl, each with its output."""


class Terminal:
    """A terminal in which a daemon runs."""

    def __init__(self, line: str, screen: Path, folder: Path) -> None:
        self.screen = screen
        with screen.open("ab") as file:
            self.process = subprocess.Popen(
                shlex.split(line, comments=True), stdout=file, stderr=file, env=ENV, cwd=folder
            )

    def shows(self, text: str) -> None:
        until(f"{text!r} on the screen", lambda: text in self.screen.read_text())

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


class Terminals:
    """The terminals of a test."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.opened: list[Terminal] = []

    def run(self, line: str) -> Terminal:
        terminal = Terminal(line, self.folder / f"screen-{len(self.opened)}", self.folder)
        self.opened.append(terminal)
        terminal.shows("Serf agent starting")
        return terminal

    def close(self) -> None:
        for terminal in self.opened:
            terminal.close()
            print(f"--- {terminal.process.args!r}:\n{terminal.screen.read_text()}")


@pytest.fixture
def terminals(tmp_path: Path) -> Iterator[Terminals]:
    # The commands use these ports; an agent that already runs on them is left alone.
    for port in PORTS:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                pytest.skip(f"something runs on port {port}, which the README uses")
    terminals = Terminals(tmp_path)
    yield terminals
    terminals.close()


def output(line: str) -> str:
    """Run a command and return its output."""
    done = subprocess.run(shlex.split(line), env=ENV, timeout=LIMIT, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, ""), line
    return done.stdout


def status(name: str) -> str:
    [line] = [
        line for line in output("serfctl members").splitlines() if line.startswith(f"{name} ")
    ]
    return line.split()[2]


def test_two_agents_join_leave_fail_and_return(terminals):
    first, second = DAEMONS
    one, two = terminals.run(first), terminals.run(second)
    [(join, join_output), (members, members_output)] = COMMANDS
    assert output(join) == join_output
    assert output(members) == members_output
    two.process.send_signal(signal.SIGINT)
    assert two.process.wait(LIMIT) == 0
    until("web2 has left", lambda: status("web2") == "left")
    # Start it again, join again, and end it with `kill -9`.
    two = terminals.run(second)
    assert output(join) == join_output
    until("web2 is alive", lambda: status("web2") == "alive")
    two.process.kill()
    two.process.wait()
    until("web2 has failed", lambda: status("web2") == "failed")
    # Started once more, it is found without a join.
    terminals.run(second)
    until("web2 is back", lambda: status("web2") == "alive")
    for event in ("Join", "Leave", "Failed"):
        one.shows(f"EventMember{event}: web2 127.0.0.1")


def test_serfctl_help_lists_the_other_commands():
    assert "monitor" in output(f"{SERFCTL} help")


def test_a_configuration_can_be_checked_used_and_reloaded(terminals):
    serfd = "serfd --config my.toml"
    assert serfd in (DOCS / "start/install.md").read_text()
    path = terminals.folder / "my.toml"
    path.write_text('node_name = "mine"\nbind = "127.0.0.1:7946"\n')
    done = subprocess.run(
        ["serfd", "--check", "--config", "my.toml"], env=ENV, cwd=terminals.folder, timeout=LIMIT
    )
    assert done.returncode == 0
    terminal = terminals.run(serfd)
    with path.open("a") as file:
        file.write('tags = { role = "web" }\n')
    terminal.process.send_signal(signal.SIGHUP)
    until("the new tag is shown", lambda: "role=web" in output("serfctl members"))


@pytest.fixture
def provider() -> Iterator[HTTPServer]:
    """Stands for PowerDNS. It answers with its `status`, and keeps what it accepts in `changes`."""

    class Handler(BaseHTTPRequestHandler):
        def do_PATCH(self):
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if (status := server.status) == 204:
                server.changes.append((self.path, self.headers["X-API-Key"], body["rrsets"][0]))
            self.send_response(status)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.status, server.changes = 503, []
        Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def test_the_example_plugin_sets_the_records_when_the_provider_is_back(provider, terminals):
    [plugin], [settings] = blocks("A plugin", "python"), blocks("A plugin", "toml")
    (terminals.folder / "plugins.d").mkdir()
    (terminals.folder / "plugins.d" / "records.py").write_text(plugin)
    (terminals.folder / "my.toml").write_text(settings.replace("8081", str(provider.server_port)))
    both = [terminals.run(f"{line} --drop-in-dir plugins.d --config my.toml") for line in DAEMONS]
    output("serfctl join 127.0.0.1:7947")
    until("a call has failed", lambda: any("503" in each.screen.read_text() for each in both))
    provider.status = 204
    until("the provider has the records", lambda: provider.changes)
    path, key, records = provider.changes[0]
    assert (path, key) == ("/api/v1/servers/localhost/zones/example.com.", "secret")
    assert (records["name"], records["records"]) == ("www.example.com.", [{"content": "127.0.0.1"}])
    assert re.search(r"web +records +web[12] +held", output("serfctl owner"))
