"""Slow and lossy links, beside Serf: `python bench/wan.py [LINKS ...]`. Needs root.

Three clusters of six hosts run at the same time, each in a network of its own: Serf, serfd with its
defaults, and serfd as `serfctl init` sets it up. Each network has three regions of two hosts.
"""

import argparse
import hashlib
import json
import math
import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from cluster import BIN, LIMIT, Streams, say, until

from scripts.agent_process import command_of
from serfd.client.connection import Connection
from serfd.client.errors import SerfError
from serfd.sim.faults import Network
from tests.end_to_end.hosts import INTERFACE, Host
from tests.end_to_end.lossy_links import LossyLinks

KINDS = {"serf": "Serf", "defaults": "serfd", "init": "serfd after `serfctl init`"}
REGIONS = {("n1", "n2"): 0.010, ("n3", "n4"): 0.030, ("n5", "n6"): 0.095}
"""Seconds from each region to the backbone, which makes round trips of 80, 210 and 250 ms."""
NAMES = [name for region in REGIONS for name in region]
JITTER = 0.005
"""The most seconds that are added to each packet's delay."""
SERVICES = 20
"""Instances on each serfd: enough that their definitions do not fit one packet."""
START, IDLE = 30.0, 240.0
"""Seconds for which the traffic is counted after the start, and after the queries. The second is
the longest pause between two examinations of a faulty network, so that it includes one."""
REST = 5.0
"""Seconds in which the gossip about a query or a join ends."""
LEAVE_LIMIT = 30.0
"""Seconds after which a leave counts as never seen."""
PLUGIN = """
import time
from serfd.hooks import hookimpl

@hookimpl
def member_leave(members):
    with open({path!r}, "a") as file:
        print(time.time(), "plugin-leave", *(each.name for each in members), file=file)
"""
SCRIPT = 'echo "$(date +%s.%N)" "$SERF_EVENT" $(cut -f1) >> {path}'


class Links(NamedTuple):
    """What the network does to packets, besides the delays between the regions."""

    title: str
    loss: float = 0.0
    """The share of packets that are lost on their way from any host to any other."""
    mtu: int = 1500
    settings: str = ""
    """What both kinds of serfd get in addition."""


LINKS = {
    "regions": Links("no loss"),
    "loss-10": Links("10 % loss", loss=0.1),
    "loss-30": Links("30 % loss", loss=0.3),
    "mtu": Links("MTU 1,280", mtu=1280),
    "mtu-set": Links(
        "MTU 1,280, `packet_size_max = 1200`", mtu=1280, settings="gossip.packet_size_max = 1200"
    ),
}


class Member:
    """An agent on its host. Its hooks write a line for each leave and failure."""

    rpc = "127.0.0.1:7373"

    def __init__(self, kind: str, number: int, host: Host, folder: Path, settings: str) -> None:
        self.name = f"n{number}"
        self._host = host
        self._folder = folder / self.name
        self._folder.mkdir(parents=True)
        self._hooks = self._folder / "hooks"
        self._hooks.touch()
        address, seeds = f"10.9.0.{number}", ["10.9.0.1", "10.9.0.3"]
        script = SCRIPT.format(path=self._hooks)
        self._command = [
            *command_of("serf" if kind == "serf" else "serfd", BIN),
            f"-node={self.name}",
            f"-event-handler=member-leave,member-failed={script}",
            "-retry-interval=1s",
        ]
        if kind == "init":
            joins = [word for seed in seeds for word in ("-join", seed)]
            first = ["-key-file", str(folder / "n1/etc/cluster.key"), *joins] if number > 1 else []
            etc = str(self._folder / "etc")
            host.run(str(BIN / "serfctl"), "init", "-dir", etc, "-bind", address, *first)
        else:
            self._command += [f"-bind={address}", *(f"-retry-join={seed}" for seed in seeds)]
        if kind != "serf":
            self._configure_serfd(settings)

    def start(self) -> None:
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._host.prefix, "setpriv", "--pdeathsig=KILL", *self._command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def connect(self) -> Connection:
        return self._host.call(Connection, self.rpc)

    def answering(self) -> Streams:
        """Return a client that answers every query."""
        return self._host.call(lambda: Streams([self], "query", answer=b"yes"))

    def lists_all(self) -> bool:
        assert self._process.poll() is None, (self._folder / "log").read_text()
        with suppress(OSError, SerfError), self.connect() as client:
            return [each["Status"] for each in client.members()] == ["alive"] * len(NAMES)
        return False

    def calls(self, hook: str) -> list[tuple[float, str]]:
        """Return when this hook was called, in seconds since the epoch, and about whom."""
        lines = map(str.split, self._hooks.read_text().splitlines())
        return [(float(at), name) for at, what, *names in lines if what == hook for name in names]

    def sent(self) -> int:
        """Return the bytes that the host has sent, with all headers."""
        lines = Path(f"/proc/{self._host.pid}/net/dev").read_text().splitlines()
        return next(int(line.partition(":")[2].split()[8]) for line in lines if INTERFACE in line)

    def wait_for_exit(self) -> None:
        self._process.wait(LIMIT)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()

    def _configure_serfd(self, settings: str) -> None:
        plugins = self._folder / "etc/plugins.d"
        plugins.mkdir(parents=True, exist_ok=True)
        (plugins / "note.py").write_text(PLUGIN.format(path=str(self._hooks)))
        lines = [settings]
        for number in range(SERVICES):
            image = json.dumps(hashlib.sha256(f"{self.name} {number}".encode()).hexdigest())
            lines.append(
                f"services.app{number} = {{ port = {8000 + number}, meta.image = {image} }}"
            )
        (plugins.parent / "bench.toml").write_text("\n".join(lines))
        self._command += [f"--config-dir={plugins.parent}", f"--drop-in-dir={plugins}"]


class Site:
    """One cluster in its network."""

    def __init__(self, kind: str, links: Links, folder: Path, stack: ExitStack) -> None:
        self._hooks = ["member-leave"] if kind == "serf" else ["member-leave", "plugin-leave"]
        self.network = Network(random.Random(), latency=0.0, jitter=JITTER, loss=0.0)
        for region, latency in REGIONS.items():
            self.network.second_site(region, latency)
        switch = stack.enter_context(closing(LossyLinks(self.network, NAMES, mtu=links.mtu)))
        switch.start()
        self.members = []
        for number, host in enumerate(switch.hosts.values(), 1):
            member = Member(kind, number, host, folder / kind, links.settings)
            member.start()
            self.members.append(stack.enter_context(closing(member)))

    def wait_until_whole(self) -> None:
        for member in self.members:
            until(member.lists_all, f"{member.name} lists all members", every=0.25)

    def traffic(self, seconds: float) -> float:
        """Return the kB a second that a host sends, on average."""
        before = sum(member.sent() for member in self.members)
        time.sleep(seconds)
        return (sum(member.sent() for member in self.members) - before) / seconds / len(NAMES) / 1e3

    def false_failures(self) -> int:
        """Return how often any host's hook has been told of a failure. No member ever fails."""
        return sum(len(member.calls("member-failed")) for member in self.members)

    def answers(self, queries: int, interval: float = 4.0) -> float:
        """Let each host ask in turn; return the percentage of the others' answers that arrive."""
        arrived = 0
        with ExitStack() as stack:
            for member in self.members:
                stack.enter_context(member.answering())
            for number in range(queries):
                member, next_at = self.members[number % len(NAMES)], time.monotonic() + interval
                with member.connect() as client:
                    senders = {each["From"] for each in client.query("load")}
                arrived += len(senders - {member.name})
                time.sleep(max(0.0, next_at - time.monotonic()))
        return 100 * arrived / (queries * (len(NAMES) - 1))

    def leave(self, leaver: Member, pool: ThreadPoolExecutor) -> float:
        """Return the seconds from the request to leave until the last hook on any other host."""
        others = [member for member in self.members if member is not leaver]

        def last_call() -> float | None:
            last = max(
                min(
                    (at for at, name in each.calls(hook) if name == leaver.name and at > began),
                    default=math.inf,
                )
                for each in others
                for hook in self._hooks
            )
            return None if last == math.inf else last

        with leaver.connect() as client:
            began = time.time()
            request = pool.submit(client.leave)
            try:
                return until(last_call, "all hooks run", every=0.1, limit=LEAVE_LIMIT) - began
            except TimeoutError:
                return math.inf
            finally:
                request.exception(LIMIT)  # Serf may exit before it replies.


def measure(links: Links, folder: Path, queries: int, leaves: int) -> None:
    """Print the rows for one kind of links."""
    with ExitStack() as stack, ThreadPoolExecutor(len(KINDS)) as pool:
        sites = [Site(kind, links, folder, stack) for kind in KINDS]

        def each[T](step: Callable[[Site], T]) -> list[T]:
            return list(pool.map(step, sites))

        def row(what: str, cells: Sequence[object]) -> None:
            load = f"{os.getloadavg()[0]:.1f}"
            print("|", " | ".join(map(str, [links.title, what, *cells, load])), "|", flush=True)

        def traffic(when: str, seconds: float) -> None:
            rates = each(lambda site: site.traffic(seconds))
            row(f"sent by an idle host, {when}", [f"{rate:.2f} kB/s" for rate in rates])

        each(Site.wait_until_whole)
        for site in sites:
            site.network.loss = links.loss
        began = time.monotonic()
        traffic(f"first {START:.0f} s", START)
        shares = each(lambda site: site.answers(queries))
        row(f"answers to {queries} queries", [f"{share:.1f} %" for share in shares])
        time.sleep(REST)
        traffic(f"after {time.monotonic() - began:.0f} s", IDLE)
        row(f"false failures in {time.monotonic() - began:.0f} s", each(Site.false_failures))
        if links.mtu < 1500:  # There, a join may never end: it carries the past queries.
            return
        times = zip(*(_leaves(sites, links, number, pool) for number in range(leaves)), strict=True)
        row(f"leave to the last hook, {leaves} times", list(map(_median_and_range, times)))


def _leaves(sites: list[Site], links: Links, number: int, pool: ThreadPoolExecutor) -> list[float]:
    """Let one member of each cluster leave, one after the other, and start them again."""
    took = []
    for site in sites:
        site.network.loss = 0.0
        site.wait_until_whole()
    time.sleep(REST + random.random())
    leavers = [site.members[number % len(NAMES)] for site in sites]
    for site, leaver in zip(sites, leavers, strict=True):
        site.network.loss = links.loss
        took.append(site.leave(leaver, pool))
        leaver.wait_for_exit()
        site.network.loss = 0.0
    say(f"  {links.title}, {leavers[0].name} leaves: " + ", ".join(f"{it:.2f} s" for it in took))
    for leaver in leavers:
        leaver.start()
    return took


def _median_and_range(times: Sequence[float]) -> str:
    median, low, high = (f"{it(times):.2f}" for it in (statistics.median, min, max))
    return f"{median} s ({low}–{high})".replace("inf", "never")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("links", nargs="*", help=f"some of {', '.join(LINKS)} (default: all)")
    parser.add_argument("--queries", type=int, default=60, help="of each cluster (default: 60)")
    parser.add_argument("--leaves", type=int, default=12, help="of each cluster (default: 12)")
    given = parser.parse_args()
    if unknown := set(given.links) - set(LINKS):
        parser.error(f"no such links: {', '.join(sorted(unknown))}")
    print(f"| links | what | {' | '.join(KINDS.values())} | load |\n|---|---|---:|---:|---:|---:|")
    for name in given.links or LINKS:
        with tempfile.TemporaryDirectory() as folder:
            measure(LINKS[name], Path(folder), given.queries, given.leaves)


if __name__ == "__main__":
    main()
