"""Measures the plugin `containers` with a real Podman: `python bench/containers.py [PART...]`.

It needs root, Debian's podman, runc and busybox, and the development environment.

latency: from the start or end of a container's program until DNS on another host says so.
failover: from the death of a host until Traefik sends it no more requests, set up as in the manual.
    This part also needs traefik and docker-compose 2 in PATH.
idle: the CPU time of serfd with 200 labelled containers, and what it causes in Podman's service.
"""

import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from io import StringIO
from pathlib import Path
from random import Random

from cluster import BIN, row, say, until
from dns import SRV, query

from tests.end_to_end.container_hosts import Shop
from tests.end_to_end.hosts import Host, Switch
from tests.end_to_end.podman import IMAGE, SOCKET, Podman

ROUNDS = 21
DEATHS = 3
"""After more in a row, a node counts as flapping, and its `fail_after` is not in effect."""
CONTAINERS = 200
IDLE = 300.0
"""Seconds: the plugin's `interval`, so that one comparison is among them."""
PLUGIN = f'[plugins.containers]\nsocket = "{SOCKET}"\n'


@contextmanager
def two_hosts() -> Iterator[tuple[Podman, Host, Path]]:
    """Yield the engine of the first host, the second host, and a folder."""
    with tempfile.TemporaryDirectory() as folder, closing(Switch()) as switch:
        switch.connect(2)
        with closing(Podman(switch.hosts[0], Path(folder, "podman"))) as podman:
            podman.serve()
            yield podman, switch.hosts[1], Path(folder)


@contextmanager
def daemon(host: Host, number: int, folder: Path, config: str) -> Iterator[int]:
    """Yield its process id."""
    file = folder / f"{number}.toml"
    own = f'node_name = "h{number}"\nbind = "10.9.0.{number}"\nretry_interval = "1s"\n'
    file.write_text(own + ('retry_join = ["10.9.0.1"]\n' if number > 1 else "") + config)
    argv = [*host.prefix, BIN / "serfd", f"--config={file}"]
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process.pid
        finally:
            process.kill()


def listed(host: Host, what: str) -> int:
    argv = [*host.prefix, BIN / "serfctl", what]
    return len(subprocess.run(argv, capture_output=True, text=True).stdout.splitlines())


def resolves() -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.settimeout(60)
        udp.sendto(b"id" + query("web.service.serf.internal", SRV), ("127.0.0.1", 7353))
        return udp.recv(4096)[7] > 0


def latency() -> None:
    def when_dns_is(wanted: bool) -> float:
        other.call(lambda: until(lambda: resolves() == wanted, "DNS", every=0.005))
        return time.time()

    starts, ends, random = [], [], Random(1)
    with two_hosts() as (podman, other, folder), ExitStack() as stack:
        stack.enter_context(daemon(podman.host, 1, folder, PLUGIN))
        stack.enter_context(daemon(other, 2, folder, "[plugins.dns]"))
        until(lambda: listed(other, "members") == 2, "they have met", every=0.2)
        thread = stack.enter_context(ThreadPoolExecutor(1))
        # The file's time is that of the program's first step.
        program = "sh", "-c", ": > /out/started; exec httpd -f"
        options = "--name=web", "-p=8080:80", "-l=serfd.service=web", f"-v={folder}:/out"
        podman("create", *options, IMAGE, *program)
        for _ in range(ROUNDS):
            time.sleep(1 + random.random())  # not in step with Podman's polling
            seen = thread.submit(when_dns_is, True)
            podman("start", "web")
            starts.append(seen.result() - (folder / "started").stat().st_mtime)
            pid = int(podman("inspect", "--format={{.State.Pid}}", "web"))
            time.sleep(1 + random.random())
            killed = time.time()
            os.kill(pid, signal.SIGKILL)
            ends.append(when_dns_is(False) - killed)
    for what, took in (("start", starts), ("end", ends)):
        median = 1e3 * statistics.median(took)
        row(f"a container's {what} to DNS on another host, median", None, median, "ms", "< 300 ms")


def failover() -> None:
    took, random = [], Random(1)
    with redirect_stdout(StringIO()), ExitStack() as stack:  # `Shop` prints all logs at its end
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        switch = stack.enter_context(closing(Switch()))
        switch.connect(3)
        shop = Shop(stack, switch, folder)
        for death in range(DEATHS):
            if death > 0:
                shop.revive_app2()
            shop.wait_until_ready()
            time.sleep(2 + random.random())  # not in step with the heartbeats
            killed = time.monotonic()
            shop.kill_app2()
            until(lambda: shop.answers() == {"web-on-app1"}, "Traefik drops it", every=0.01)
            took.append(time.monotonic() - killed)
    for which, seconds in (("median", statistics.median(took)), ("slowest", max(took))):
        what = f"a host's death until Traefik drops its containers, {which}"
        row(what, None, seconds, "s", "< 2 s")


def share_of_a_core(pids: list[int], seconds: float) -> list[float]:
    def cpu(pid: int) -> float:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    before = [cpu(pid) for pid in pids]
    time.sleep(seconds)
    return [100 * (cpu(pid) - was) / seconds for pid, was in zip(pids, before, strict=True)]


def idle() -> None:
    with two_hosts() as (podman, other, folder), daemon(other, 2, folder, ""):
        for number in range(CONTAINERS):
            labels = f"-l=serfd.service=app{number % 20}", "-l=serfd.tags=primary,v2"
            podman("run", "-d", f"--name=app-{number}", "-p=80", *labels, IMAGE, "httpd", "-f")
            if number % 50 == 49:
                say(f"{number + 1} containers run")
        started = time.monotonic()
        with daemon(podman.host, 1, folder, PLUGIN) as serfd:
            until(lambda: listed(podman.host, "services") == CONTAINERS, "all", every=0.2)
            took = time.monotonic() - started
            time.sleep(10)
            assert podman.service is not None
            own, caused = share_of_a_core([serfd, podman.service.pid], IDLE)
            assert listed(other, "services") == CONTAINERS
    row("200 containers: from serfd's start until it lists them", None, took, "s", "")
    row("the whole daemon while they are idle, of a core", None, own, "%", "< 1 %")
    row("Podman's service meanwhile, of a core", None, caused, "%", "")


if __name__ == "__main__":
    parts = {each.__name__: each for each in (latency, failover, idle)}
    if not parts.keys() >= set(sys.argv[1:]):
        sys.exit(__doc__)
    print("| what | | serfd | | goal |\n|---|---:|---:|---:|---|")
    for part in sys.argv[1:] or parts:
        parts[part]()
