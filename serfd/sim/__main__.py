"""`python -m serfd.sim`: run clusters with faults, and print what happened.

With one seed it prints the run's timeline; with `--seeds`, a line for each run. It also prints the
share of its cases that each check has judged. A series of at least `SEEDS_MIN` runs fails if a
share is too low, because that check has proved too little.
"""

import argparse
import logging
import os
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context

from serfd.base.standard_files import output_failed
from serfd.config.settings import PROFILES
from serfd.sim.record import CheckFailed
from serfd.sim.scenarios import SCENARIOS
from serfd.sim.seeded_run import Outcome, draw_cluster, fewest_faults, play
from serfd.sim.timeline import Timeline
from serfd.sim.truth import SEEDS_MIN, Shares

SEED_DEFAULT = 1
SECONDS = 90.0
"""The default of --seconds: the virtual time in which faults happen."""
REDUCED_CPU_MAX = 10.0
"""A failed run is repeated with fewer faults only if it took at most this many seconds of CPU,
since that takes about thirty more runs."""


def main(arguments: list[str] | None = None) -> int:
    """Run what the command line asks for; return 0 if every check held, else 1."""
    options = _options().parse_args(arguments)
    if not options.log:
        logging.getLogger("serfd").setLevel(logging.CRITICAL + 1)
    else:
        logging.basicConfig(level=logging.DEBUG, format="%(name)s %(message)s", stream=sys.stdout)
    seed = SEED_DEFAULT if options.seed is None else options.seed
    if options.scenario is not None:
        seeds = options.seeds or [seed]
        return _run_scenario(options.scenario, seeds, until_failure=options.until_failure)
    if options.seeds is None:
        outcome, cpu = _play(options, seed, options.only)
        _print_timeline(outcome, cpu)
        return 1 if outcome.failure is not None else 0
    return _play_many(options)


def _play_many(options: argparse.Namespace) -> int:
    """Run one cluster for each seed, on all cores; return 0 if every check held, else 1."""
    run = partial(_play_one_of_many, options)
    jobs = 1 if options.log else min(len(options.seeds), os.cpu_count() or 1)
    failed = 0
    cpu = 0.0
    shares = Shares()
    # Workers that are not forked, which is the default, cannot import this module.
    with get_context("fork").Pool(jobs) if jobs > 1 else nullcontext() as pool:
        for line, has_failed, seconds, judged in (pool.imap if pool else map)(run, options.seeds):
            print(line, flush=True)
            failed += has_failed
            cpu += seconds
            shares.add(judged)
            if failed and options.until_failure:
                break
    print(f"{shares}\n{len(options.seeds)} seeds, {failed} failed, {cpu:.0f} s of CPU")
    return 1 if failed or (shares.too_low and len(options.seeds) >= SEEDS_MIN) else 0


def _play_one_of_many(options: argparse.Namespace, seed: int) -> tuple[str, bool, float, Shares]:
    """Return a line about the run, whether it has failed, its seconds of CPU, and its shares.

    A run that fails is repeated with fewer and fewer faults, so that its timeline is short.
    """
    outcome, cpu = _play(options, seed, options.only)
    has_failed = outcome.failure is not None

    def fails_with(only: Sequence[int]) -> bool:
        return _play(options, seed, only)[0].failure is not None

    if has_failed and cpu <= REDUCED_CPU_MAX:
        needed = fewest_faults(len(outcome.faults), fails_with)
        outcome, _ = _play(options, seed, needed)
    return _summary_line(seed, outcome, cpu), has_failed, cpu, outcome.shares


def _options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m serfd.sim",
        description="Run simulated clusters with faults that the seed determines.",
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument(
        "--seed", type=int, help=f"the seed of all randomness; {SEED_DEFAULT} by default"
    )
    which.add_argument(
        "--seeds", type=parse_seeds, metavar="A-B|COUNT", help="one short run for each of these"
    )
    parser.add_argument(
        "--scenario",
        choices=sorted(SCENARIOS),
        help="one difficult moment instead of random faults",
    )
    parser.add_argument(
        "--only",
        type=parse_numbers,
        metavar="N,N",
        help="with --seed: inflict only the faults with these numbers, counted from 0; or `none`",
    )
    parser.add_argument(
        "--nodes",
        type=_number_within(int, 2, 1000),
        help="the number of nodes; by default 3 to 200, by the seed",
    )
    parser.add_argument(
        "--seconds",
        type=_number_within(float, 0.001, 1e6),
        default=SECONDS,
        help="the virtual time in which faults happen",
    )
    parser.add_argument(
        "--loss",
        type=_number_within(float, 0, 0.5),
        default=0.0,
        help="the share of packets lost during the whole run, 0 to 0.5",
    )
    parser.add_argument(
        "--profile", choices=sorted(PROFILES), help="timings; by default the seed chooses"
    )
    parser.add_argument(
        "--until-failure", action="store_true", help="with --seeds: stop at the first that fails"
    )
    parser.add_argument("--log", action="store_true", help="print the logs of the nodes too")
    return parser


def _run_scenario(name: str, seeds: Iterable[int], *, until_failure: bool) -> int:
    """Run a scenario with each seed; return 0 if all runs reached its goal."""
    scenario = SCENARIOS[name]
    missed = 0
    for seed in seeds:
        if missed and until_failure:
            break
        try:
            took, wrong, packets = scenario.run(seed)
        except CheckFailed as failure:
            missed += 1
            print(f"seed {seed} FAILED: {failure}", flush=True)
            continue
        is_reached = took <= scenario.goal and wrong == 0
        missed += not is_reached
        print(
            f"seed {seed}{'' if is_reached else ' MISSED'}: {took:.2f} s of {scenario.goal:g} s, "
            f"{wrong} failed events about members that were up, {packets} packets",
            flush=True,
        )
    print(f"{name}: {missed} missed the goal")
    return 1 if missed else 0


def _play(
    options: argparse.Namespace, seed: int, only: Sequence[int] | None
) -> tuple[Outcome, float]:
    """Run one seed with `only` these faults, or all; return the outcome and its seconds of CPU."""
    nodes, profile = draw_cluster(seed)
    nodes = options.nodes or nodes
    profile = options.profile or profile
    seconds = options.seconds
    replay = f"python -m serfd.sim --nodes {nodes} --seed {seed} --seconds {seconds:g}"
    if options.loss:
        replay += f" --loss {options.loss:g}"
    replay += f" --profile {profile}"
    if only is not None:
        replay += f" --only {','.join(map(str, only)) or 'none'}"
    started_at = time.process_time()
    outcome = play(
        seed,
        nodes=nodes,
        seconds=seconds,
        loss=options.loss,
        profile=profile,
        only=only,
        replay=replay,
    )
    return outcome, time.process_time() - started_at


def _print_timeline(outcome: Outcome, cpu: float) -> None:
    cluster = outcome.cluster
    timeline = Timeline(cluster.history)
    for at, line in timeline.lines:
        print(f"{at:9.3f}  {line}")
    print()
    for kind in ("suspicion", "failure"):
        wrong = timeline.wrong[kind]
        print(f"{kind}: {timeline.accusations[kind]} episodes, {wrong} of healthy members")
    print(outcome.shares)
    print(f"incarnations raised: {timeline.refutations}")
    print(
        f"all listed all {outcome.joined_in:.2f} s after joining; all agreed again "
        f"{outcome.agreed_in:.1f} s after the last fault ({outcome.agreed_bound:.0f} s allowed)"
    )
    lived = sum(
        (cluster.now if process.end is None else process.ended_at) - process.started_at
        for process in cluster.started
    )
    print(
        f"{cluster.packets} packets, {cluster.packet_bytes} bytes, {lived:.0f} node-seconds in "
        f"{cpu:.2f} s of CPU: {lived / cpu:.0f} a second; trace {cluster.trace}"
    )
    if outcome.failure is None:
        print("all checks hold")
    else:
        print(f"FAILED: {outcome.failure}\nagain: {cluster.replay} --log")


def _summary_line(seed: int, outcome: Outcome, cpu: float) -> str:
    """Return one line about a run that succeeded, or how to repeat one that failed."""
    if outcome.failure is not None:
        return f"seed {seed} FAILED: {outcome.failure}\n  again: {outcome.cluster.replay}"
    return (
        f"seed {seed}: {len(outcome.cluster.processes)} nodes, {len(outcome.faults)} faults, "
        f"agreed after {outcome.agreed_in:.1f} s of "
        f"{outcome.agreed_bound:.0f} s, {outcome.cluster.packets} packets, {cpu:.2f} s of CPU"
    )


def parse_seeds(given: str) -> range:
    """Parse `A-B`, or a count, which means the seeds from 1 to that number."""
    first, dash, last = given.partition("-")
    try:
        seeds = range(int(first), int(last) + 1) if dash else range(1, int(first) + 1)
    except ValueError:
        seeds = range(0)
    if not seeds:
        raise argparse.ArgumentTypeError(f"{given!r} is not a count or a range like 1-200")
    return seeds


def parse_numbers(given: str) -> list[int]:
    return [] if given == "none" else [int(number) for number in given.split(",")]


def _number_within(kind: type[float], low: float, high: float) -> Callable[[str], float]:
    def number(given: str) -> float:  # argparse reports a ValueError under this function's name
        if not low <= kind(given) <= high:
            raise argparse.ArgumentTypeError(f"{given} is not between {low:g} and {high:g}")
        return kind(given)

    return number


if __name__ == "__main__":
    logging.raiseExceptions = False  # or --log prints a traceback for each line that nobody reads
    try:
        try:
            status = main()
        finally:
            sys.stdout.flush()  # also after --help, which raises SystemExit
    except BrokenPipeError as error:
        status = output_failed("serfd.sim", error)
    sys.exit(status)
