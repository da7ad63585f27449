"""`Site`: the real daemons of a long run, and all that keeps happening to them."""

import itertools
import os
import random
import signal
import socket
import subprocess
import threading
from base64 import b64encode
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from serfd.client import commands
from tests.end_to_end.processes import (
    LIMIT,
    SERFCTL,
    SERFD,
    AgentProcess,
    Agents,
    free_port,
    toml,
    until,
)

STAYING, CHANGING, ENCRYPTED = 5, 3, 2
INSTANCES = 8
"""Registered instances on each member that stays; a new one replaces the oldest."""
FORGOTTEN = "2m"
"""After this time the daemons forget members that are gone, so that this is tested as well."""
HISTORY = 1100
"""More events than a daemon remembers whole; of queries, half as many are enough."""
APP = {"role": "app"}
SECRET = "the secret of the jobs"
TEMPLATE = """\
{% for name, instances in services.items() %}{% for each in instances %}
server {{ name }} {{ each.id }} {{ each.address }} {{ each.tags | join(",") }}
{% endfor %}{% endfor %}
"""

Intervals = Mapping[Callable[[], None], float]
"""Actions that take turns, each with the seconds from one time to the next."""


class Receiver(BaseHTTPRequestHandler):
    """Accepts the posts of webhooks, and counts them."""

    posts = 0

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        Receiver.posts += 1
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        pass


def plugins(folder: Path, ports: Mapping[str, int], edition: int) -> dict[str, dict[str, object]]:
    """Return the tables of a member that stays. Each `edition` has other settings."""
    url = f"http://127.0.0.1:{ports['receiver']}/{edition}"
    deploy = {
        "command": ["true", "{version}"], "arguments": {"version": "[0-9]+"},
        "version": "{version}", "drain": "web", "converge": True, "healthy_for": "1s",
        "drain_delay": "1s",
    }  # fmt: skip
    heartbeat = {"command": ["true", str(edition)], "every": "1m", "once": True, "tags": APP}
    return {
        "webhook": {"url": url, "events": ["*", "service-changed"], "once": True},
        "chat": {
            "plugin": "webhook", "url": url, "format": "slack", "once": True,
            "events": ["problems", "service-changed"],
        },
        "http": {"listen": [f"127.0.0.1:{ports['http']}"], "consul": {}},
        "dns": {"listen": f"127.0.0.1:{ports['dns']}", "services": {"old": {"port": 1 + edition}}},
        "metrics": {"listen": f"127.0.0.1:{ports['metrics']}"},
        "template": {
            "template": str(folder / "servers.j2"), "target": str(folder / "servers"),
            "reload": ["true", str(edition)],
        },
        "hosts": {"target": str(folder / "hosts"), "domain": f"edition{edition}.test"},
        "prometheus_sd": {"target": str(folder / "targets.json"), "port": 1 + edition},
        "health": {"checks": {"disk": {"command": f"true {edition}"}}},
        "runner": {"secret": SECRET, "jobs": {"deploy": deploy, "heartbeat": heartbeat}},
        "owner": {
            "things": {"leader": {"gained": ["true"], "lost": ["true"], "tags": APP}}
        },
    }  # fmt: skip


def instance(number: int) -> dict[str, object]:
    """Return an instance with a port, tags and meta of its own; every third has a new name too."""
    return {
        "name": ("api", "cache", f"preview-{number}")[number % 3],
        "port": 1024 + number % 60_000,
        "tags": [f"build-{number}", "traefik.enable=true"],
        "meta": {"commit": f"{number:040x}"},
    }


class Site:
    """Five daemons with most plugins, and some without plugins that come and go.

    Two more daemons without plugins form an encrypted cluster, whose key is rotated.
    """

    def __init__(self, agents: Agents, folder: Path, seed: int) -> None:
        self._folder = folder
        self._agents = agents
        self._random = random.Random(seed)
        self._numbers = itertools.count(1)
        self._key = self._new_key()
        self._receiver = HTTPServer(("127.0.0.1", 0), Receiver)
        threading.Thread(target=self._receiver.serve_forever, daemon=True).start()
        self._browser = build_opener(ProxyHandler({}))
        self._ports: dict[str, dict[str, int]] = {}
        self._instances: dict[str, deque[int]] = {}
        self._latest = 0
        """The number of the instance that was registered last."""
        self._editions = itertools.count(1)
        self.staying = [self._start_staying(f"stays-{1 + each}") for each in range(STAYING)]
        self._running = [self._start_changing() for _ in range(CHANGING)]
        self._down: list[AgentProcess] = []
        self.encrypted = [self._start_encrypted(f"keyed-{1 + n}") for n in range(ENCRYPTED)]
        for first, *others in (self._everybody, self.encrypted):
            for agent in others:
                until(f"{agent.name} has joined", partial(agent.join, first))

    def activities(self) -> list[Intervals]:
        """Return what happens, in groups that run at the same time."""
        return [
            {self.replace_instance: 2, self.set_tag: 10, self.withdraw_instance: 20},
            {self.send_event: 2, self.ask: 10},
            {self.read_http: 1, self.read_dns: 1, self.scrape: 5},
            {self.deploy: 120, self.reload: 40},
            {self.kill: 240, self.leave: 240, self.replace_member: 240, self.bring_back: 60,
             self.rotate_key: 60},
        ]  # fmt: skip

    def fill(self) -> None:
        """Fill the histories of events and queries, so that this does not count as growth."""
        for agent in (self.staying[0], self.encrypted[0]):
            with agent.client() as client:
                for number in range(HISTORY):
                    client.event(f"event-{number}", self._random.randbytes(100))
                    if number % 2:
                        list(client.query("question", timeout=0.01))

    # Instances and tags.

    def replace_instance(self) -> None:
        agent, number = self._one_that_stays(), next(self._numbers)
        own = self._instances[agent.name]
        with agent.client() as client:
            own.append(number)
            client.ask(commands.register(f"instance-{number}", **instance(number)))
            self._latest = number
            while len(own) > INSTANCES:
                client.ask(commands.deregister(f"instance-{own[0]}"))
                own.popleft()

    def set_tag(self) -> None:
        with self._one_that_stays().client() as client:
            client.tags({"build": str(next(self._numbers))})

    def withdraw_instance(self) -> None:
        """Register an instance whose check is critical, or put one into maintenance."""
        agent, number = self._one_that_stays(), next(self._numbers)
        own = self._instances[agent.name]
        with agent.client() as client:
            if own and self._random.randrange(2):
                reason = f"ticket {number}"
                client.ask(commands.maintenance(f"instance-{own[-1]}", enable=True, reason=reason))
            else:
                own.append(number)
                table = instance(number) | {"check": {"ttl": "10s"}}
                client.ask(commands.register(f"instance-{number}", **table))

    # Events and queries.

    def send_event(self) -> None:
        for cluster in (self.staying, self.encrypted):
            with self._random.choice(cluster).client() as client:
                client.event(f"event-{self._random.randrange(100)}", self._random.randbytes(100))

    def ask(self) -> None:
        for cluster in (self.staying, self.encrypted):
            with self._random.choice(cluster).client() as client:
                list(client.query("question", b"", want_ack=True, timeout=1.0))

    # Readers.

    def read_http(self) -> None:
        number = self._latest
        name = instance(number)["name"]
        paths = [
            "members", "services", f"services/{name}", f"services/{name}?since=", "status",
            "catalog/services", f"health/service/{name}?passing", "health/state/any",
            f"catalog/service/{name}?tag=build-{number}", f"prometheus/targets?service={name}",
            "history?limit=100",
        ]  # fmt: skip
        self._get("http", f"/v1/{self._random.choice(paths)}")

    def scrape(self) -> None:
        self._get("metrics", "/metrics")

    def read_dns(self) -> None:
        labels = [str(instance(self._latest)["name"]), "service", "serf", "internal"]
        name = b"".join(bytes([len(each)]) + each.encode() for each in labels)
        kind = self._random.choice([1, 33])  # A, SRV
        query = b"\0\1\1\0\0\1" + bytes(6) + name + bytes([0, 0, kind, 0, 1])
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(LIMIT)
            client.sendto(query, ("127.0.0.1", self._ports[self._one_that_stays().name]["dns"]))
            client.recv(8192)

    def _get(self, plugin: str, path: str) -> None:
        url = f"http://127.0.0.1:{self._ports[self._one_that_stays().name][plugin]}{path}"
        with self._browser.open(url, timeout=LIMIT) as answer:
            answer.read()

    # Deploys and reloads.

    def deploy(self) -> None:
        address = f"-rpc-addr={self._one_that_stays().rpc_addr}"
        done = subprocess.run(
            [SERFCTL, "run", address, "deploy", f"version={next(self._numbers)}"],
            env=os.environ | {"SERFD_RUNNER_SECRET": SECRET}, timeout=5 * LIMIT, text=True,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip
        assert done.returncode == 0, done.stdout

    def reload(self) -> None:
        """Change the settings of most plugins on one member, so that they are built anew."""
        agent = self._one_that_stays()
        config = self._config_of_staying(agent.name, next(self._editions))
        # The daemon may still be reading the file for the last reload.
        (new := self._folder / "next.toml").write_text(toml(config))
        new.replace(self._folder / f"{agent.name}.toml")
        agent.signal(signal.SIGHUP)

    # Members and keys.

    def kill(self) -> None:
        if agent := self._take():
            agent.kill()
            self._down.append(agent)

    def leave(self) -> None:
        if agent := self._take():
            self._down.append(agent)
            agent.signal(signal.SIGINT)
            agent.exit_code()

    def replace_member(self) -> None:
        """Kill a member for good; another one with a new name takes its place."""
        if agent := self._take():
            agent.kill()
            self._running.append(new := self._start_changing())
            new.join(self._one_that_stays())

    def bring_back(self) -> None:
        if self._down:
            agent = self._down.pop(0)
            self._running.append(agent)
            agent.restart()
            agent.join(self._one_that_stays())

    def rotate_key(self) -> None:
        old, new = self._key, self._new_key()
        with self._random.choice(self.encrypted).client() as client:
            client.install_key(new)
            client.use_key(new)
            self._key = new
            client.remove_key(old)

    def settle(self) -> None:
        """Start all members that are down, and wait until every member sees them."""
        while self._down:
            self.bring_back()
        names = {agent.name for agent in self._everybody}

        def agree() -> bool:
            return all(
                {name for name, status in agent.statuses().items() if status == "alive"} == names
                for agent in self._everybody
            )

        until("all members see the same members alive", agree, limit=120.0)

    def await_forgetting(self) -> None:
        """Wait until all members list only those that are alive."""
        alive = {agent.name: "alive" for agent in self._everybody}

        def agree() -> bool:
            return all(agent.statuses() == alive for agent in self._everybody)

        until("the members that are gone are forgotten", agree, limit=300.0)

    @property
    def _everybody(self) -> list[AgentProcess]:
        return self.staying + self._running

    def _one_that_stays(self) -> AgentProcess:
        return self._random.choice(self.staying)

    def _take(self) -> AgentProcess | None:
        """Remove a running member that may stop, if there is one."""
        running = self._running
        return running.pop(self._random.randrange(len(running))) if running else None

    def _new_key(self) -> str:
        return b64encode(self._random.randbytes(32)).decode()

    def _start_staying(self, name: str) -> AgentProcess:
        self._ports[name] = {each: free_port() for each in ("http", "dns", "metrics")}
        self._instances[name] = deque()
        (folder := self._folder / name).mkdir()
        (folder / "servers.j2").write_text(TEMPLATE)
        (folder / "hosts").touch()
        return self._start(name, self._config_of_staying(name, 0))

    def _start_changing(self) -> AgentProcess:
        name = f"changes-{next(self._numbers)}"
        return self._start(name, self._config(name))

    def _start_encrypted(self, name: str) -> AgentProcess:
        keyring = self._folder / f"{name}.keyring"
        keyring.write_text(f'["{self._key}"]')
        config = self._config(name) | {"keyring_file": str(keyring)}
        return self._start(name, config)

    def _config(self, name: str) -> dict[str, object]:
        (state := self._folder / f"{name}.state").mkdir(exist_ok=True)
        return {
            "state_dir": str(state),
            "snapshot_path": str(state / "snapshot"),
            "reconnect_timeout": FORGOTTEN,
            "tombstone_timeout": FORGOTTEN,
            "event_handlers": ["user:event-1=true"],
        }

    def _config_of_staying(self, name: str, edition: int) -> dict[str, object]:
        ports = self._ports[name] | {"receiver": self._receiver.server_port}
        return self._config(name) | {
            "tags": APP | {"port": "8000"},
            "services": {"web": {"port": 8080, "check": {"tcp": f"127.0.0.1:{ports['http']}"}}},
            "plugins": plugins(self._folder / name, ports, edition),
        }

    def _start(self, name: str, config: Mapping[str, object]) -> AgentProcess:
        # Linux shares the CPU among sessions. In one session, the daemons starve on a busy machine.
        agent = self._agents.prepare("serfd", name, config=config, command=["setsid", SERFD])
        self._agents.launch(agent)
        return agent
