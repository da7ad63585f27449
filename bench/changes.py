"""Measures what a change of a member costs the plugins: `python bench/changes.py > table.md`.

A daemon knows many members that do not exist, and hears of ten changed tags a second. Clients wait
at Consul's paths and at /v1/members, and ask DNS after each change. A stall is the CPU time of one
turn of the reactor, so other work on the machine does not count.
"""

import argparse
import socket
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

from cluster import Agent, announce, free_port, row, until
from dns import SRV, query

from serfd.protocol.wire.serf_messages import encode_tags
from serfd.protocol.wire.swim_messages import Alive, encode

RATE = 10
STALLS = """
import time
from serfd.hooks import HttpAnswer, hookimpl

longest, is_on = [0.0], []

def tick(agent, before):
    now = time.thread_time()
    longest[0] = max(longest[0], now - before)
    agent.reactor.callLater(0.001, tick, agent, now)

@hookimpl
def http_request(agent):
    if not is_on:
        is_on.append(tick(agent, time.thread_time()))
    return HttpAnswer(200, "text/plain", b"%f" % longest[0])
"""
BASE = """
plugin_dirs = ["{folder}"]
state_dir = "{folder}"
gossip = {{ probe_interval = "1h", push_pull_interval = "1h" }}
[plugins]
metrics = {{ listen = "127.0.0.1:{metrics}" }}
"""
ALL = """
stalls = {{}}
http = {{ listen = ["127.0.0.1:{http}"], consul = {{ service_tag = "{tag}" }} }}
dns = {{ listen = "127.0.0.1:{dns}" }}
hosts = {{ target = "{folder}/hosts", tags = {tags} }}
template = {{ template = "{folder}/list.j2", target = "{folder}/list", tags = {tags} }}
prometheus_sd = {{ target = "{folder}/targets", port = 9100, tags = {tags} }}
owner.things.job = {{ gained = "true", lost = "true", tags = {{ role = "few" }} }}
runner.secret = "only for this benchmark"
runner.jobs.job = {{ command = ["true"], every = "1h", once = true, tags = {{ role = "few" }} }}
webhook = {{ url = "http://127.0.0.1:{http}/", events = ["user"], once = true }}
health.checks.own = {{ tcp = "127.0.0.1:{http}" }}
"""


class Cost(NamedTuple):
    """CPU seconds."""

    change: float
    stall: float


def get(connection: HTTPConnection, path: str) -> tuple[str, bytes]:
    """Return the index and the body."""
    connection.request("GET", path)
    reply = connection.getresponse()
    assert reply.status == 200, reply.read()
    return reply.headers["X-Consul-Index"] or reply.headers.get("ETag", "")[1:-1], reply.read()


def watch(port: int, path: str, bodies: list[int]) -> None:
    connection, index = HTTPConnection("127.0.0.1", port), "0"
    with suppress(OSError, HTTPException):  # the daemon ends
        while True:
            index, body = get(connection, f"{path}&wait=10m&index={index}")
            bodies.append(len(body))


def is_idle(agent: Agent) -> bool:
    before = agent.cpu()
    time.sleep(2)
    return agent.cpu() - before < 0.004


def measure(size: int, seconds: int, *, plugins: bool = True, everybody: bool = False) -> Cost:
    """The plugins select five members that do not change, or `everybody`."""
    tag, service = ("version", "1.4.2") if everybody else ("role", "few")
    ports = {name: free_port() for name in ("metrics", "http", "dns")}
    with tempfile.TemporaryDirectory() as folder, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tags, config = "{}" if everybody else '{ role = "few" }', Path(folder, "serfd.toml")
        config.write_text((BASE + ALL * plugins).format(folder=folder, tag=tag, tags=tags, **ports))
        Path(folder, "stalls.py").write_text(STALLS)
        Path(folder, "list.j2").write_text("{% for m in members %}{{ m.address }}\n{% endfor %}")
        with Agent("serfd", "n1", f"-config-file={config}") as agent:
            gossip, nobody = ("127.0.0.1", int(agent.addr.partition(":")[2])), free_port()

            def change(number: int, role: str) -> None:
                meta = encode_tags({"role": role, "port": "80", "version": "1.4.2"}, protocol=5)
                alive = Alive(
                    2, f"node-{number:05}", bytes((127, 9, number >> 8, number & 255)), nobody,
                    meta, bytes((1, 5, 2, 2, 5, 5)),
                )  # fmt: skip
                udp.sendto(encode(alive), gossip)

            def churn(first: int, count: int) -> float:
                before = agent.cpu()
                for number in range(first, first + count):
                    change(number, "other")
                    time.sleep(1 / RATE)
                    if plugins:
                        asked = b"id" + query("few.service.serf.internal", SRV)
                        udp.sendto(asked, ("127.0.0.1", ports["dns"]))
                        assert udp.recv(4096)[7] == 5
                return (agent.cpu() - before) / count

            udp.settimeout(60)
            announce(agent, size, port=nobody)
            for number in range(5):
                change(number, "few")
            bodies: list[int] = []
            if plugins:
                until(Path(folder, "list").exists, "the file is written")
                for path in (f"/v1/health/service/{service}?passing", "/v1/members?tag=role:few"):
                    threading.Thread(target=watch, args=(ports["http"], path, bodies)).start()
                until(lambda: len(bodies) >= 2, "the clients wait")
            until(lambda: is_idle(agent), "all members have been gossiped", limit=600)
            churn(5, 2 * RATE)
            answered, cost = len(bodies), churn(50, seconds * RATE)
            assert (len(bodies) > answered) == everybody
            if not plugins:
                return Cost(cost, 0)
            connection = HTTPConnection("127.0.0.1", ports["http"])
            get(connection, "/v1/stalls")
            churn(250, seconds * RATE)
            return Cost(cost, float(get(connection, "/v1/stalls")[1]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="shorter runs")
    seconds = 6 if parser.parse_args().quick else 20
    print("| what | reference | all plugins | ratio | goal |\n|---|---:|---:|---:|---|")
    sizes = (500, 5_000, 20_000)
    with ThreadPoolExecutor(8) as pool:  # most of the time passes until the gossip has ended
        bases = pool.map(lambda size: measure(size, seconds, plugins=False), sizes)
        wholes = pool.map(lambda size: measure(size, seconds, everybody=True), sizes[1:])
        costs = few, _, many = list(pool.map(lambda size: measure(size, seconds), sizes))
    for size, base, cost in zip(sizes, bases, costs, strict=True):
        what = f"an unrelated change among {size:,}, against only `metrics`"
        row(what, 1e3 * base.change, 1e3 * cost.change, "ms", "≤ 2")
    row("the same among 20,000, against 500", 1e3 * few.change, 1e3 * many.change, "ms", "≤ 1.5")
    row("longest stall among 20,000", None, 1e3 * many.stall, "ms", "≤ 50 ms")
    share, stall = 100 * RATE * next(wholes).change, next(wholes).stall
    row("all of 5,000 in the files and a watched answer, of a core", None, share, "%", "≤ 20 %")
    row("longest stall with all of 20,000 in them", None, 1e3 * stall, "ms", "≤ 50 ms")


if __name__ == "__main__":
    main()
