"""Inflict random faults on a cluster of real serfd and Serf agents, and check what is promised.

    make nemesis MINUTES=10

Each agent has a host of its own. The simulator draws the faults, and its network loses and delays
the packets; so a seed repeats the faults, though not their effects. Afterwards all members must
agree, every event must be accounted for, and the load balancers must have done their job.
"""

import argparse
import random
import re
import shutil
import signal
import sys
import time
from base64 import b64encode
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from itertools import chain, count
from pathlib import Path
from typing import NamedTuple

from serfd.client.connection import Connection
from serfd.client.errors import SerfError
from serfd.events import MemberEventKind
from serfd.sim.faults import Fault, Kind, Network, draw_faults
from serfd.sim.process import STARTS, End, Happening
from serfd.sim.timeline import Timeline
from serfd.sim.truth import Shares, Truth
from tests.end_to_end.balancers import CLIENT, Balancers
from tests.end_to_end.deliveries import account
from tests.end_to_end.hosts import Host
from tests.end_to_end.lossy_links import LossyLinks
from tests.end_to_end.processes import SERFD, AgentProcess, toml, until
from tests.end_to_end.processes import Kind as Program
from tests.programs import require
from tests.sweep.audits import Audit, Complaint, count_excuses

PROGRAMS: dict[Program, int] = {"serfd": 5, "serf": 3}
"""How many agents run each program."""
KINDS = (
    Kind.BOUNCE, Kind.PAUSE, Kind.SLOW, Kind.DEAF, Kind.MUTE, Kind.PARTITION, Kind.LOSS,
    Kind.RETURN, Kind.TAG,
)  # fmt: skip
"""Every member comes back, or a long run would soon be one of fewer members. It comes back at its
old address, because Serf does not accept a failed member at a new one."""
ROUND, STORMY = 150, 60.0
"""Faults come in the first seconds of each round. Without the rest, they would excuse anything."""
LONE_CRASH = 95.0, 50.0
"""When in a round one member crashes while all others are well, and for how many seconds."""
FAULT_EVERY = 10.0
"""Seconds between two faults of the simulator, on average."""
ERRAND_EVERY = 15.0
"""Seconds between two reloads, key rotations or full disks, on average."""
EVENT_EVERY = 0.5
AGREEMENT_MAX = 180.0
"""Seconds from the end of the last fault until all members must agree."""
WRONG_MAX = 3.0
"""Failures reported with no fault between reporter and member, per member and hour."""
DISK = "256k"
FAULTS_SHOWN = 3
EVENTS_MAX = 180.0
"""Seconds from then until every event must have arrived: state exchanges bring those that were sent
during a partition."""
FINAL_EVENTS = 5
"""Events from each member after the faults, which must reach everybody."""


class Sent(NamedTuple):
    at: float
    sender: str


def draw_rounds(seed: int, names: list[str], seconds: float) -> Iterator[Fault]:
    """Yield the faults of a run."""
    rng = random.Random(f"{seed} faults")
    for number, start in enumerate(range(0, int(seconds), ROUND)):
        stormy = min(STORMY, seconds - start)
        for fault in draw_faults(rng, names, seconds=stormy, every=FAULT_EVERY, kinds=KINDS):
            yield replace(fault, at=start + fault.at)
        if start + ROUND <= seconds:
            # In turn a backend, and the balancer that has the address.
            victim = names[0] if number % 2 else rng.choice(names[3:])
            yield Fault(start + LONE_CRASH[0], Kind.BOUNCE, (victim,), LONE_CRASH[1])


class Node:
    """An agent on a host."""

    def __init__(
        self, kind: Program, number: int, host: Host, folder: Path, key: str, plugins: dict
    ) -> None:
        self.kind, self.name, self.host = kind, f"{kind}-{number}", host
        self.is_busy = False
        """Whether it is paused, down, or about to leave."""
        self._bind = f"10.9.0.{number}:7946"
        self.disk = folder / f"{self.name}.disk"
        self.disk.mkdir()
        host.run("mount", "-t", "tmpfs", "-o", f"size={DISK}", "none", str(self.disk))
        keys = folder / f"{self.name}.keyring"
        keys.write_text(f'["{key}"]')
        keys.chmod(0o600)
        listed = [
            f"10.9.0.{i}"
            for i in range(1, sum(PROGRAMS.values()) + 1)
            if i != number or kind == "serfd"
        ]
        options = [
            f"-keyring-file={keys}",
            f"-snapshot={self.disk / 'snapshot'}",
            "-retry-interval=1s",
            f"-tag=role={'balancer' if plugins else 'web'}",
            *(f"-retry-join={address}" for address in listed),
        ]
        if kind == "serfd":
            config = folder / f"{self.name}.toml"
            config.write_text(
                toml({"plugin_dirs": [str(folder)], "plugins": {"ledger": {}, **plugins}})
            )
            options.append(f"-config-file={config}")
        program = [SERFD] if kind == "serfd" else [require("serf"), "agent"]
        self.agent = AgentProcess(
            kind, self.name, [*host.prefix, *program], options,
            folder=folder, env={"STATE_DIRECTORY": str(folder / f"{self.name}.state")},
        )  # fmt: skip

    def start(self) -> None:
        self.agent.launch(self._bind, "127.0.0.1:7373")

    def ask(self, request: Callable[[Connection], object]) -> object:
        """Make a request by RPC."""

        def call() -> object:
            with self.agent.client() as client:
                return request(client)

        return self.host.call(call)


class Nemesis:
    """A cluster, its faults, and everything that happened."""

    def __init__(self, folder: Path, seed: int) -> None:
        # Before anything is started that would have to be ended.
        require("serf")
        require("haproxy")
        self.folder = folder
        self.history: list[Happening] = []
        self.sent: dict[str, Sent] = {}
        self.nodes: dict[str, Node] = {}
        self.began_at = self.agreed_in = self.complete_in = 0.0
        self._random = random.Random(f"{seed} errands")
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()
        self._seed = seed
        self._over_at = 0.0
        """When the faults must end."""
        self._start = time.time()
        self._network = Network(
            random.Random(f"{seed} network"), latency=0.0005, jitter=0.001, loss=0.0
        )
        kinds = [kind for kind, size in PROGRAMS.items() for _ in range(size)]
        names = [f"{kind}-{number}" for number, kind in enumerate(kinds, 1)]
        self._links = LossyLinks(self._network, [*names, CLIENT])
        self.balancers = Balancers(self._links.hosts, folder, self._start)
        shutil.copy(Path(__file__).with_name("ledger.py"), folder)
        key = self._new_key()
        for number, (name, kind) in enumerate(zip(names, kinds, strict=True), 1):
            self.nodes[name] = Node(
                kind, number, self._links.hosts[name], folder, key, self.balancers.plugins(name)
            )

    def close(self) -> None:
        self.balancers.close()
        for node in self.nodes.values():
            if node.agent.is_running:
                node.agent.kill()
        self._links.close()

    @property
    def now(self) -> float:
        """Seconds since the start of the run."""
        return time.time() - self._start

    @property
    def serfd_nodes(self) -> list[Node]:
        """The nodes that docs/concepts/guarantees.md covers: real Serf agents lose events."""
        return [node for node in self.nodes.values() if node.kind == "serfd"]

    def run(self, seconds: float) -> None:
        """Start the cluster, inflict faults for this long, and wait until all agree again."""
        self._links.start()
        self.balancers.start()
        for node in self.nodes.values():
            self._start_node(node)
        self._await_agreement(120.0)
        self._note("", "all agree")
        until("the balancers serve", lambda: self.balancers.is_ready)
        self.balancers.watch()
        begin = self.began_at = self.now
        self._over_at = begin + seconds
        for fault in draw_rounds(self._seed, [*self.nodes], seconds):
            self._at(begin + fault.at, partial(self._inflict, fault))
        at = begin
        while (at := at + self._random.expovariate(1 / ERRAND_EVERY)) < self._over_at:
            self._at(at, self._random.choice([self._reload, self._rotate_key, self._fill_disk]))
        for number in range(int(seconds / EVENT_EVERY)):
            self._at(begin + number * EVENT_EVERY, self._send_event)
        while self._agenda:
            due, _, step = heappop(self._agenda)
            time.sleep(max(0.0, due - self.now))
            step()
        quiet = self.now
        self._note("", "the faults are over")
        self._await_agreement(AGREEMENT_MAX)
        self.agreed_in = self.now - quiet
        self._note("", "all agree")
        until("the balancers serve again", lambda: self.balancers.is_ready, limit=AGREEMENT_MAX)

    def await_events(self) -> None:
        """Wait until no delivery is missing without an excuse, or for `EVENTS_MAX` seconds."""
        start = self.now
        with suppress(AssertionError):
            until("all events arrive", lambda: not self.account(Shares())[1], limit=EVENTS_MAX)
        self.complete_in = self.now - start

    def final_events(self) -> list[Complaint]:
        """Send events from each member in a network without faults; return what is wrong."""
        names = [f"final-{name}-{i}" for name in self.nodes for i in range(FINAL_EVENTS)]
        for event in names:
            sender = self.nodes[event.removeprefix("final-").rpartition("-")[0]]
            sender.ask(partial(Connection.event, name=event, coalesce=False))

        def difference(node: Node) -> str:
            got = Counter(name for _, name in self.events_of(node) if name.startswith("final-"))
            missing, extra = Counter(names) - got, got - Counter(names)
            return f"misses {[*missing]}, got twice {[*extra]}" if missing or extra else ""

        with suppress(AssertionError):
            until("all final events arrive", lambda: not any(map(difference, self.serfd_nodes)))
        return [
            Complaint(self.now, f"after the faults {node.name} {fault}")
            for node in self.serfd_nodes
            if (fault := difference(node))
        ]

    def _await_agreement(self, limit: float) -> None:
        try:
            until("all members agree", lambda: not self._disagreement(), limit=limit)
        except AssertionError:
            raise AssertionError(f"after {limit:g} s: {self._disagreement()}") from None

    def _disagreement(self) -> str:
        """Say what two members see differently, or who is not seen alive; empty if all agree."""
        views = {name: node.host.call(node.agent.members) for name, node in self.nodes.items()}
        (first, expected), *_ = views.items()
        for name, view in views.items():
            alive = {member for member, seen in view.items() if seen.status == "alive"}
            if alive != self.nodes.keys():
                return f"{name} does not see {sorted(self.nodes.keys() - alive)} alive"
            if view != expected:
                return f"{name} sees {view}, but {first} sees {expected}"
        return ""

    # What happens.

    def _at(self, due: float, step: Callable[[], None]) -> None:
        heappush(self._agenda, (due, next(self._numbers), step))

    def _after(self, seconds: float, step: Callable[[], None]) -> None:
        self._at(self.now + seconds, step)

    def _note(self, who: str, what: str, about: str = "") -> None:
        self.history.append(Happening(self.now, who, what, about))

    def _start_node(self, node: Node) -> None:
        node.start()
        node.host.call(node.agent.wait_until_ready)
        node.is_busy = False
        self._note(node.name, STARTS)

    def _end(self, node: Node, how: str) -> None:
        node.is_busy = True
        self._note(node.name, how)

    def _inflict(self, fault: Fault) -> None:
        others = [name for name in self.nodes if name not in fault.who]
        node = self.nodes[fault.who[0]] if fault.who else None
        match fault.kind, node:
            case Kind.BOUNCE, Node():
                self._end(node, End.CRASHED.value)
                node.agent.kill()
                self._after(fault.lasts, lambda: self._start_node(node))
            case Kind.RETURN, Node():
                self._end(node, "leaves")
                node.agent.signal(signal.SIGINT)
                self._after(fault.lasts, lambda: self._return(node))
            case Kind.PAUSE, Node():
                node.is_busy = True
                self._note(node.name, "is paused", fault.extent)
                node.agent.signal(signal.SIGSTOP)
                self._after(fault.lasts, lambda: self._go_on(node))
            case Kind.SLOW, Node():
                self._disturb(fault, self._network.slow(node.name, fault.much))
            case Kind.DEAF, _:
                self._disturb(fault, self._network.cut(others, fault.who))
            case Kind.MUTE, _:
                self._disturb(fault, self._network.cut(fault.who, others))
            case Kind.PARTITION, _:
                both = ExitStack()
                both.enter_context(self._network.cut(fault.who, others))
                both.enter_context(self._network.cut(others, fault.who))
                self._disturb(fault, both)
            case Kind.LOSS, _:
                self._disturb(fault, self._network.lossy(2 * fault.much))
            case Kind.TAG, Node():
                tags = {"changed": f"{self.now:.3f}"}
                node.ask(lambda client: client.tags(tags))
            case _:
                raise AssertionError(fault)

    def _disturb(self, fault: Fault, disturbance: AbstractContextManager[object]) -> None:
        who = " ".join(fault.who)
        stack = ExitStack()
        stack.enter_context(disturbance)
        self._note(who, fault.kind.value, fault.extent)

        def over() -> None:
            stack.close()
            self._note(who, f"no longer {fault.kind.value}")

        self._after(fault.lasts, over)

    def _go_on(self, node: Node) -> None:
        node.agent.signal(signal.SIGCONT)
        node.is_busy = False
        self._note(node.name, "goes on")

    def _return(self, node: Node) -> None:
        node.agent.exit_code()
        self._start_node(node)

    def _free(self) -> list[Node]:
        return [node for node in self.nodes.values() if not node.is_busy]

    def _send_event(self) -> None:
        node, event = self._random.choice(self._free()), f"event-{len(self.sent)}"
        self.sent[event] = Sent(self.now, node.name)
        node.ask(lambda client: client.event(event, coalesce=False))

    def _reload(self) -> None:
        node = self._random.choice(self._free())
        self._note(node.name, "reloads")
        node.agent.signal(signal.SIGHUP)

    def _fill_disk(self) -> None:
        node = self._random.choice([*self.nodes.values()])
        filler = str(node.disk / "filler")
        self._note(node.name, "has a full disk")
        node.host.run("sh", "-c", f"cat /dev/zero >{filler} 2>/dev/null || true")

        def free() -> None:
            node.host.run("rm", "-f", filler)
            self._note(node.name, "has room on its disk")

        self._at(min(self._over_at, self.now + self._random.uniform(10, 120)), free)

    def _rotate_key(self) -> None:
        """Give everybody a new key, and use it if all have it."""
        node, key = self._random.choice(self._free()), self._new_key()
        try:
            answer = node.ask(lambda client: client.install_key(key))
            assert isinstance(answer, dict)
            everybody = answer["NumResp"] == len(self.nodes)
            if everybody:
                node.ask(lambda client: client.use_key(key))
            self._note(node.name, "installs a key", "and uses it" if everybody else "")
        except SerfError as error:
            self._note(node.name, "cannot change the key", str(error))

    def _new_key(self) -> str:
        return b64encode(self._random.randbytes(32)).decode()

    # What the agents saw.

    def seen(self, node: Node) -> Iterator[Happening]:
        """Yield everything that an agent saw, as its plugin or its log says."""
        if node.kind == "serfd":
            ledger = self.folder / f"{node.name}.ledger"
            for line in ledger.read_text().splitlines():
                moment, what, name = line.split()
                yield Happening(float(moment) - self._start, node.name, what, name)
            return
        for found in _SERF_LINE.finditer(node.agent.log()):
            at = time.mktime(time.strptime(found[1], "%Y/%m/%d %H:%M:%S")) - self._start
            what = "user-event" if found[4] else _SERF_EVENTS[found[2]]
            yield Happening(at, node.name, what, found[3] or found[4])

    def events_of(self, node: Node) -> list[tuple[float, str]]:
        return [(seen.time, seen.about) for seen in self.seen(node) if seen.what == "user-event"]

    def timeline(self) -> Timeline:
        kinds = {kind.value for kind in MemberEventKind}
        seen = [
            happening
            for node in self.nodes.values()
            for happening in self.seen(node)
            if happening.what in kinds
        ]
        for span in chain(*self.balancers.holdings()):
            seen.append(Happening(span.since, span.who, "takes", span.what))
            seen.append(Happening(span.until, span.who, "releases", span.what))
        return Timeline(sorted([*self.history, *seen]))

    def account(self, shares: Shares) -> tuple[Counter[str], list[Complaint]]:
        """Account for the deliveries to serfd nodes."""
        got = {node.name: defaultdict(list) for node in self.serfd_nodes}
        for node in self.serfd_nodes:
            for at, name in self.events_of(node):
                got[node.name][name].append(at)
        return account(Truth(self.history), self.sent, got, shares)

    def errors(self) -> Iterator[Complaint]:
        """Yield the errors in serfd's logs that no fault explains."""
        for node in self.serfd_nodes:
            for line in node.agent.log().splitlines():
                if _WRONG.search(line):
                    yield Complaint(self.now, f"{node.name}: {line}")


_WRONG = re.compile(r"Traceback|internal error", re.IGNORECASE)
_SERF_LINE = re.compile(
    r"(\d{4}/\d\d/\d\d \d\d:\d\d:\d\d) \[INFO\] "
    r"(?:serf: EventMember(Join|Leave|Failed): (\S+)|agent: Received event: user-event: (\S+))"
)
_SERF_EVENTS = {
    "Join": MemberEventKind.JOIN.value,
    "Leave": MemberEventKind.LEAVE.value,
    "Failed": MemberEventKind.FAILED.value,
}


class Report(NamedTuple):
    """The result of a run."""

    seed: int
    summary: str
    timeline: list[tuple[float, str]]
    faults: list[Complaint]

    def __str__(self) -> str:
        """Describe the run; for each of the first faults, show what happened near it."""
        parts = [f"seed {self.seed}: {self.summary}"]
        for at, what in self.faults[:FAULTS_SHOWN]:
            parts.append(f"\nFAULT at {at:.1f} s: {what}")
            parts += [f"  {t:7.1f} {line}" for t, line in self.timeline if at - 60 < t < at + 30]
        if len(self.faults) > FAULTS_SHOWN:
            parts += ["\nmore faults:", *(what for _, what in self.faults[FAULTS_SHOWN:])]
        return "\n".join(parts)


def run(folder: Path, seconds: float, seed: int) -> Report:
    """Inflict faults for this long, and check everything afterwards. `folder` must be empty."""
    faults: list[Complaint] = []
    nemesis = Nemesis(folder, seed)
    try:
        try:
            nemesis.run(seconds)
            nemesis.await_events()
            faults += nemesis.final_events()
        except AssertionError as error:
            faults.append(Complaint(nemesis.now, str(error)))
        audit = Audit(Truth(nemesis.history), nemesis.now)
    finally:
        nemesis.close()
    shares, begin = audit.shares, round(nemesis.began_at)
    deliveries, unaccounted = nemesis.account(shares)
    faults += nemesis.balancers.audit(audit)
    count_excuses(audit.truth, shares, nemesis.nodes, range(begin, begin + int(seconds)))
    faults += [Complaint(0.0, f"too few cases were judged: {check}") for check in shares.too_low]
    timeline = nemesis.timeline()
    (folder / "timeline.txt").write_text("".join(f"{t:8.1f} {x}\n" for t, x in timeline.lines))
    wrong, hours = timeline.wrong.get("failure", 0), len(nemesis.nodes) * seconds / 3600
    if wrong > max(1.0, WRONG_MAX * hours):
        at = next(at for at, line in timeline.lines if "WRONGLY" in line)
        faults.append(Complaint(at, f"{wrong} members were reported as failed, but were healthy"))
    summary = (
        f"all agreed {nemesis.agreed_in:.1f} s after the last fault, and had all events "
        f"{nemesis.complete_in:.1f} s later; failures reported: "
        f"{timeline.accusations.get('failure', 0)}, of healthy members {wrong}; deliveries: "
        + ", ".join(f"{number} {kind}" for kind, number in sorted(deliveries.items()))
        + f"; {nemesis.balancers}\n{shares}"
    )
    return Report(seed, summary, timeline.lines, [*faults, *unaccounted, *nemesis.errors()])


def main() -> None:
    parser = argparse.ArgumentParser(description="Inflict random faults on a real cluster.")
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**6))
    parser.add_argument("--folder", type=Path, default=Path("build/nemesis"), help="for the logs")
    arguments = parser.parse_args()
    # So that the agents are killed as well.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    folder: Path = arguments.folder.resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    print(f"seed {arguments.seed}; logs: {folder}", flush=True)
    report = run(folder, arguments.minutes * 60, arguments.seed)
    print(report)
    sys.exit(bool(report.faults))


if __name__ == "__main__":
    main()
