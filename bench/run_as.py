"""What a script with `run_as` costs more than a plain one: run_as.py PACKAGE, as root.

It boots a machine with the Debian package, so systemd's and the journal's work counts too. CPU time
and memory are the sums over all of that machine's processes. The command fails if a goal is missed.
"""

import os
import statistics
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1]))

from tests.systemd.machines import Machine, booted

PAIRS = 7
QUERIES = 10
"""Each of a pair's two measurements runs so many scripts, one after the other."""
CPU_GOAL = 0.2
MEMORY_GOAL = 20.0

HOLD = "touch $0/running; while [ -e /srv/hold ]; do sleep 0.2; done; rm $0/running"
SETTINGS = """
encrypt_key = "AAECAwQFBgcICQoLDA0ODw=="
event_handlers = ["query:plain=echo done", "user:plain=/srv/wait /var/lib/serfd"]
[plugins.other]
plugin = "script"
run_as = "root"
handlers = ["query:other=echo done", "user:other=/srv/wait /srv"]
"""
FOLDERS = {"plain": "/var/lib/serfd", "other": "/srv"}
TICKS = (
    "cat /proc/[0-9]*/stat | sed 's/.*) //' | awk '{ s += $12 + $13 + $14 + $15 } END { print s }'"
)
"""Counts the processes that have ended too, since their parents have their times."""


def main() -> int:
    package = Path(sys.argv[1]).resolve()
    with (
        tempfile.TemporaryDirectory() as folder,
        booted(Path(folder), f"dpkg -i {package}", count=1) as (machine,),
    ):
        machine.write("/srv/wait", f"#!/bin/sh\nsh -c '{HOLD}' \"$1\"\n")
        machine.write("/etc/serfd/trial.toml", SETTINGS)
        machine.run("chmod 755 /srv/wait; systemctl restart serfd")
        cpu = [_cpu(machine, "other") - _cpu(machine, "plain") for _ in range(PAIRS)]
        memory = [_memory(machine, "other") - _memory(machine, "plain") for _ in range(PAIRS)]
    rows = ("CPU time", cpu, CPU_GOAL, "s"), ("memory (PSS)", memory, MEMORY_GOAL, "MiB")
    for what, runs, goal, unit in rows:
        spread = f"{min(runs):.3g}–{max(runs):.3g}"
        print(
            f"{what}: {statistics.median(runs):.3g} {unit} more ({spread}); goal: {goal:g} {unit}"
        )
    return int(any(statistics.median(runs) > goal for _, runs, goal, _ in rows))


def _cpu(machine: Machine, name: str) -> float:
    """Return the seconds for one query with its script."""
    asking = f"for _ in $(seq {QUERIES}); do serfctl query {name} | grep -q ': done'; done"
    before, after = map(int, machine.run(f"{TICKS}; {asking}; sleep 0.3; {TICKS}").split())
    return (after - before) / os.sysconf("SC_CLK_TCK") / QUERIES


def _memory(machine: Machine, name: str) -> float:
    """Return the MiB of the whole machine while a script runs."""
    machine.run(f"touch /srv/hold; serfctl event -coalesce=false {name}")
    machine.until(f"test -e {FOLDERS[name]}/running")
    sizes = machine.run("cat /proc/[0-9]*/smaps_rollup 2>/dev/null | awk '/^Pss:/ { print $2 }'")
    machine.run(f"rm /srv/hold; serfctl outcome {name}; sleep 0.3")
    return sum(map(int, sizes.split())) / 1024


if __name__ == "__main__":
    sys.exit(main())
