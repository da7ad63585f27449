"""What services cost beside Consul: `python bench/beside_consul.py [PART ...] > table.md`.

host: three agents, of which one has 100 containers, and another up to 256.
checks: one agent runs 200 checks, each once a second.
catalog: serfd alone, among members for which one port of this process stands in.
start: until HTTP answers, with the plugins dns, http, template and health.

It needs `consul` in PATH. Consul's values are those of one client agent, without its server. A
stall is the CPU time of one turn of the reactor. A value is the median of several runs, and a ratio
the median of the pairs' ratios, with their range. Standard output gets only the table.
"""

import argparse
import json
import os
import selectors
import shutil
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from statistics import median

import page
from cluster import ROWS, by_field, in_turn, row, say, until
from rivals import Rival, consul, isolate, serfd, three
from services import UNPROBED
from stand_ins import Crowd

KINDS = ("consul", "serfd")
CONTAINERS = 256
CHECKS = 200
CHECK_SECONDS = 4
HEALTH_AND_TEMPLATE = """health.checks.own.tcp = "127.0.0.1:9"
    template = { template = "@/one", target = "@/web", service = "web" }"""


def cost(agent: Rival, work: Callable[[], object]) -> float:
    """CPU milliseconds of some work, and of all that follows from it."""
    before = agent.cpu()
    work()
    agent.rest()
    return 1e3 * (agent.cpu() - before)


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


def host(runs: int) -> None:
    fitting, sent, added, verdict = by_field(in_turn(_host, runs, "host", kinds=KINDS))
    what = f"containers with 11 Traefik labels that a host accepts, of {CONTAINERS}"
    row(what, *fitting, "", f"≥ {CONTAINERS} containers")
    row("bytes sent when one of 100 containers changes", *sent, "kB", "≤ 2")
    row("CPU of a registration beside 100 others", *added, "ms", "≤ 1")
    row("CPU of a check's new verdict there", *verdict, "ms", "≤ 1")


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
def checker(who: str, kind: str, port: int, server: Rival | None = None) -> Iterator[Rival]:
    """Yield an agent that runs checks against a port. An agent of Consul needs a `server`."""
    address = f"http://127.0.0.1:{port}/health" if kind == "http" else f"127.0.0.1:{port}"
    if who == "consul":
        check = {kind: address, "interval": "1s"}
        services = [{"name": f"s{n}", "port": 80, "check": check} for n in range(CHECKS)]
        with consul(server, services=services) as agent:
            yield agent
    else:
        table = f'{{ port = 80, check = {{ {kind} = "{address}", interval = "1s" }} }}'
        with serfd("".join(f"services.s{n} = {table}\n" for n in range(CHECKS))) as agent:
            yield agent


def _checks(kind: str, server: Rival) -> list[float]:
    """CPU microseconds of a check for Consul and serfd, which run side by side."""
    with ExitStack() as stack:
        targets = {}
        for who in KINDS:
            target = Target()
            targets[stack.enter_context(checker(who, kind, target.port, server))] = target
        until(lambda: all(it.checks > 4 * CHECKS for it in targets.values()), "the checks settle")
        before = {agent: (agent.cpu(), target.checks) for agent, target in targets.items()}
        time.sleep(CHECK_SECONDS)
        return [
            1e6 * (agent.cpu() - cpu) / (targets[agent].checks - done)
            for agent, (cpu, done) in before.items()
        ]


def checks(runs: int) -> None:
    with consul() as server:
        for kind, name, goal in (("http", "an HTTP", "≤ 1"), ("tcp", "a TCP", "≤ 1.5")):
            pairs = [_checks(kind, server) for _ in range(runs)]
            row(f"CPU of {name} check", *zip(*pairs, strict=True), "µs", goal)


# The start.


def start(runs: int) -> None:
    def once(kind: str) -> float:
        with consul(server) if kind == "consul" else serfd(plugins=HEALTH_AND_TEMPLATE) as agent:
            return 1e3 * agent.cpu()

    with consul() as server:
        taken = in_turn(once, 3 * runs, "start", kinds=KINDS)  # A start is short, and varies more.
    row("CPU of a start with dns, http, template and health", *taken.values(), "ms", "≤ 4.5")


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


def _file_of_all() -> float:
    file = 'template = { template = "@/all", target = "@/backends", wait = "20ms" }'
    with among(500, 20, file) as (agent, crowd):
        target = agent.folder / "backends"
        until(target.exists, "the file is written")
        took = change_cost(agent, crowd, target.read_bytes)
        assert target.read_text().count("server ") == 10_000
    return took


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


def _last_resort(agent: Rival) -> float:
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
    return 1e3 * float(agent.read("/v1/stalls"))


def _catalog(_: str) -> tuple[float, float, float]:
    file = _file_of_all()
    with among(5000, 10, "stalls = {}\n" + files_of([0])) as (agent, crowd):
        dashboard = _dashboard(agent, crowd)  # first, because the other changes the settings
        return file, _last_resort(agent), dashboard


def catalog(runs: int) -> None:
    file, stall, dashboard = by_field(in_turn(_catalog, runs, "catalog", kinds=["serfd"]))
    what = "a file of all services, CPU for a change among 10,000 instances"
    row(what, None, *file, "ms", "≤ 200 ms")
    what = "the longest stall with `serve_when_all_fail` and ten files, among 50,000"
    row(what, None, *stall, "ms", "≤ 50 ms")
    what = "CPU for a change with the dashboard open, among 50,000"
    row(what, None, *dashboard, "ms", "≤ 20 ms")


def main() -> None:
    parts = {each.__name__: each for each in (start, checks, catalog, host)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"of {', '.join(parts)} (default: all)")
    parser.add_argument("--runs", type=int, default=3, help="of each program (default: 3)")
    parser.add_argument("--page", action="store_true", help="renew the results in docs/")
    given = parser.parse_args()
    if unknown := set(given.parts) - parts.keys():
        parser.error(f"unknown part {min(unknown)!r}, expected one of {', '.join(parts)}")
    if given.runs < 2:
        parser.error(f"--runs is {given.runs}, but a range needs at least 2")
    if not shutil.which("consul") and (given.page or given.parts != ["catalog"]):
        parser.error("consul is not in PATH")
    isolate()
    print("| what | Consul | serfd | ratio | goal |\n|---|---:|---:|---:|---|")
    for name in given.parts or parts:
        began = time.monotonic()
        parts[name](given.runs)
        say(f"  {name} took {time.monotonic() - began:.0f} s")
        if given.page:
            version = subprocess.check_output(["consul", "version"], text=True).splitlines()[0]
            page.write(page.BESIDE_CONSUL, version, ROWS)


if __name__ == "__main__":
    main()
