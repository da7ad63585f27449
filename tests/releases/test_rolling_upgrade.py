"""Five real daemons are upgraded from the last release one by one, and one of them goes back.

The release's code comes from git. Everything is written and read through RPC, HTTP, the log, or
the files that the daemons make for their users: never through the files in which they store it.
"""

import base64
import json
import re
import signal
import time
from collections import Counter
from functools import partial
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import serfd
from serfd import client
from tests.end_to_end.processes import agents, all_see_exactly, free_port, until, until_is
from tests.releases.job_runs import runs_in
from tests.releases.sources import LAST, ROOT, last_release_in

__all__ = ["agents"]

pytestmark = [pytest.mark.daemon, pytest.mark.long]

NEW = serfd.__version__
NAMES = ["n1", "n2", "n3", "n4", "n5"]
KEYS = [base64.b64encode(letter * 16).decode() for letter in (b"a", b"b", b"c")]
FOREVER = {"ttl": "876000h"}
TURN = 2
"""Seconds between the turns of the jobs."""
REJOINED = "Re-joined to previously known node"
OWN_HOSTS = "127.0.0.1 localhost\n"

INBOX = """
from pathlib import Path
from serfd.hooks import hookimpl

class Plugin:
    def __init__(self, agent):
        self.agent = agent

    @hookimpl
    async def user_event(self, event):
        while not Path("gate-is-open").exists():
            await self.agent.sleep(0.2)
        with open(f"{self.agent.name}/handled", "a") as handled:
            print(event.name, event.payload.hex(), file=handled)
"""


def configuration(name, folder, http_port):
    """No node has a list of nodes to join, and the configured key is soon out of use."""
    job = {"once": True, "every": f"{TURN}s"}
    return {
        "encrypt_key": KEYS[0],
        "snapshot_path": f"{folder}/snapshot",
        "tags_file": f"{folder}/tags",
        "state_dir": f"{folder}/state",
        "plugin_dirs": [str(folder.parent / "plugin_dir")],
        # At each stop, the waiting events get half of this time.
        "hook_timeout": "4s",
        "gossip": {"push_pull_interval": "2s"},
        "services": {"web": {"port": 8080, "check": FOREVER}},
        "plugins": {
            "http": {"listen": [f"127.0.0.1:{http_port}"], "anonymous": "write"},
            "health": {"checks": {"app": FOREVER}},
            "hosts": {"target": f"{folder}/hosts", "exclude": []},
            "inbox": {"durable": True, "hook_timeout": "1h"},
            "runner": {
                "jobs": {
                    "shared": {**job, "command": ["true"], "quorum": "majority of 5"},
                    # No other member could remind this node of the job's watermark.
                    f"only-{name}": {
                        **job,
                        "command": ["sh", "-c", f"date +%s >> {name}/runs"],
                        "tags": {"name": name},
                    },
                }
            },
            "owner": {
                "things": {
                    "leader": {
                        "gained": f"echo gained {name} >> holders",
                        "lost": f"echo lost {name} >> holders",
                        "quorum": "majority of 5",
                        "prefer": ["n2"],
                        "settle": "1s",
                        "timeout": "5s",
                    }
                }
            },
        },
    }


def lines_of(path):
    return path.read_text().splitlines() if path.exists() else []


class Node:
    """A machine with both versions installed, and what it has been told to keep."""

    def __init__(self, agents, name, folder, old_code):
        self.name, self.folder, self.http_port = name, folder, free_port()
        folder.mkdir()
        (folder / "hosts").write_text(OWN_HOSTS)
        (folder / "tags").write_text(json.dumps({"name": name}))
        self.code = {LAST: old_code, NEW: ROOT}
        config = configuration(name, folder, self.http_port)
        self.installed = {
            version: agents.prepare("serfd", name, config=config, env={"PYTHONPATH": str(code)})
            for version, code in self.code.items()
        }
        self.version = LAST
        self.starts = [f"serfd {LAST} started"]
        self.tags = {"name": name}
        self.instances = {"web": ("web", 8080, {}, "passing")}
        self.notes = {}
        self.health = "passing"
        self.history = []

    @property
    def agent(self):
        return self.installed[self.version]

    def connect(self):
        return client.connect(self.agent.rpc_addr)

    def http(self, path, **body):
        """GET, or with a body PUT."""
        request = Request(f"http://127.0.0.1:{self.http_port}/v1/{path}")
        if body:
            request.method, request.data = "PUT", json.dumps(body).encode()
            request.add_header("Content-Type", "application/json")
        with build_opener(ProxyHandler({})).open(request) as response:
            return json.loads(response.read() or "null")

    def switch_to(self, version):
        before = self.agent
        self.check_history()
        before.signal(signal.SIGTERM)
        assert before.exit_code() == 1
        next_turn = (time.time() // TURN + 1) * TURN
        until("a turn passes while the node is down", lambda: time.time() > next_turn)
        log_end = len(before.log())
        self.version = version
        self.starts.append(f"serfd {version} started")
        self.agent.launch(before.bind, before.rpc_addr)
        self.agent.wait_until_ready()
        # After a slow start, a peer's state may wait in the socket, and nobody is left to rejoin.
        signs = (REJOINED, "The list of members is trusted again")
        until(
            f"{self.name} is back in its cluster",
            lambda: any(sign in self.agent.log()[log_end:] for sign in signs),
        )

    def write(self, label):
        """Change a tag, register two instances, report, and put one into maintenance."""
        note, meta = f"{label} in Köln", {"city": "Köln", "label": label}
        busy, idle = f"busy-{label}", f"idle-{label}"
        with self.connect() as serf:
            serf.tags({label: note})
            serf.register(busy, name="api", port=9002, meta=meta, check=FOREVER)
            serf.report(busy, "warning", note)
            serf.report("web", "passing", note)
            serf.register(idle, name="api", port=9003)
            serf.maintenance(idle, enable=True, reason=note)
        self.http("health/app", status="passing", note=note)
        self.tags[label] = note
        self.instances |= {busy: ("api", 9002, meta, "warning"), idle: ("api", 9003, {}, "maint")}
        self.notes |= dict.fromkeys([f"service:{busy}", "service:web", "app"], note)

    def begin_maintenance(self):
        with self.connect() as serf:
            serf.maintenance(enable=True, reason="a new disk")
        self.health = "maint"

    def announced_instances(self):
        return {
            (self.name, id): (name, port, meta, "maint" if self.health == "maint" else health)
            for id, (name, port, meta, health) in self.instances.items()
        }

    def seen_instances(self):
        with self.connect() as serf:
            found = serf.services()
        return {(it.node, it.id): (it.name, it.port, it.meta, it.health) for it in found}

    def seen_tags(self):
        """Return the tags of all members, except the reserved ones."""
        return {
            name: {key: value for key, value in member.tags.items() if "~" not in key}
            for name, member in self.agent.members().items()
        }

    def seen_keys(self):
        with self.connect() as serf:
            return serf.list_keys().keys

    def check_version(self):
        assert self.agent.stats()["agent"]["version"] == self.version
        with self.connect() as serf:
            sources = {plugin.name: plugin.source for plugin in serf.plugins()}
        for name in ("http", "health", "hosts", "runner", "owner"):
            assert sources[name].startswith(f"{self.code[self.version]}/plugins/{name}")

    def check_reports(self):
        notes = {check["id"]: check["output"] for check in self.http("checks")["checks"]}
        assert notes | {"app": self.http("health/app")["note"]} == self.notes

    def check_history(self):
        entries = self.http("history?limit=10000")["entries"]
        assert [entry for entry in self.history if entry not in entries] == []
        assert [entry["text"] for entry in entries if entry["kind"] == "start"] == self.starts
        self.history = entries

    def has_run_every_turn(self):
        runs = [int(line) for line in lines_of(self.folder / "runs")]
        # On a busy machine, a run may take so long that it costs the next turn.
        skipped = len(re.findall(f"only-{self.name}.*it is still running", self.agent.log()))
        return runs and len(runs) + skipped > time.time() // TURN - runs[0] // TURN


class Cluster:
    def __init__(self, agents, folder):
        old_code = last_release_in(folder / LAST)
        self.folder = folder
        (folder / "plugin_dir").mkdir()
        (folder / "plugin_dir/inbox.py").write_text(INBOX)
        self.nodes = [Node(agents, name, folder / name, old_code) for name in NAMES]
        self.key = KEYS[0]
        self.events = []

    def start(self):
        for node in self.nodes:
            node.agent.start()
        for node in self.nodes[1:]:
            node.agent.join(self.nodes[0].agent)
        self.wait_for_members()

    def wait_for_members(self):
        all_see_exactly([node.agent for node in self.nodes], dict.fromkeys(NAMES, "alive"))

    def rotate_key(self, node, key):
        with node.connect() as serf:
            serf.install_key(key)
            serf.use_key(key)
            serf.remove_key(self.key)
        self.key = key

    def send_event(self, sender, name):
        """Send an event, which stays in every mailbox until the gate is opened."""
        expected = int(sender.agent.stats()["serf"]["event_time"]) + 1
        with sender.connect() as serf:
            serf.event(name, b"\x00\xff", coalesce=False)
        self.events.append(f"{name} 00ff")
        for node in self.nodes:
            until(
                f"{node.name} has the event",
                lambda node=node: int(node.agent.stats()["serf"]["event_time"]) >= expected,
            )

    def holders(self):
        """Return who holds the resource. Fails if two nodes ever did so at once."""
        journal, holders = lines_of(self.folder / "holders"), set()
        for change, name in map(str.split, journal):
            holders = holders | {name} if change == "gained" else holders - {name}
            assert len(holders) <= 1, journal
        return holders

    def check(self):
        self.wait_for_members()
        tags = {node.name: node.tags | {"health": node.health} for node in self.nodes}
        instances = {}
        for node in self.nodes:
            instances |= node.announced_instances()
        block = [f"127.0.0.1 {name}" for name in NAMES]
        hosts = [OWN_HOSTS.strip(), "# BEGIN serfd hosts", *block, "# END serfd hosts"]
        for node in self.nodes:
            node.check_version()
            until_is(f"the tags at {node.name}", node.seen_tags, tags)
            until_is(f"the services at {node.name}", node.seen_instances, instances)
            until_is(f"the hosts of {node.name}", partial(lines_of, node.folder / "hosts"), hosts)
            node.check_reports()
            node.check_history()
            until(f"{node.name} has run every turn of its job", node.has_run_every_turn)
        until_is("the keys", self.nodes[0].seen_keys, {self.key: len(NAMES)})
        until_is("the holders", self.holders, {"n2"})
        assert [run for run, count in self.runs().items() if count > 1] == []

    def runs(self):
        return Counter(run for node in self.nodes for run in runs_in(node.agent.log()))

    def wait_for_shared_job(self):
        earlier = self.runs()
        until("the shared job runs", lambda: "shared" in {job for job, _ in self.runs() - earlier})

    def check_waiting_events(self):
        (self.folder / "gate-is-open").touch()
        for node in self.nodes:
            handled = partial(lines_of, node.folder / "handled")
            until_is(f"the events that {node.name} handled", handled, self.events)


def test_a_rolling_upgrade_with_a_rollback_of_one_node_loses_nothing(agents, tmp_path):
    cluster = Cluster(agents, tmp_path)
    n1, n2, _, _, n5 = cluster.nodes
    cluster.start()
    cluster.rotate_key(n1, KEYS[1])
    for node in cluster.nodes:
        node.write("old")
    n5.begin_maintenance()
    cluster.send_event(n1, "before-the-upgrade")
    cluster.wait_for_shared_job()
    cluster.check()

    for node in cluster.nodes:
        node.switch_to(NEW)
        cluster.check()
    assert any(REJOINED in node.agent.log().rpartition("running!")[2] for node in cluster.nodes)

    cluster.rotate_key(n2, KEYS[2])
    n2.write("new")
    cluster.send_event(n2, "before-the-rollback")
    cluster.check()
    n2.switch_to(LAST)
    cluster.check()

    n2.write("back")
    cluster.send_event(n2, "after-the-rollback")
    cluster.check()
    n2.switch_to(NEW)
    cluster.wait_for_shared_job()
    cluster.check()
    cluster.check_waiting_events()
