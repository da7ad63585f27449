"""Compares serfd with an earlier release: `python bench/beside_release.py BIN [NAME ...]`.

BIN is the folder with the earlier release's `serfd` and `python`. The benchmarks are those of
compare.py, in their quick form and without Serf. The two versions run each one in turn, and a
benchmark with a row that looks worse is repeated, because the machine's speed varies. The exit
status is 1 if the median of a row is more than 10 % worse in the end.
"""

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from os import environ
from pathlib import Path

from cluster import BIN, Row, say
from compare import BENCHMARKS

TOLERANCE = 1.1
ROUNDS_MAX = 5
COMPARE = Path(__file__).resolve().with_name("compare.py")
WITHOUT_SERFD = {"floor"}


def measure(name: str, programs: Path) -> list[Row]:
    """Run a benchmark with the serfd in this folder, which is also the one that it imports."""
    with tempfile.NamedTemporaryFile("r") as rows:
        subprocess.run(
            [programs / "python", COMPARE, "--quick", f"--rows={rows.name}", name],
            env=environ | {"SERFD_BIN": str(programs), "WITHOUT_SERF": "1"},
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True,
        )  # fmt: skip
        return [Row(*cells) for cells in json.load(rows)]


def is_worse(row: Row) -> bool:
    """Whether the current version is worse than the earlier one, which is in Serf's column."""
    assert row.serf is not None
    if row.less_is_better:
        return row.serfd > TOLERANCE * row.serf
    return TOLERANCE * row.serfd < row.serf


def compare(name: str, earlier: Path, rounds: int) -> list[Row]:
    """Return the benchmark's rows with the medians of both versions."""
    values: dict[tuple[Path, str], list[float]] = defaultdict(list)
    for number in range(1, max(rounds, ROUNDS_MAX) + 1):
        say(f"{name}, round {number}")
        for programs in (earlier, BIN) if number % 2 else (BIN, earlier):
            rows = measure(name, programs)
            for row in rows:
                values[programs, row.what].append(row.serfd)
        medians = [
            row._replace(
                serf=statistics.median(values[earlier, row.what]),
                serfd=statistics.median(values[BIN, row.what]),
            )
            for row in rows
        ]
        if number >= rounds and not any(map(is_worse, medians)):
            break
    return medians


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", metavar="BIN", type=lambda text: Path(text).absolute())
    parser.add_argument("names", nargs="*", help="benchmarks to run (default: all)")
    parser.add_argument("--rounds", type=int, default=2, help="the least number (default: 2)")
    given = parser.parse_intermixed_args()
    if unknown := set(given.names) - BENCHMARKS.keys():
        parser.error(f"unknown benchmark {min(unknown)!r}, expected one of {', '.join(BENCHMARKS)}")
    print("| what | earlier | current | ratio | |\n|---|---:|---:|---:|---|", flush=True)
    worse = 0
    for name in given.names or [name for name in BENCHMARKS if name not in WITHOUT_SERFD]:
        for row in compare(name, given.earlier, given.rounds):
            worse += is_worse(row)
            print(row.measured(), "worse |" if is_worse(row) else "|", flush=True)
    return 1 if worse else 0


if __name__ == "__main__":
    sys.exit(main())
