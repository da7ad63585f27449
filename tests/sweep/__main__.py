"""`make sweep`: the bundled plugins on every node of simulated clusters with random faults."""

import argparse
import gc
import logging
import os
import sys
import time
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path

from serfd.sim.__main__ import parse_numbers, parse_seeds
from serfd.sim.seeded_run import fewest_faults
from serfd.sim.timeline import Timeline
from serfd.sim.truth import SEEDS_MIN, Shares
from tests.sweep import plan_files
from tests.sweep.outages.plan import OutagePlan
from tests.sweep.outages.run import OutageRun
from tests.sweep.plan import Plan
from tests.sweep.run import Run
from tests.sweep.shop.plan import ShopPlan
from tests.sweep.shop.run import ShopRun

KINDS = {"": Plan, "outages": OutagePlan, "shop": ShopPlan}
"""The plans, by the option that chooses them."""
RUNS = {Plan: Run, OutagePlan: OutageRun, ShopPlan: ShopRun}


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.sweep", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=parse_seeds, metavar="A-B|COUNT", help="by default 100")
    add(
        "--seed", type=int, help="show what happens with this seed, with as few steps as still fail"
    )
    kind = partial(add, action="store_const", dest="kind", default="")
    kind("--outages", const="outages", help="long runs that judge alerts and `status -all`")
    kind("--shop", const="shop", help="runs of the example site that judge whether it serves")
    add("--only", type=parse_numbers, metavar="N,N", help="with --seed: these steps, or `none`")
    add("--plan", metavar="FILE", help="play this plan; seeds then only decide chance in the run")
    add("--regressions", nargs="*", metavar="NAME", help="play these stored plans, or all")
    add("--save", metavar="FILE", help="with --seed: store the reduced plan, for --plan")
    add("--log", action="store_true", help="with --seed: show what the daemons log")
    add("--about", default="", metavar="WORD", help="only complaints that contain this word")
    add("--nodes", type=int, help="by default 3 to 50, by the seed")
    add("--jobs", type=int, default=os.cpu_count())
    add("--until-failure", action="store_true")
    options = parser.parse_args()
    logging.getLogger("serfd").setLevel(logging.INFO if options.log else logging.ERROR)
    logging.getLogger("serfd.plugins.runner").setLevel(logging.INFO)
    # The coroutines of daemons that were killed complain when they are collected.
    sys.unraisablehook = lambda _: None
    gc.disable()
    gc.freeze()
    if options.regressions is not None:
        return play_regressions(options)
    if options.plan and options.seed is None and options.seeds is None:
        options.seed = plan_files.read(options.plan).seed
    options.seeds = options.seeds or range(1, 101)
    return sweep(options) if options.seed is None else tell(options)


def sweep(options):
    shares, kinds, failed, cpu, done = Shares(), Counter(), 0, 0.0, 0
    outages = {True: [], False: []}
    posts = Counter()
    with get_context("fork").Pool(options.jobs) if options.jobs > 1 else nullcontext() as pool:
        results = (pool.imap if pool else map)(partial(_one_of_many, options), options.seeds)
        for seed, result in zip(options.seeds, results, strict=True):
            complaints, judged, seconds, longest, posted = result
            posts += posted
            for has_quorum, outage in longest.items():
                outages[has_quorum].append((outage, seed))
            for at, what in complaints.values():
                print(f"seed {seed} FAILED: {what}; at {at:.1f} s of its run", flush=True)
            shares.add(judged)
            kinds.update(complaints.keys())
            failed, cpu, done = failed + bool(complaints), cpu + seconds, done + 1
            if done % 100 == 0:
                print(f"up to seed {seed}: {failed} failed, {cpu:.0f} s of CPU", flush=True)
            if failed and options.until_failure:
                break
    print(shares)
    for has_quorum, found in outages.items():
        if found:
            outage, seed = max(found)
            print(f"{'with' if has_quorum else 'without'} a quorum, seed {seed}: {_told(outage)}")
    if posts:
        print("posts:", ", ".join(f"{count} to {name}" for name, count in sorted(posts.items())))
    print(f"{done} seeds, {failed} failed, {cpu:.0f} s of CPU")
    if failed:
        print(", ".join(f"{kind}: {count}" for kind, count in kinds.most_common()))
        print(f"what happens in one: make sweep{options.kind and '-'}{options.kind} SEED=...")
    return bool(failed or (shares.too_low and done >= SEEDS_MIN))


def play_regressions(options):
    named = [plan_files.REGRESSIONS / f"{name}.toml" for name in options.regressions]
    paths = named or sorted(plan_files.REGRESSIONS.glob("*.toml"))
    failed = 0
    for path in paths:
        _collect_last_run()
        complaints = _by_kind(_played(plan_files.read(path)), options).values()
        for at, what in complaints:
            print(f"{path.name} FAILED: {what}; at {at:.1f} s of its run", flush=True)
        failed += bool(complaints)
    print(f"{len(paths)} plans, {failed} failed")
    return bool(failed)


def tell(options):
    whole, only = _plan(options, options.seed), options.only
    run = _played(_with_only(whole, only))
    if only is None and (kind := next(iter(_by_kind(run, options)), None)):
        only = fewest_faults(
            len(whole.steps), lambda few: kind in _by_kind(_played(_with_only(whole, few)), options)
        )
        run = _played(_with_only(whole, only))
    plan = run.plan
    if options.save:
        Path(options.save).write_text(plan_files.as_text(plan))
    complaints = _by_kind(run, options).values()
    lines = Timeline(run.fleet.history).lines
    if options.log:
        lines += [(at, f"    {one.name}: {one.getMessage()}") for at, one in run.fleet.log]
    lines += [(at, f"FAILED: {what}") for at, what in complaints]
    print(plan_files.as_text(plan))
    for at, line in sorted(lines, key=lambda line: line[0]):
        print(f"{at:9.3f}  {line}")
    if isinstance(run, Run):
        print(_told(run.outage))
    steps = f"--seed {plan.seed} --only {','.join(map(str, only or ())) or 'none'}"
    if options.plan:
        steps = f"--plan {options.plan} {steps}"
    elif options.kind:
        steps = f"--{options.kind} {steps}"
    print(f"again: python -m tests.sweep {steps} --log" if complaints else "all checks hold")
    return bool(complaints)


def _plan(options, seed):
    if options.plan:
        return replace(plan_files.read(options.plan), seed=seed)
    return KINDS[options.kind].drawn(seed, options.nodes)


def _played(plan):
    return RUNS[type(plan)](plan)


def _with_only(plan, numbers):
    """Return the plan with the steps that have these numbers; with None, with all."""
    if numbers is None:
        return plan
    return replace(plan, steps=[step for at, step in enumerate(plan.steps) if at in numbers])


def _one_of_many(options, seed):
    started_at = time.process_time()
    _collect_last_run()
    run = _played(_plan(options, seed))
    seconds = time.process_time() - started_at
    longest = {run.plan.has_quorum: run.outage} if isinstance(run, Run) else {}
    posts = run.fleet.posts if isinstance(run, OutageRun) else Counter()
    return _by_kind(run, options), run.shares, seconds, longest, posts


def _collect_last_run():
    """Free the last run's daemons, without the errors that only this causes.

    It closes the coroutines of a killed daemon, and so runs their `finally`, as no real kill does.
    """
    logging.disable()
    gc.collect(1)
    logging.disable(logging.NOTSET)


def _told(outage):
    if not outage.seconds:
        return "never without a holder while a majority was connected"
    return (
        f"longest time without a holder while a majority was connected: {outage.seconds:.1f} s, "
        f"from {outage.since:.1f} s; cause: {outage.cause}"
    )


def _by_kind(run, options):
    """Return the first complaint of each kind."""
    first = {}
    for complaint in run.complaints:
        if options.about in complaint.what:
            first.setdefault(complaint.what.partition(":")[0], complaint)
    return first


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of a plugin's sets is part of a run
        os.execve(sys.executable, sys.orig_argv, {**os.environ, "PYTHONHASHSEED": "0"})
    status = main()
    logging.disable()  # the coroutines of killed daemons log errors while Python ends
    sys.exit(status)
