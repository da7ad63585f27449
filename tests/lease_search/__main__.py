"""`make lease-search`: tries every placement of faults on three voters; see docs/spec/leases.md."""

import argparse
import gc
import os
import sys
import tomllib
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from tests.lease_search import bounds
from tests.lease_search.search import STARTS, Counterexample, load, search

RULES = tomllib.loads(Path(__file__).with_name("rules.toml").read_text())


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.lease_search", description=__doc__)
    add = parser.add_argument
    add("starts", nargs="*", metavar="START", help=f"by default all: {', '.join(STARTS)}")
    add("--faults", type=int, default=2, help="in one run")
    add("--without", choices=RULES, metavar="RULE", help="remove a rule of rules.toml")
    add("--jobs", type=int, default=os.cpu_count())
    options = parser.parse_args()
    if unknown := set(options.starts) - STARTS.keys():
        parser.error(f"there is no start {min(unknown)!r}")
    print(_bounds(options.faults), flush=True)
    starts, total = options.starts or list(STARTS), 0
    gc.disable()  # nothing becomes garbage before a search ends, and then its process does
    with get_context("fork").Pool(options.jobs, maxtasksperchild=1) as pool:
        for start, result in zip(starts, pool.imap(partial(_one, options), starts), strict=True):
            if isinstance(result, str):
                print(result)
                return 1
            print(f"{start}: {result:,} states", flush=True)
            total += result
    print(f"{total:,} states, no counterexample")
    return 0


def _bounds(faults):
    return (
        f"3 voters, quorum 2 or none; lease {bounds.TERM} s, allowance {bounds.ALLOWANCE} s, "
        f"timeout {bounds.START_MAX} s; ticks of {bounds.TICK} s; clock rates {bounds.RATES}\n"
        f"without a quorum, a silent member has failed after {bounds.FAIL_AFTER} ticks\n"
        f"up to {faults} faults in a run; packets arrive in order, unless one overtakes as a "
        f"fault; delays of {bounds.DELAYS} ticks, stalls of {bounds.STALL}; each run goes on until "
        "it reaches a known state"
    )


def without(rule):
    """Return the code under test with one rule removed."""
    return load(RULES[rule]["module"], RULES[rule]["old"], RULES[rule]["new"])


def _one(options, start):
    code = without(options.without) if options.without else load()
    try:
        return search(code, start, options.faults)
    except Counterexample as found:
        return str(found)


if __name__ == "__main__":
    sys.exit(main())
