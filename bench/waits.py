"""Measures the commands that an operator waits for: `make bench BENCH=waits [ARGS=BIN]`.

Each time is that of the whole command's process. Three daemons with state directories and quick
handlers are compared with three agents of Serf, and with those of an earlier release if BIN is the
folder of its `serfd` and `serfctl`. Ten daemons have the handler `true`. Among 100 simulated
daemons, the hook takes between 1 and 60 s, and the virtual time counts from the last call's end.
"""

import argparse
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

from cluster import BIN, TABLE_HEAD, Agent, agents, in_turn, installation, row, tool, until

from tests.plugin_host.stories.fleet import Fleet
from tests.plugin_host.stories.record import Setup

RUNS = 11
SEEDS = 5
MEMBERS = 3
HANDLERS = ("-event-handler=user:deploy=true", "-event-handler=query:load=echo 1")
REST_SECONDS = 0.2
SETTLE_SECONDS = 2
"""Seconds for the gossip about a join or an event, and for coalescing, to end."""
COMMANDS = {
    "event -wait deploy": "≤ 0.35",
    "query load": "≤ 0.4",
    "outcome deploy": "",
    "status -all": "",
    "members": "",
}
"""Each has its goal beside 0.18.0."""


class Client(NamedTuple):
    """A program that sends commands, and the address of its agent."""

    program: str
    rpc: str

    def seconds_of(self, command: str, *, rest: float = REST_SECONDS) -> float:
        name, *arguments = command.split()
        argv = [self.program, name, f"-rpc-addr={self.rpc}", *arguments]
        time.sleep(rest)
        began = time.monotonic()
        subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
        return time.monotonic() - began


@contextmanager
def small_cluster(programs: Path) -> Iterator[Client]:
    """Start the daemons of the installation in this folder."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        members = []
        for number in range(MEMBERS):
            config = folder / f"{number}.toml"
            config.write_text(f'state_dir = "{folder}/state{number}"\n')
            with installation(programs):
                member = Agent("serfd", f"n{number}", f"-config-file={config}", *HANDLERS)
            members.append(stack.enter_context(member))
        for member in members[1:]:
            member.join(members[0])
        until(lambda: all(member.count() == MEMBERS for member in members), "all have joined")
        time.sleep(SETTLE_SECONDS)
        yield Client(str(programs / "serfctl"), members[0].rpc)


def compare(command: str, theirs: Client, ours: Client, goal: str) -> None:
    clients = {"theirs": theirs, "ours": ours}

    def milliseconds(side: str) -> float:
        return 1000 * clients[side].seconds_of(command)

    taken = in_turn(milliseconds, RUNS, command, kinds=list(clients))
    row(f"{MEMBERS} members, `{command}`", taken["theirs"], taken["ours"], "ms", goal)


def beside_release(earlier: Path) -> None:
    with small_cluster(earlier) as theirs, small_cluster(BIN) as ours:
        for command, goal in COMMANDS.items():
            compare(command, theirs, ours, goal)


def beside_serf() -> None:
    with agents("serf", MEMBERS, *HANDLERS) as serfs, small_cluster(BIN) as ours:
        compare("query load", Client(tool("serf"), serfs[0].rpc), ours, "")


def ten_daemons() -> None:
    with agents("serfd", 10, *HANDLERS) as cluster:
        client = Client(tool("serfd"), cluster[0].rpc)
        for coalesce, goal in (("false", "≤ 1 s"), ("true", "")):
            command = f"event -wait -coalesce={coalesce} deploy"
            seconds = [client.seconds_of(command, rest=SETTLE_SECONDS) for _ in range(RUNS)]
            row(f"10 daemons, -coalesce={coalesce}", None, seconds, "s", goal)


def simulated_delay(seed: int) -> float:
    """Return the virtual seconds from the last handler's end to the answer."""
    setup = Setup(size=100, once=False, durable=False, hook_time=Random(seed).uniform(1, 60))
    with Fleet(setup, seed) as fleet:
        wait = fleet.send_and_wait("n1", "deploy", coalesces=True, timeout=600)
        while wait.ended == inf:
            fleet.run(1)
        assert (wait.result, len(wait.event.calls)) == ("succeeded", setup.size)
        return wait.ended - max(call.ended for call in wait.event.calls)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", metavar="BIN", nargs="?", type=Path)
    earlier = parser.parse_args().earlier
    if earlier is not None:
        print(TABLE_HEAD.replace("| serf |", "| earlier |"))
        beside_release(earlier.absolute())
        print()
    print(TABLE_HEAD)
    beside_serf()
    ten_daemons()
    delays = [simulated_delay(seed) for seed in range(1, SEEDS + 1)]
    row("100 simulated daemons, after the last handler", None, delays, "s", "≤ 3 s")


if __name__ == "__main__":
    main()
