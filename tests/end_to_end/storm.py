"""Run all known attacks at the same time against real daemons, and measure the cost.

    make storm MINUTES=10

Three daemons share a private network with an attacker. Two of them are attacked. The third is
killed twice: once before the storm and once in the middle of it.
"""

import argparse
import math
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from serfd.client.connection import Connection
from serfd.client.errors import SerfError
from tests.end_to_end.attacker import (
    ATTACKER,
    GOSSIP,
    HOSTS,
    HTTP,
    KILLED,
    RPC,
    TARGETS,
    THIRD_PARTY,
)
from tests.end_to_end.processes import AgentProcess, Agents, until, until_is
from tests.own_network import ip, new_network

KEY = "MDEyMzQ1Njc4OWFiY2RlZg=="
TOKEN = "the-token-of-the-storm"

# What a storm may cost each daemon at most.
RSS_MAX = 200 << 20
"""Bytes of resident memory at any time."""
LOG_MAX = 8_000
"""Bytes of log per second, on average."""
PATIENCE = 60.0
"""Seconds to wait for an answer, an event, or the detection of a failure."""

# How fast the daemons must be meanwhile. This depends on the machine and on what else runs on it.
CPU_MAX = 0.75
"""Share of one core, on average. The same storm took 45 % on one machine and 66 % on another."""
ANSWER_MAX = 10.0
"""Seconds until the answer to a legitimate client."""
EVENT_MAX = 10.0
"""Seconds until an event of one target arrives at the other."""
MISSED_MAX = 0.1
"""Share of queries, apart from the first, with an answer missing."""
DETECTION_SLACK = 8.0
"""Seconds by which the detection of a failure may be later than without a storm."""


class Watch:
    """The resources that a daemon uses, and how fast it answers a client that has its token."""

    def __init__(self, agent: AgentProcess) -> None:
        self.agent = agent
        self.rss_max = agent.rss()
        self.answers: list[float] = []
        self.health: list[float] = []
        self.refusals: list[str] = []
        self._since = (time.monotonic(), *self._cpu(), self._log_size())

    def _cpu(self) -> tuple[float, float]:
        """Return seconds running on and seconds waiting for a processor, of all threads."""
        tasks = Path(f"/proc/{self.agent.pid}/task").iterdir()
        each = [(task / "schedstat").read_text().split() for task in tasks]
        return sum(int(ran) for ran, *_ in each) / 1e9, sum(int(late) for _, late, _ in each) / 1e9

    def _log_size(self) -> int:
        return (self.agent.folder / f"{self.agent.name}.log").stat().st_size

    def sample_memory(self) -> None:
        self.rss_max = max(self.rss_max, self.agent.rss())

    def ask(self) -> None:
        start = time.monotonic()
        try:
            with client(self.agent) as rpc:
                rpc.stats()
            self.answers.append(time.monotonic() - start)
        except (SerfError, OSError) as error:
            self.refusals.append(f"RPC: {error}")
        start = time.monotonic()
        try:
            host = HOSTS[self.agent.name]
            with socket.create_connection((host, HTTP), PATIENCE) as http:
                http.sendall(b"GET /health HTTP/1.0\r\n\r\n")
                if not http.recv(1000):
                    self.refusals.append("HTTP: hung up")
            self.health.append(time.monotonic() - start)
        except OSError as error:
            self.refusals.append(f"HTTP: {error}")

    def cost(self) -> Cost:
        at, cpu, waited, log_size = self._since
        seconds = time.monotonic() - at
        cpu_now, waited_now = self._cpu()
        return Cost(
            rss=self.rss_max,
            cpu=(cpu_now - cpu) / seconds,
            waited=(waited_now - waited) / seconds,
            log=(self._log_size() - log_size) / seconds,
        )


class Cost(NamedTuple):
    """What a storm cost a daemon."""

    rss: int
    """Highest resident memory in bytes."""
    cpu: float
    """Share of one core, on average."""
    waited: float
    """Share of the time that it waited for a core: how busy the machine was."""
    log: float
    """Bytes of log per second, on average."""


class Report(NamedTuple):
    """The result of a storm."""

    seconds: float
    costs: Mapping[str, Cost]
    answers: list[float]
    health: list[float]
    refusals: list[str]
    events: list[float]
    """Seconds until each event of one target arrived at the other; infinite if it never did."""
    queries: list[int]
    """The number of members that answered each query."""
    accusations: list[str]
    """Log lines that report a healthy member as failed, left or reaped."""
    calm: float
    """Seconds until the failure of a member was detected without a storm."""
    detection: float
    """The same in the middle of the storm."""
    failures: list[str]
    """Log lines and exits that must never happen."""

    def lines(self) -> Iterator[str]:
        for name, cost in self.costs.items():
            yield (
                f"{name}: at most {cost.rss / 2**20:.0f} MiB, {cost.cpu:.0%} of a core "
                f"({cost.waited:.0%} waiting for one), {cost.log:.0f} bytes of log per second"
            )
        yield f"RPC: {_spread(self.answers)}; health: {_spread(self.health)}"
        yield f"refused: {len(self.refusals)} {sorted(set(self.refusals))[:5]}"
        yield f"events: {_spread(self.events)}; answers to queries: {self.queries}"
        yield f"failure detected after {self.detection:.1f} s, without a storm {self.calm:.1f} s"
        yield from (f"reported as failed: {line}" for line in self.accusations[:10])
        yield from (f"log: {line}" for line in self.failures[:10])

    def faults(self) -> list[str]:
        """Return what must not happen on any machine, however slow or busy."""
        found = []
        for name, cost in self.costs.items():
            if cost.rss > RSS_MAX:
                found.append(f"{name} used {cost.rss >> 20} MiB")
            if cost.log > LOG_MAX:
                found.append(f"{name} wrote {cost.log:.0f} bytes of log per second")
        if self.refusals:
            found.append(f"clients were refused {len(self.refusals)} times: {self.refusals[0]}")
        if not self.answers or not self.health:
            found.append("no client was answered")
        if not all(map(math.isfinite, self.events)):
            found.append(f"events did not arrive: {self.events}")
        if self.detection > PATIENCE:
            found.append("a failure was not detected")
        if self.accusations:
            found.append(f"healthy members were reported as failed: {self.accusations[0]}")
        return found + self.failures[:1]

    def delays(self) -> list[str]:
        """Return every limit of CPU and time that was exceeded, as a quiet machine keeps them."""
        found = [
            f"{name} used {cost.cpu:.0%} of a core"
            for name, cost in self.costs.items()
            if cost.cpu > CPU_MAX
        ]
        for what, seconds, limit in (
            ("RPC", self.answers, ANSWER_MAX),
            ("health checks", self.health, ANSWER_MAX),
            ("events", self.events, EVENT_MAX),
        ):
            if max(seconds, default=0.0) > limit:
                found.append(f"{what} took {max(seconds):.1f} s")
        missed = sum(members < len(TARGETS) for members in self.queries)
        if not self.queries or missed > max(1, MISSED_MAX * len(self.queries)):
            found.append(f"queries were answered by {self.queries} members")
        if self.detection > self.calm + DETECTION_SLACK:
            found.append(
                f"a failure was detected after {self.detection:.1f} s, not {self.calm:.1f} s"
            )
        return found


def _spread(seconds: list[float]) -> str:
    if not seconds:
        return "none"
    return f"{len(seconds)}, median {statistics.median(seconds):.3f} s, max {max(seconds):.3f} s"


def client(agent: AgentProcess) -> Connection:
    return Connection(agent.rpc_addr, TOKEN, timeout=PATIENCE, waiting=_too_late, patience=PATIENCE)


def _too_late() -> None:
    raise TimeoutError(f"no answer within {PATIENCE:g} s")


@contextmanager
def network() -> Iterator[None]:
    """Create a private network with an address for each daemon and attacker."""
    with new_network():
        for host in (*HOSTS.values(), ATTACKER, THIRD_PARTY):
            ip(f"addr add {host}/32 dev lo")
        yield


class Cluster:
    """The three daemons."""

    def __init__(self, agents: Agents, *, encrypted: bool) -> None:
        self.by_name: dict[str, AgentProcess] = {}
        for name, host in HOSTS.items():
            config = {
                "rpc_auth": TOKEN,
                "plugins": {"metrics": {"listen": f"{host}:{HTTP}"}},
                **({"encrypt_key": KEY} if encrypted else {}),
            }
            agent = self.by_name[name] = agents.prepare("serfd", name, config=config)
            agent.launch(f"{host}:{GOSSIP}", f"{host}:{RPC}")
        for agent in self.by_name.values():
            agent.wait_until_ready()
        self.join(*TARGETS[1:], KILLED)

    def join(self, *names: str) -> None:
        with client(self.by_name[TARGETS[0]]) as rpc:
            rpc.join([HOSTS[name] for name in names])
        alive = dict.fromkeys(HOSTS, "alive")
        for seer in TARGETS:
            until_is(f"members as {seer} sees them", partial(self.statuses, seer), alive)

    def statuses(self, seer: str) -> dict[str, str]:
        with client(self.by_name[seer]) as rpc:
            return {member["Name"]: member["Status"] for member in rpc.members()}

    def measure_detection(self) -> float:
        """Kill the third member; return the seconds until both targets see it as failed."""
        ends = {name: len(self.by_name[name].log()) for name in TARGETS}
        self.by_name[KILLED].kill()
        killed = time.monotonic()

        def is_detected() -> bool:
            return all(
                FAILED in agent.log()[ends[name] :] or not agent.is_running
                for name, agent in self.by_name.items()
                if name in TARGETS
            )

        with suppress(AssertionError):
            until("the failure is detected", is_detected, limit=PATIENCE)
        return time.monotonic() - killed

    def restart_killed(self) -> None:
        agent = self.by_name[KILLED]
        agent.launch(agent.bind, agent.rpc_addr)
        agent.wait_until_ready()
        self.join(KILLED)


FAILED = f"EventMemberFailed: {KILLED} "


class Probes:
    """Legitimate events and queries of one target, as the other receives them."""

    def __init__(self, cluster: Cluster) -> None:
        self._sender, self._receiver = (cluster.by_name[name] for name in TARGETS)
        self.events: list[float] = []
        self.queries: list[int] = []
        self._number = 0

    def send_event(self) -> None:
        self._number += 1
        name = f"legitimate-{self._number}"
        start = time.monotonic()
        try:
            with client(self._sender) as rpc:
                rpc.event(name, b"", coalesce=False)
            until(name, lambda: f"user-event: {name}\n" in self._log(), limit=PATIENCE)
            self.events.append(time.monotonic() - start)
        except AssertionError, SerfError, OSError:
            self.events.append(math.inf)

    def _log(self) -> str:
        return self._receiver.log()

    def ask(self) -> None:
        try:
            with client(self._sender) as rpc:
                acks = {
                    record["From"]
                    for record in rpc.query("legitimate", b"", want_ack=True)
                    if record["Type"] == "ack"
                }
            self.queries.append(len(acks.intersection(HOSTS)))
        except SerfError, OSError:
            self.queries.append(0)


def run(folder: Path, seconds: float, *, encrypted: bool, only: str = "") -> Report:
    """Run a storm for this many seconds; call it within `network()`."""
    agents = Agents(folder)
    with ExitStack() as at_end:
        at_end.callback(agents.end)
        cluster = Cluster(agents, encrypted=encrypted)
        calm = cluster.measure_detection()
        cluster.restart_killed()
        watches = [Watch(cluster.by_name[name]) for name in TARGETS]
        probes = Probes(cluster)
        ends = {name: len(cluster.by_name[name].log()) for name in TARGETS}
        sampler = Sampler(watches, probes)
        at_end.callback(sampler.stop)
        sampler.start()
        kind = "encrypted" if encrypted else "plain"
        attacker = at_end.enter_context(attackers(folder, kind, only))
        start = time.monotonic()
        time.sleep(seconds / 2)
        detection = cluster.measure_detection()
        # Only now: in a cluster with forged members the detection of a failure takes longer.
        attacker.send_signal(signal.SIGUSR1)
        time.sleep(max(0.0, start + seconds - time.monotonic()))
        lasted = time.monotonic() - start
        sampler.stop()
        costs = {watch.agent.name: watch.cost() for watch in watches if watch.agent.is_running}
        logs = {name: cluster.by_name[name].log()[end:] for name, end in ends.items()}
        return Report(
            lasted,
            costs,
            [seconds for watch in watches for seconds in watch.answers],
            [seconds for watch in watches for seconds in watch.health],
            [f"{watch.agent.name}: {r}" for watch in watches for r in watch.refusals],
            probes.events,
            probes.queries,
            [line for name in TARGETS for line in _accusations(name, logs[name])],
            calm,
            detection,
            [
                *(f"{name} exited" for name in TARGETS if not cluster.by_name[name].is_running),
                *(
                    line
                    for log in logs.values()
                    for line in log.splitlines()
                    if _WRONG.search(line)
                ),
            ],
        )


_WRONG = re.compile(r"Traceback|internal error", re.IGNORECASE)


def _accusations(name: str, log: str) -> Iterator[str]:
    """Yield the lines that report a target as failed, left or reaped."""
    for line in log.splitlines():
        found = re.search(r"EventMember(Failed|Leave|Reap): (\w+) ", line + " ")
        if found and found[2] in TARGETS:
            yield f"{name}: {line}"


@contextmanager
def attackers(folder: Path, kind: str, only: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run the attacker in another process, with a lower priority than the daemons."""
    program = [sys.executable, "-m", "tests.end_to_end.attacker", kind, only]
    argv = ["nice", "setpriv", "--pdeathsig=KILL", *program]
    with (folder / "attacker.log").open("wb") as log:
        process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield process
            assert process.poll() is None, "the attacker has exited: see attacker.log"
        finally:
            process.kill()
            process.wait()


class Sampler(threading.Thread):
    """Measures the daemons and sends legitimate requests until it is stopped."""

    def __init__(self, watches: list[Watch], probes: Probes) -> None:
        super().__init__(daemon=True)
        self._watches = watches
        self._probes = probes
        self._over = threading.Event()

    def run(self) -> None:
        rounds = 0
        while not self._over.wait(0.2):
            rounds += 1
            for watch in self._watches:
                if watch.agent.is_running:
                    watch.sample_memory()
                    if rounds % 5 == 0:
                        watch.ask()
            if rounds % 10 == 0:
                self._probes.send_event()
            if rounds % 20 == 0:
                self._probes.ask()

    def stop(self) -> None:
        self._over.set()
        self.join(60.0)


def main() -> None:
    parser = argparse.ArgumentParser(description="Attack a plain and an encrypted cluster.")
    parser.add_argument("--minutes", type=float, default=10.0, help="of each of the two storms")
    parser.add_argument("--cluster", choices=("plain", "encrypted", "both"), default="both")
    parser.add_argument(
        "--only", default="", help="run only the attacks whose names match this pattern"
    )
    parser.add_argument("--keep", type=Path, help="keep the logs in this directory")
    arguments = parser.parse_args()
    # So that the daemons are killed as well.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    faults = []
    for kind in ("plain", "encrypted"):
        if arguments.cluster not in (kind, "both"):
            continue
        with ExitStack() as at_end:
            folder = arguments.keep and arguments.keep / kind
            if folder is None:
                folder = Path(at_end.enter_context(tempfile.TemporaryDirectory(prefix="storm-")))
            folder.mkdir(parents=True, exist_ok=True)
            at_end.enter_context(network())
            report = run(
                folder, arguments.minutes * 60, encrypted=kind == "encrypted", only=arguments.only
            )
        print(f"\n== {kind}: {report.seconds:.0f} s")
        print("\n".join(report.lines()), flush=True)
        faults += [f"{kind}: {fault}" for fault in report.faults() + report.delays()]
    sys.exit("\n".join(["", "LIMITS EXCEEDED", *faults]) if faults else 0)


if __name__ == "__main__":
    main()
