"""Compares the CPU of an answer with `consul agent -dev`: `python bench/answers.py > table.md`.

Both have five instances of one service, and are asked in turn. It needs `consul` in PATH.
"""

import json
import socket
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from cluster import Agent, free_port, row, until
from dns import SRV, cpu, query
from partner import keep_step

PATH = "/v1/health/service/web?passing"
QUERY = b"id" + query("web.service.consul", SRV)
PORTS = range(8000, 8005)
RUNS, TIMES = 7, 1000


def config(*, dns: int, http: int) -> str:
    """Return the settings of a serfd that has the five instances, and answers at these ports."""
    return (
        "".join(f'services.w{port} = {{ name = "web", port = {port} }}\n' for port in PORTS)
        + f'plugins.dns = {{ listen = "127.0.0.1:{dns}", domain = "consul" }}\n'
        + f'plugins.http = {{ listen = ["127.0.0.1:{http}"], consul = {{}} }}\n'
    )


def ask_http(port: int, times: int) -> bool:
    with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        for _ in range(times):
            connection.request("GET", PATH)
            if connection.getresponse().read().count(b'"Checks"') != len(PORTS):
                return False
    return True


def ask_dns(port: int, times: int) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(10)
        udp.connect(("127.0.0.1", port))
        return all(udp.send(QUERY) and udp.recv(4096)[7] == len(PORTS) for _ in range(times))


def cost(pid: int, ask: Callable[[int, int], bool], port: int) -> float:
    """CPU microseconds of one answer."""

    def is_up() -> bool:
        try:
            return ask(port, 1)
        except ConnectionError:
            return False

    until(is_up, "five instances", every=0.1)
    keep_step()
    before = cpu(pid)
    assert ask(port, TIMES)
    return 1e6 * (cpu(pid) - before) / TIMES


def main() -> None:
    ours = {name: free_port() for name in ("dns", "http")}
    theirs = {name: free_port() for name in ("dns", "http", "server", "serf_lan", "serf_wan")}
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "serfd.toml").write_text(config(**ours))
        settings = {
            "disable_update_check": True, "log_level": "err", "ports": theirs | {"grpc": -1},
            "services": [{"id": f"w{port}", "name": "web", "port": port} for port in PORTS],
        }  # fmt: skip
        Path(folder, "consul.json").write_text(json.dumps(settings))
        command = ["consul", "agent", "-dev", f"-config-file={folder}/consul.json"]
        with (
            Agent("serfd", "n1", f"-config-file={folder}/serfd.toml") as agent,
            subprocess.Popen(command, stdout=subprocess.DEVNULL) as consul,
        ):
            try:
                print("| what | Consul | serfd | ratio | goal |\n|---|---:|---:|---:|---|")
                for kind, ask, goal in (("dns", ask_dns, "≤ 0.25"), ("http", ask_http, "≤ 0.5")):
                    both = ((consul.pid, theirs[kind]), (agent.process.pid, ours[kind]))
                    runs = [[cost(pid, ask, port) for pid, port in both] for _ in range(RUNS)]
                    row(f"{kind.upper()}, five instances", *zip(*runs, strict=True), "µs", goal)
            finally:
                consul.kill()


if __name__ == "__main__":
    main()
