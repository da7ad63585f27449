"""Compares serfd with an earlier release: `python bench/beside_release.py BIN [NAME ...]`.

BIN is the folder with the earlier release's `serfd` and `serfctl`. The trials of trials.py run on
both versions in pairs, and verdict.py judges each row. The next pair always goes to the trial that
has had the least time among those with an undecided row, until none is left or the time is over.
The exit status is 0 only if every row is "not worse".
"""

import argparse
import math
import os
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path

from cluster import BIN, Row, say
from trials import TRIALS, Trial
from verdict import LOOKS, Judgement, Verdict, judge

TABLE_HEAD = (
    "| what | earlier | current | ratio (range) | pairs | bounds of the ratio | verdict |\n"
    "|---|---:|---:|---:|---:|---:|---|"
)


class OutOfTime(BaseException):
    """The time is over. It is no `Exception`, so that no trial takes it for its own failure."""


class Series:
    """The pairs that one trial has measured so far."""

    def __init__(
        self, name: str, trial: Trial, earlier: Path, *, all_rows: int, pairs_max: int = LOOKS[-1]
    ) -> None:
        self.name = name
        self.seconds = 0.0
        """The time that the trial has had."""
        self.has_failed = False
        self._trial, self._all_rows, self._pairs_max = trial, all_rows, pairs_max
        self._source = trial.batches(earlier, BIN)
        self._pairs: list[list[tuple[float, float]]] = []
        """For each pair of runs, the earlier and the current value of each row."""

    @property
    def needs_more(self) -> bool:
        if self.has_failed or len(self._pairs) >= self._pairs_max:
            return False
        return any(judgement.verdict is Verdict.UNDECIDED for _, judgement in self.judged())

    def measure_more(self) -> None:
        """Add the next pairs. If a run fails, the trial ends, and the other trials go on."""
        began = time.monotonic()
        try:
            pairs = [list(zip(*pair, strict=True)) for pair in next(self._source)]
            assert all(0 < cost < math.inf for cost in chain(*chain(*pairs))), pairs
        except Exception:  # noqa: BLE001 - it must not cost the results of the other trials
            say(f"{self.name} has failed:\n{traceback.format_exc()}")
            self.has_failed = True
            return
        self._pairs += pairs
        self.seconds += time.monotonic() - began
        if len(self._pairs) in LOOKS:
            verdicts = ", ".join(judgement.verdict.value for _, judgement in self.judged())
            say(f"{self.name}, {len(self._pairs)} pairs in {self.seconds:.0f} s: {verdicts}")

    def judged(self) -> list[tuple[Row, Judgement]]:
        rows = [
            Row(what, *([pair[index][side] for pair in self._pairs] for side in (0, 1)), unit)
            for index, (what, unit) in enumerate(self._trial.rows.items())
        ]
        return [(row, judge(row.ratios, rows=self._all_rows)) for row in rows]


def measure(all_series: Sequence[Series], seconds: float) -> None:
    """Measure until all rows are decided. After `seconds`, interrupt even a run that hangs."""

    def interrupt(*_: object) -> None:
        raise OutOfTime

    signal.signal(signal.SIGALRM, interrupt)
    with suppress(OutOfTime):
        signal.setitimer(signal.ITIMER_REAL, seconds)
        waiting = list(all_series)
        while waiting:
            series = min(waiting, key=lambda each: each.seconds)
            series.measure_more()
            if not series.needs_more:
                waiting.remove(series)
        signal.setitimer(signal.ITIMER_REAL, 0)


def report(all_series: Sequence[Series]) -> bool:
    """Print the table and a summary. Return whether all trials ran and found nothing worse."""
    print(TABLE_HEAD)
    counts: Counter[Verdict] = Counter()
    again = []
    for series in all_series:
        for row, (verdict, low, high) in series.judged():
            figures = row.figures() if row.ours else ["–"] * 3
            cells = [row.what, *figures, str(len(row.ours)), f"{low:.2f}–{high:.2f}", verdict.value]
            print(f"| {' | '.join(cells)} |")
            counts[verdict] += 1
            if (verdict is Verdict.UNDECIDED or series.has_failed) and series.name not in again:
                again.append(series.name)
    print(f"\nRows: {', '.join(f'{counts[verdict]} {verdict.value}' for verdict in Verdict)}.")
    if failed := [series.name for series in all_series if series.has_failed]:
        print(f"These trials have failed, see above: {', '.join(failed)}.")
    if again:
        print(f'On an idle machine, repeat: make bench-release ARGS="{" ".join(again)}"')
    return not (again or counts[Verdict.WORSE])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("earlier", metavar="BIN", type=lambda text: Path(text).absolute())
    parser.add_argument("names", nargs="*", help=f"of {', '.join(TRIALS)}")
    parser.add_argument("--minutes", type=float, default=15, help="the limit (default: 15)")
    parser.add_argument("--pairs", type=int, default=LOOKS[-1], help="the most pairs of a trial")
    given = parser.parse_intermixed_args()
    if unknown := set(given.names) - TRIALS.keys():
        parser.error(f"unknown trial {min(unknown)!r}, expected one of {', '.join(TRIALS)}")
    if not 0 < given.minutes < math.inf:
        parser.error(f"--minutes is {given.minutes:g}, expected a number above 0")
    if not 0 < given.pairs <= LOOKS[-1]:
        parser.error(f"--pairs is {given.pairs}, expected a number from 1 to {LOOKS[-1]}")
    for folder in (given.earlier, BIN):
        if not (folder / "serfd").is_file():
            parser.error(f"{folder} has no program `serfd`")
    # As with Ctrl-C, end the agents and remove the files before exiting.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    os.chdir(tempfile.gettempdir())
    # The speed of a shared core changes from moment to moment, and differs from the next core's.
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    names = given.names or [name for name, trial in TRIALS.items() if trial.is_default]
    chosen = {name: TRIALS[name] for name in names}
    rows = sum(len(trial.rows) for trial in chosen.values())
    all_series = [
        Series(*each, given.earlier, all_rows=rows, pairs_max=given.pairs)
        for each in chosen.items()
    ]
    began = time.monotonic()
    measure(all_series, 60 * given.minutes)
    say(f"This took {time.monotonic() - began:.0f} s.")
    return 0 if report(all_series) else 1


if __name__ == "__main__":
    sys.exit(main())
