"""`make days`: seeded days on real daemons whose handlers fail. Needs root."""

import argparse
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from serfd.sim.__main__ import parse_seeds
from tests.days.day import namespace_refusal, play_day
from tests.days.rules import Rule


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.days", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=parse_seeds, default="20", metavar="A-B|COUNT", help="by default 20")
    add("--seed", type=int, help="play this day, and keep its files even if it passes")
    add("--jobs", type=int, default=3, help="how many days are played at once; by default 3")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error(f"--jobs must be at least 1, not {options.jobs}")
    refusal = namespace_refusal()
    if refusal:
        return refusal

    is_single = options.seed is not None
    seeds = [options.seed] if is_single else options.seeds
    with ThreadPoolExecutor(options.jobs) as pool:
        days = list(pool.map(partial(_play_and_tell, keeps_files=is_single), seeds))
    print(rates(days))
    return any(day.has_failed for day in days)


def _play_and_tell(seed, *, keeps_files):
    folder = Path(tempfile.mkdtemp(prefix=f"day{seed}-"))
    began = time.monotonic()
    day = play_day(seed, folder)
    told = f"{day}\n  took {time.monotonic() - began:.0f} s"
    if keeps_files or day.has_failed:
        print(f"{told}\n  files: {folder}", flush=True)
    else:
        print(told, flush=True)
        shutil.rmtree(folder)
    return day


def rates(days):
    """Return a table that says for each rule how many days have broken it."""
    lines = ["", f"{'rule':26}{'checks':>7}  {'failed days':19}days with a known fault"]
    for rule in Rule:
        checks = sum(verdict.rule == rule for day in days for verdict in day.verdicts)
        failed = [day for day in days if day.complaints(rule, is_known=False)]
        known = [day for day in days if day.complaints(rule, is_known=True)]
        lines.append(f"{rule:26}{checks:7}  {_share(failed, days):19}{_share(known, days)}")
    failed_seeds = [str(day.seed) for day in days if day.has_failed]
    lines.append(f"{len(days)} day(s), {len(failed_seeds)} failed")
    if failed_seeds:
        lines.append(f"failed seeds: {' '.join(failed_seeds)}")
    return "\n".join(lines)


def _share(some, days):
    if not some:
        return "-"
    return f"{len(some)} of {len(days)} ({len(some) / len(days):.0%})"


if __name__ == "__main__":
    sys.exit(main())
