"""What services cost beside Consul: `python bench/beside_consul.py [PART ...] > table.md`.

host: three agents, of which one has 100 containers, and another up to 256.
checks: one agent runs 200 checks, each once a second.
catalog: serfd alone, among members for which one port of this process stands in.
start: until HTTP answers, with the plugins dns, http, template and health.

It needs `consul` in PATH. Consul's values are those of one client agent, without its server. A
stall is the CPU time of one turn of the reactor. Standard output gets only the table; standard
error gets the floors, which are what Python needs without serfd.
"""

import json
import os
import selectors
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from statistics import median

from cluster import BIN, Row, free_port, row, say, until
from rivals import Rival, bare, consul, cpu_of, isolate, serfd, three
from services import UNPROBED
from stand_ins import Crowd

KINDS = ("consul", "serfd")
CONTAINERS = 256
CHECKS = 200
CHECK_SECONDS = 8
BARE_CHECKS = f"""
import select, socket, sys, time
port, is_http, poller = int(sys.argv[1]), sys.argv[2] == "http", select.epoll()
while True:
    time.sleep(1 / {CHECKS})
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        client.connect_ex(("127.0.0.1", port))
        if is_http:
            client.send(b"GET /health HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n")
            poller.register(client, select.EPOLLIN)
            poller.poll()
            client.recv(4096)
"""
BARE_START = """
import gc, time
gc.disable()
from serfd.net.lazy_imports import lean_imports
with lean_imports():
    import cryptography.hazmat.primitives.ciphers.aead, jinja2.sandbox
    import hashlib, msgpack, msgspec, pluggy, sqlite3, tomli
print(time.process_time())
"""


def cost(agent: Rival, work: Callable[[], object]) -> float:
    """CPU milliseconds of some work, and of all that follows from it."""
    before = agent.cpu()
    work()
    agent.rest()
    return 1e3 * (agent.cpu() - before)


def say_floor(what: str, theirs: float, floor: float, unit: str) -> None:
    say(f"  floor, {what}: {floor:.0f} {unit}, {floor / theirs:.2f} times Consul's")


# A host of containers.


def traefik_labels(name: str) -> list[str]:
    """The first six are usual; the others redirect from HTTP to HTTPS."""
    router, rule = f"traefik.http.routers.{name}", f"rule=Host(`{name}.apps.example.org`)"
    return [
        "traefik.enable=true", f"traefik.http.services.{name}.loadbalancer.server.port=8080",
        f"{router}.{rule}", f"{router}.entrypoints=websecure",
        f"{router}.tls.certresolver=letsencrypt",
        f"{router}.middlewares=secure-headers@file,compress@file",
        f"{router}.tls=true", f"{router}-http.{rule}", f"{router}-http.entrypoints=web",
        f"{router}-http.middlewares={name}-redirect",
        f"traefik.http.middlewares.{name}-redirect.redirectscheme.scheme=https",
    ]  # fmt: skip


def register(agent: Rival, number: int, *, labels: int = 6, port: int = 8080) -> bool:
    name = f"shop-app{number:03}"
    body = {
        "ID": f"{name}-web-1", "Name": name, "Port": port, "Tags": traefik_labels(name)[:labels],
        "Check": {"TTL": "1h", "Status": "passing"},
    }  # fmt: skip
    return agent.put("/v1/agent/service/register", body)


def report(agent: Rival, number: int, verdict: str) -> None:
    assert agent.put(f"/v1/agent/check/{verdict}/service:shop-app{number:03}-web-1")


def bytes_sent(work: Callable[[], object], *, except_port: int) -> int:
    """IP bytes in the whole network, during some work and for 0.7 s after it."""
    total = 0
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800)) as capture:
        capture.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        work()
        end = time.monotonic() + 0.7
        with suppress(TimeoutError):
            while (left := end - time.monotonic()) > 0:
                capture.settimeout(left)
                size, *ports = struct.unpack("!2xH16xHH", capture.recv(24))
                if except_port not in ports:
                    total += size
    return total


def verdict_cost(agent: Rival) -> float:
    return median(cost(agent, partial(report, agent, 0, it)) for it in ("fail", "pass") * 5)


def _host(kind: str) -> tuple[float, ...]:
    with three(kind) as (own, reader, _):

        def add(numbers: range) -> None:
            assert all(register(own, number) for number in numbers)
            path = f"/v1/health/service/shop-app{numbers[-1]:03}"
            until(lambda: b"shop-app" in reader.read(path), "a peer has the last", every=0.05)

        def change(port: int) -> int:
            return bytes_sent(lambda: register(own, 50, port=port), except_port=own.http)

        cost(own, lambda: add(range(100)))
        time.sleep(6)  # for the gossip about them, and for the doctor's test 5 s after the start
        sent = median(map(change, range(9000, 9005)))
        verdict = verdict_cost(own)
        added = cost(own, lambda: add(range(100, 120))) / 20
        fitting = sum(register(reader, number, labels=11) for number in range(CONTAINERS))
    return fitting, sent / 1e3, added, verdict


def _bare_host() -> tuple[float, float]:
    """CPU milliseconds of a registration and of a verdict in `bare_agent.py`."""
    first, *peers = (free_port() for _ in range(3))
    with bare(peers[0]), bare(peers[1]), bare(first, *peers) as own:

        def add(numbers: range) -> None:
            assert all(register(own, number) for number in numbers)

        cost(own, lambda: add(range(100)))
        verdict = verdict_cost(own)
        return cost(own, lambda: add(range(100, 120))) / 20, verdict


def host() -> None:
    fitting, sent, added, verdict = zip(*map(_host, KINDS), strict=True)
    what = f"containers with 11 Traefik labels that a host accepts, of {CONTAINERS}"
    row(what, *fitting, "", f"≥ {CONTAINERS} containers")
    row("bytes sent when one of 100 containers changes", *sent, "kB", "≤ 2")
    row("CPU of a registration beside 100 others", *added, "ms", "≤ 1")
    row("CPU of a check's new verdict there", *verdict, "ms", "≤ 1")
    bare_added, bare_verdict = _bare_host()
    say_floor("a registration in bare Twisted", 1e3 * added[0], 1e3 * bare_added, "µs")
    say_floor("a verdict in bare Twisted", 1e3 * verdict[0], 1e3 * bare_verdict, "µs")


# Checks.


class Target:
    """Answers checks of both kinds, and counts them."""

    def __init__(self) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.port, self.checks = self._listener.getsockname()[1], 0
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        selector = selectors.DefaultSelector()
        selector.register(self._listener, selectors.EVENT_READ)
        while True:
            for key, _ in selector.select():
                if key.data is None:
                    client, _ = self._listener.accept()
                    selector.register(client, selectors.EVENT_READ, client)
                    self.checks += 1
                    continue
                selector.unregister(key.data)
                with key.data as client, suppress(OSError):
                    if client.recv(4096):
                        client.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")


@contextmanager
def checker(who: str, kind: str, port: int, server: Rival) -> Iterator[int]:
    """Run the checks against a port; yields the id of the process."""
    address = f"http://127.0.0.1:{port}/health" if kind == "http" else f"127.0.0.1:{port}"
    if who == "consul":
        check = {kind: address, "interval": "1s"}
        services = [{"name": f"s{n}", "port": 80, "check": check} for n in range(CHECKS)]
        with consul(server, services=services) as agent:
            yield agent.pid
    elif who == "serfd":
        table = f'{{ port = 80, check = {{ {kind} = "{address}", interval = "1s" }} }}'
        with serfd("".join(f"services.s{n} = {table}\n" for n in range(CHECKS))) as agent:
            yield agent.pid
    else:
        with subprocess.Popen([BIN / "python", "-c", BARE_CHECKS, str(port), kind]) as process:
            try:
                yield process.pid
            finally:
                process.kill()


def _checks(kind: str, server: Rival) -> list[float]:
    """CPU microseconds of a check for Consul, serfd and a bare loop, which run side by side."""
    with ExitStack() as stack:
        targets = {}
        for who in (*KINDS, "bare"):
            target = Target()
            targets[stack.enter_context(checker(who, kind, target.port, server))] = target
        until(lambda: all(it.checks > 4 * CHECKS for it in targets.values()), "the checks settle")
        before = {pid: (cpu_of(pid), target.checks) for pid, target in targets.items()}
        time.sleep(CHECK_SECONDS)
        return [
            1e6 * (cpu_of(pid) - cpu) / (targets[pid].checks - done)
            for pid, (cpu, done) in before.items()
        ]


def checks() -> None:
    cells = []
    with consul() as server:
        for kind, goal in (("http", "≤ 1"), ("tcp", "≤ 1.5")):
            theirs, ours, floor = _checks(kind, server)
            cells.append(str(Row(kind, theirs, ours, "µs", goal)).strip("| ").split(" | ")[1:])
            say_floor(f"a loop of the system calls of one {kind} check", theirs, floor, "µs")
    both = " | ".join(map(" / ".join, zip(*cells, strict=True)))
    print(f"| CPU of an HTTP / a TCP check | {both} |", flush=True)


# The start.


def start() -> None:
    plugins = """health.checks.own.tcp = "127.0.0.1:9"
        template = { template = "@/one", target = "@/web", service = "web" }"""

    def once(server: Rival) -> tuple[float, float, float]:
        with consul(server) as agent:
            theirs = agent.cpu()
        with serfd(plugins=plugins) as agent:
            ours = agent.cpu()
        floor = subprocess.check_output([BIN / "python", "-P", "-c", BARE_START])
        return theirs, ours, float(floor)

    with consul() as server:
        runs = [once(server) for _ in range(5)]
    theirs, ours, floor = (1e3 * median(each) for each in zip(*runs, strict=True))
    row("CPU of a start with dns, http, template and health", theirs, ours, "ms", "≤ 4.5")
    say_floor("importing the libraries", theirs, floor, "ms")


# A large catalog.


@contextmanager
def among(members: int, each: int, plugins: str) -> Iterator[tuple[Rival, Crowd]]:
    """A daemon that knows members with `each` instances, in services of ten instances."""
    with (
        Crowd(members, each, services=members * each // 10) as crowd,
        serfd(UNPROBED, plugins, key="") as agent,
    ):
        crowd.introduce(agent.gossip)
        until(lambda: b"app0" in agent.read("/v1/health/service/app0"), "it has a service", every=1)
        agent.rest()
        yield agent, crowd


def files_of(services: Iterable[int]) -> str:
    table = 'plugin = "template", template = "@/one", wait = "20ms"'
    return "".join(
        f'app{n} = {{ {table}, target = "@/app{n}", service = "app{n}" }}\n' for n in services
    )


def change_cost(agent: Rival, crowd: Crowd, read: Callable[[], bytes]) -> float:
    """The median cost of an instance's new port, and of one `read`, which must show that port."""

    def change(port: int) -> None:
        crowd.change_port(agent.gossip, port)
        agent.rest()
        assert b":%d" % port in read()

    return median([cost(agent, partial(change, port)) for port in range(20_000, 20_008)][1:])


def _file_of_all() -> None:
    file = 'template = { template = "@/all", target = "@/backends", wait = "20ms" }'
    with among(500, 20, file) as (agent, crowd):
        target = agent.folder / "backends"
        until(target.exists, "the file is written")
        took = change_cost(agent, crowd, target.read_bytes)
        assert target.read_text().count("server ") == 10_000
    what = "a file of all services, CPU for a change among 10,000 instances"
    row(what, None, took, "ms", "≤ 200 ms")


def _dashboard(agent: Rival, crowd: Crowd) -> float:
    """Do what the page does: follow the events, and ask for the instances that have changed."""
    known = json.loads(agent.read("/v1/services?since="))
    assert len(known["instances"]) == 50_000

    def read_changes() -> bytes:
        known.update(json.loads(body := agent.read(f"/v1/services?since={known['index']}")))
        return body

    with socket.create_connection(("127.0.0.1", agent.http)) as stream:
        stream.sendall(b"GET /v1/events?snapshot=1&history=200 HTTP/1.1\r\nHost: localhost\r\n\r\n")
        events = stream.makefile("rb")
        assert b" 200 " in events.readline()
        threading.Thread(target=events.read, daemon=True).start()
        took = change_cost(agent, crowd, read_changes)
        stream.shutdown(socket.SHUT_RDWR)
    return took


def _last_resort(agent: Rival) -> None:
    config = agent.folder / "serfd.toml"
    more = files_of(range(1, 10)).replace("@/", f"{agent.folder}/")
    config.write_text(f"serve_when_all_fail = true\n{config.read_text()}{more}")
    os.kill(agent.pid, signal.SIGHUP)
    until((agent.folder / "app9").exists, "the ten files are written")
    cost(agent, lambda: register(agent, 0))
    agent.read("/v1/stalls")  # begins to measure
    for verdict in ("fail", "pass") * 2:
        report(agent, 0, verdict)
        assert b"shop-app000" in agent.read("/v1/health/service/shop-app000?passing")
        time.sleep(1)
    what = "the longest stall with `serve_when_all_fail` and ten files, among 50,000"
    row(what, None, 1e3 * float(agent.read("/v1/stalls")), "ms", "≤ 50 ms")


def catalog() -> None:
    _file_of_all()
    with among(5000, 10, "stalls = {}\n" + files_of([0])) as (agent, crowd):
        took = _dashboard(agent, crowd)  # first, because the other changes the settings
        _last_resort(agent)
    row("CPU for a change with the dashboard open, among 50,000", None, took, "ms", "≤ 20 ms")


if __name__ == "__main__":
    parts = {each.__name__: each for each in (host, checks, catalog, start)}
    if not parts.keys() >= set(sys.argv[1:]):
        sys.exit(__doc__)
    if not shutil.which("consul") and sys.argv[1:] != ["catalog"]:
        sys.exit("consul is not in PATH")
    isolate()
    began = time.monotonic()
    print("| what | Consul | serfd | ratio | goal |\n|---|---:|---:|---:|---|")
    for part in sys.argv[1:] or parts:
        parts[part]()
    say(f"This took {time.monotonic() - began:.0f} s.")
