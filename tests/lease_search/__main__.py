"""`make lease-search`: tries every placement of faults on three voters; see docs/spec/leases.md."""

import argparse
import os
import sys
import tomllib
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from tests.lease_search import world
from tests.lease_search.search import STARTS, Counterexample, load, search

RULES = tomllib.loads(Path(__file__).with_name("rules.toml").read_text())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.lease_search", description=__doc__)
    add = parser.add_argument
    add("starts", nargs="*", metavar="START", help=f"by default all: {', '.join(STARTS)}")
    add("--faults", type=int, default=2, help="in one run")
    add("--any-order", action="store_true", help="packets overtake each other without limit")
    add("--without", choices=RULES, metavar="RULE", help="remove a rule of rules.toml")
    add("--jobs", type=int, default=os.cpu_count())
    options = parser.parse_args()
    if unknown := set(options.starts) - STARTS.keys():
        parser.error(f"there is no start {min(unknown)!r}")
    print(bounds(options.faults, any_order=options.any_order), flush=True)
    starts, total = options.starts or list(STARTS), 0
    with get_context("fork").Pool(options.jobs) as pool:
        for start, result in zip(starts, pool.imap(partial(_one, options), starts), strict=True):
            if isinstance(result, str):
                print(result)
                return 1
            print(f"{start}: {result:,} states", flush=True)
            total += result
    print(f"{total:,} states, no counterexample")
    return 0


def bounds(faults, *, any_order):
    order = "in any order" if any_order else "in order, unless one overtakes as a fault"
    return (
        f"3 voters, quorum 2; lease {world.TERM} s, allowance {world.ALLOWANCE} s, timeout "
        f"{world.START_MAX} s; ticks of {world.TICK} s; clock rates {world.RATES}\n"
        f"up to {faults} faults in a run; packets arrive {order}; delays of {world.DELAYS} ticks, "
        f"stalls of {world.STALL}; each run goes on until it reaches a known state"
    )


def without(rule):
    """Return the code under test with one rule removed."""
    return load(RULES[rule]["module"], RULES[rule]["old"], RULES[rule]["new"])


def _one(options, start):
    code = without(options.without) if options.without else load()
    try:
        return search(code, start, options.faults, any_order=options.any_order)
    except Counterexample as found:
        return str(found)


if __name__ == "__main__":
    sys.exit(main())
