"""`make sweep-steady`: all situations, each with all its tables."""

import argparse
import gc
import logging
import os
import sys
import time
from functools import partial
from multiprocessing import get_context

from tests.sweep.steady.runs import SITUATIONS, play, reduced, tables_for


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sweep.steady", description=__doc__)
    add = parser.add_argument
    add("situations", nargs="*", default=list(SITUATIONS), help="by default all")
    add("--seed", type=int, default=1)
    add("--show", type=int, metavar="TABLE", help="reduce this table, and print its calls and log")
    add("--jobs", type=int, default=os.cpu_count())
    options = parser.parse_args()
    logging.getLogger("serfd").addHandler(logging.NullHandler())
    # The coroutines of daemons that were killed complain when they are collected.
    sys.unraisablehook = lambda _: None
    gc.disable()
    gc.freeze()
    if options.show is not None:
        return show(options.situations[0], options.show, options.seed)
    with get_context("fork").Pool(options.jobs, maxtasksperchild=1) as pool:
        failed = sum(pool.imap(partial(play_all, seed=options.seed), options.situations))
    print(f"seed {options.seed}: {failed} runs failed")
    return bool(failed)


def play_all(name, seed):
    """Return how many tables fail in a situation."""
    tables = tables_for(name, seed)
    failed = 0
    for number, drawn in enumerate(tables):
        if complaints := play(name, drawn, seed).complaints:
            failed += 1
            print(f"{name} --seed {seed} --show {number} FAILED: {sorted(complaints)} {drawn}")
        gc.collect()
    print(f"{name}: {len(tables)} tables, {time.process_time():.0f} s of CPU", flush=True)
    return failed


def show(name, number, seed):
    drawn = reduced(name, tables_for(name, seed)[number], seed)
    site = play(name, drawn, seed)
    for call in site.calls:
        if call.program not in ("disk", "check"):
            print(f"{call.at:7.2f} {call.member} {call.program} {call.argument}")
    print(site.cluster.log, drawn, *site.complaints, sep="\n")
    return bool(site.complaints)


if __name__ == "__main__":
    sys.exit(main())
