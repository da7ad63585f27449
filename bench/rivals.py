"""serfd and Consul behind one interface, Consul's HTTP API, in a network with only loopback."""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from changes import STALLS
from cluster import Agent, free_port, until

KEY = "A" * 22 + "=="
ONE_SERVICE = (
    "{% for it in services[service] | backends %}\n"
    "server {{ it.label }} {{ it.address }} weight {{ it.weight }}\n"
    "{% endfor %}\n"
)
ALL_SERVICES = (
    "{% for service in services %}\nbackend {{ service | word }}\n" + ONE_SERVICE + "{% endfor %}\n"
)


def isolate() -> None:
    """Run this program again in a network of its own, so that it counts no other traffic."""
    if not os.environ.get("BENCH_IS_ISOLATED"):
        os.environ["BENCH_IS_ISOLATED"] = "1"
        as_root = ["--map-root-user"] if os.geteuid() else []
        os.execvp("unshare", ["unshare", "--net", *as_root, sys.executable, *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def cpu_of(pid: int) -> float:
    """CPU seconds of a process, with those of threads that have ended."""
    return time.clock_gettime(~pid << 3 | 2)  # the id that clock_getcpuclockid(3) returns


class Rival:
    """A running agent of either kind."""

    def __init__(self, pid: int, folder: Path, http: int, gossip: str) -> None:
        """Wait until it answers."""
        self.pid, self.folder, self.http, self.gossip = pid, folder, http, gossip
        self._connection = HTTPConnection("127.0.0.1", http, timeout=120)
        until(lambda: self.read("/v1/agent/self"), "HTTP answers", every=0.01)

    def close(self) -> None:
        self._connection.close()

    def cpu(self) -> float:
        return cpu_of(self.pid)

    def rss(self) -> float:
        """Return the resident memory in MiB."""
        pages = Path(f"/proc/{self.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGESIZE") / 2**20

    def read(self, path: str) -> bytes:
        """Return the body; nothing if the agent refuses, or does not listen yet."""
        return self._ask("GET", path, None) or b""

    def put(self, path: str, body: Any = None) -> bool:
        """Return whether the agent has accepted it."""
        return self._ask("PUT", path, body and json.dumps(body).encode()) is not None

    def _ask(self, method: str, path: str, body: bytes | None) -> bytes | None:
        for _ in range(2):  # The agent closes a connection that has been idle.
            try:
                self._connection.request(method, path, body)
                reply = self._connection.getresponse()
                content = reply.read()
                return content if reply.status == 200 else None
            except ConnectionError:
                self._connection.close()
        return None

    def rest(self) -> None:
        """Wait until the agent neither uses the CPU nor waits for it."""

        def is_at_rest() -> bool:
            before = self.cpu()
            time.sleep(0.15)
            return self.cpu() - before < 0.004 and not self._is_runnable()

        until(is_at_rest, "the agent is at rest")

    def _is_runnable(self) -> bool:
        try:
            states = [each.read_text() for each in Path(f"/proc/{self.pid}/task").glob("*/stat")]
        except OSError:  # a thread has just ended
            return True
        return any(each.rpartition(") ")[2][0] in "RD" for each in states)


@contextmanager
def serfd(top: str = "", plugins: str = "", *, key: str = KEY) -> Iterator[Rival]:
    """A daemon with state, dns and http. In the settings, `@/` stands for its folder."""
    http = free_port()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for file, text in {"stalls.py": STALLS, "one": ONE_SERVICE, "all": ALL_SERVICES}.items():
            (folder / file).write_text(text)
        config = f"""{top}
            state_dir = "@/"
            snapshot_path = "@/snapshot"
            plugin_dirs = ["@/"]
            encrypt_key = "{key}"
            [plugins]
            dns.listen = "127.0.0.1:{free_port()}"
            http = {{ listen = ["127.0.0.1:{http}"], anonymous = "write", consul = {{}} }}
            {plugins}
        """
        (folder / "serfd.toml").write_text(config.replace("@/", f"{folder}/"))
        with (
            Agent("serfd", f"n{http}", f"-config-file={folder}/serfd.toml") as agent,
            closing(Rival(agent.process.pid, folder, http, agent.addr)) as rival,
        ):
            yield rival


@contextmanager
def consul(server: Rival | None = None, **settings: Any) -> Iterator[Rival]:
    """A client agent of `server`; without one, a server that leads."""
    ports = {name: free_port() for name in ("http", "dns", "server", "serf_lan", "serf_wan")}
    role = {"retry_join": [server.gossip]} if server else {"server": True, "bootstrap": True}
    with tempfile.TemporaryDirectory() as name:
        config = {
            "node_name": f"n{ports['http']}", "bind_addr": "127.0.0.1", "ports": ports,
            "data_dir": f"{name}/state", "encrypt": KEY, "disable_update_check": True,
            "disable_host_node_id": True, "performance": {"raft_multiplier": 1}, **role, **settings,
        }  # fmt: skip
        Path(name, "consul.json").write_text(json.dumps(config))
        command = ["setpriv", "--pdeathsig=KILL", "consul", "agent", f"-config-dir={name}"]
        with subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT
        ) as process:
            try:
                gossip = f"127.0.0.1:{ports['serf_lan']}"
                with closing(Rival(process.pid, Path(name), ports["http"], gossip)) as rival:
                    if server is None:
                        until(lambda: b":" in rival.read("/v1/status/leader"), "a leader")
                    yield rival
            finally:
                process.kill()


@contextmanager
def three(kind: str) -> Iterator[Sequence[Rival]]:
    """Three agents that have met; Consul's have a server beside them."""
    with ExitStack() as stack:
        if kind == "serfd":
            first = stack.enter_context(serfd())
            join = f'retry_join = ["{first.gossip}"]'
            made, size = [first, *(stack.enter_context(serfd(join)) for _ in range(2))], 3
        else:
            server = stack.enter_context(consul())
            made, size = [stack.enter_context(consul(server)) for _ in range(3)], 4
        for each in made:
            until(lambda it=each: len(json.loads(it.read("/v1/agent/members"))) == size, "all meet")
        yield made
