"""Five daemons with the settings of `serfctl init` get steady events, and suffer faults.

This module only records what happens, as a `History`; delivery_judges.py judges that.
"""

import compileall
import random
import signal
import threading
import time
from contextlib import contextmanager, suppress
from itertools import count

from serfd.client.errors import SerfError
from serfd.sim.faults import Network
from tests.end_to_end.delivery_history import COALESCING, Fault, History, Problem, Sent, note
from tests.end_to_end.lossy_links import LossyLinks
from tests.end_to_end.processes import SERFCTL, SERFD, AgentProcess, toml, until
from tests.releases.sources import LAST, ROOT, last_release_in

NAMES = ["n1", "n2", "n3", "n4", "n5"]
EVENT_EVERY = 0.6
"""Seconds between two events, on average."""
FAILING_EVERY = 23
"""With `once`, the first call fails for one event in this many."""
LOOK_EVERY = 3.0
"""Seconds between two looks at the members' problems."""
LOSS = 0.2
RECOVERY_MAX = 180.0
"""Seconds that the members may take to see each other alive after a fault."""

PLUGIN = """
import time
from pathlib import Path
from serfd.hooks import hookimpl

PLUGIN, FLASTER = Path(__file__).stem, Path(__file__).parents[1]

@hookimpl
async def user_event(event, agent):
    number = int(event.payload)

    def note(step):
        line = f"{time.time()} {step} {PLUGIN} {agent.name} {number} {event.ltime}\\n"
        with (FLASTER / "calls").open("a") as calls:
            calls.write(line)

    note("begins")
    await agent.sleep(0.05)
    if (failure := FLASTER / f"fail-{PLUGIN}-{number}").exists():
        failure.unlink()
        note("fails")
        raise RuntimeError("a planned failure")
    note("succeeds")
"""
SCRIPT = """#!/bin/sh
cd "$(dirname "$0")" && read -r number
note() { echo "$(date +%s.%N) $1 deploy $SERF_SELF_NAME $number $SERF_USER_LTIME" >>calls; }
note begins
sleep 0.1
if rm "fail-deploy-$number" 2>/dev/null; then
    note fails
    echo "a planned failure" >&2
    exit 1
fi
note succeeds
"""


class Node:
    """A host on which `serfctl init` has set up a daemon."""

    def __init__(self, name, host, folder, code):
        self.name, self._host = name, host
        self.takes_requests = False
        self._config = folder / name
        env = {"PYTHONPATH": str(code)}
        self.agent = AgentProcess("serfd", name, [], [], folder=folder, env=env)
        self.agent.rpc_addr = "127.0.0.1:7373"

        init = [SERFCTL, "init", f"-dir={self._config}", f"-bind=10.9.0.{NAMES.index(name) + 1}"]
        if name != NAMES[0]:
            init += ["-join=10.9.0.1:7946", f"-key-file={folder / NAMES[0] / 'cluster.key'}"]
        host.run("env", f"PYTHONPATH={code}", *init)
        script = {"plugin": "script", "handlers": [f"user={folder / 'deploy.sh'}"]}
        plugins = {
            "tickets": {"once": True},
            "deploy": {**script, "once": True, "durable": True},
            "journal": {"durable": True},
        }
        more = {"node_name": name, "plugin_dirs": [str(folder / "hooks")], "plugins": plugins}
        (self._config / "test.toml").write_text(toml(more))

    def launch(self):
        self.agent.spawn([*self._host.prefix, SERFD, "--config-dir", str(self._config)])

    def wait_until_ready(self):
        self._host.call(self.agent.wait_until_ready)
        self.takes_requests = True

    def ask(self, request):
        """Call `request` with an RPC client."""

        def call():
            with self.agent.client() as client:
                return request(client)

        return self._host.call(call)

    def sees_all_alive(self):
        return self._host.call(self.agent.statuses) == dict.fromkeys(NAMES, "alive")


class Cluster:
    """The daemons, their network, and the faults. The members in `old` run the last release."""

    def __init__(self, folder, seed, old):
        self._folder, self._old = folder, old
        self._faults = random.Random(f"{seed} faults")
        self._events = random.Random(f"{seed} events")
        self._numbers = count(1)
        self._lock = threading.RLock()
        """Keeps a daemon from being stopped during a request."""
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=it) for it in (self._send_on, self._look_on)]
        self._nodes = []
        self._network = Network(
            random.Random(f"{seed} network"), latency=0.0005, jitter=0.001, loss=0.0
        )
        self._links = LossyLinks(self._network, NAMES)

    def start(self):
        """Set up and start the daemons, and begin to send events."""
        folder = self._folder
        (folder / "hooks").mkdir()
        for plugin in ("tickets", "journal"):
            (folder / "hooks" / f"{plugin}.py").write_text(PLUGIN)
        (folder / "deploy.sh").write_text(SCRIPT)
        (folder / "deploy.sh").chmod(0o755)
        old_code = folder / LAST
        if self._old:
            compileall.compile_dir(last_release_in(old_code), quiet=1)
        self._links.start()
        for name, host in self._links.hosts.items():
            self._nodes.append(Node(name, host, folder, old_code if name in self._old else ROOT))
        with self._fault("start", ""):
            for group in (self._nodes[:1], self._nodes[1:]):
                for node in group:
                    node.launch()
                for node in group:
                    node.wait_until_ready()
        for node in self._nodes:
            assert (f"serfd {LAST} running" in node.agent.log()) == (node.name in self._old)
        for thread in self._threads:
            thread.start()

    def suffer(self, seconds):
        """Inflict faults for so many seconds; with 0, inflict each fault once, and briefly."""
        end = time.monotonic() + seconds
        stretch = 4 if seconds else 1
        for number in count():
            faults = [self._roll, self._kill, self._cut, self._lose]
            if number:
                self._faults.shuffle(faults)
                faults.append(self._kill)
            for fault in faults:
                time.sleep(self._faults.uniform(3, 5) * stretch)
                if number and time.monotonic() > end:
                    return
                fault(self._faults.uniform(3, 10 * stretch))
            if not seconds:
                return

    def finish(self):
        """Send a last event of each kind, and no more."""
        assert all(thread.is_alive() for thread in self._threads)
        self._end_threads()
        for name in (*COALESCING, ""):
            self._send(self._nodes[0], name)

    def history(self):
        return History.read(self._folder)

    def close(self):
        self._end_threads()
        for node in self._nodes:
            if node.agent.is_running:
                node.agent.kill()
        self._links.close()

    # Faults. Each lasts for about `seconds`, and then until all members see each other alive.

    def _roll(self, _):
        """Restart all in turn, each just after an event: mostly as systemd does, or by a leave."""
        for node in self._nodes:
            leaves = self._faults.random() < 0.25
            with self._fault("leave" if leaves else "stop", node.name):
                with self._lock:
                    self._send(node, self._faults.choice(COALESCING))
                    node.takes_requests = False
                    node.agent.signal(signal.SIGINT if leaves else signal.SIGUSR2)
                assert node.agent.exit_code() == 0, f"{node.name} has not stopped cleanly"
                node.launch()
                node.wait_until_ready()

    def _kill(self, seconds):
        """Kill a member that is coalescing an event, and has just begun to handle a later one."""
        node = self._faults.choice(self._nodes)
        with self._lock:
            self._send(node, self._faults.choice(COALESCING))
            line = f"begins journal {node.name} {self._send(node, '')} "
            calls = self._folder / "calls"
            until(f"the ledger has {line!r}", lambda: line in calls.read_text())
            node.takes_requests = False
        with self._fault("kill", node.name):
            node.agent.kill()
            time.sleep(seconds)
            node.launch()
            node.wait_until_ready()

    def _cut(self, seconds):
        name = self._faults.choice(NAMES)
        others = set(NAMES) - {name}
        cut = self._network.cut
        with self._fault("cut", name), cut([name], others), cut(others, [name]):
            time.sleep(seconds + 5)

    def _lose(self, seconds):
        with self._fault("loss", ""), self._network.lossy(LOSS):
            time.sleep(seconds + 5)

    @contextmanager
    def _fault(self, kind, member):
        began = time.time()
        try:
            yield
            until(
                f"all members see each other alive after the {kind}",
                lambda: all(node.sees_all_alive() for node in self._nodes),
                limit=RECOVERY_MAX,
            )
        finally:
            note(self._folder, Fault(began, time.time(), kind, member))

    # What goes on all the time.

    def _send(self, node, coalescing_name):
        """Send an event, which coalesces if it is given a name. Return its number."""
        number = next(self._numbers)
        name = coalescing_name or f"job-{number}"
        if number % FAILING_EVERY == 0:
            for plugin in ("tickets", "deploy"):
                (self._folder / f"fail-{plugin}-{number}").touch()

        def send(client):
            at, ltime = time.time(), int(client.stats()["serf"]["event_time"])
            client.event(name, b"%d" % number, coalesce=bool(coalescing_name))
            return Sent(at, number, name, bool(coalescing_name), node.name, ltime)

        note(self._folder, node.ask(send))
        return number

    def _send_on(self):
        while not self._is_over.wait(self._events.uniform(0.1, 1.9) * EVENT_EVERY):
            name = self._events.choice([*COALESCING, "", "", ""])
            senders = self._events.sample(self._nodes, len(self._nodes))
            with self._lock:
                self._send(next(node for node in senders if node.takes_requests), name)

    def _look_on(self):
        while not self._is_over.wait(LOOK_EVERY):
            for node in self._nodes:
                if node.takes_requests:
                    with suppress(SerfError):  # it is being stopped
                        self._look_at(node)

    def _look_at(self, node):
        for problem in node.ask(lambda client: client.call("problems"))["Problems"] or ():
            text = f"{problem['kind']}: {problem['cause']}"
            note(self._folder, Problem(time.time(), node.name, text))

    def _end_threads(self):
        self._is_over.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join()
