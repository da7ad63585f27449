"""Decides from paired measurements whether a new version is worse than an earlier one.

A *loss* is the new version's cost divided by the earlier version's, in one pair of runs. Whatever
slows both runs alike cancels out. The rest of the noise is as likely to hit either run, so the
logarithms of the losses are symmetric about that of the true loss. That is all that Wilcoxon's
signed-rank test assumes; a few runs that were disturbed badly hardly move its bounds.
"""

import math
import statistics
from collections.abc import Sequence
from enum import Enum
from functools import cache
from itertools import accumulate, combinations_with_replacement
from typing import NamedTuple

LOSS_TO_FIND = 1.15
"""A row is "not worse" only if the pairs rule out a true loss of this size."""
TOLERANCE = 1.1
"""A row is "worse" only if its median loss is above this, and "not worse" only if it is not."""
RISK = 0.05
"""The highest probability of each of two errors.

One is that equal code has any row that is "worse". The other is that a row with a true loss of
`LOSS_TO_FIND` is "not worse".
"""
LOOKS = (8, 12, 16, 24, 32, 48, 64, 96, 128)
"""The numbers of pairs at which a row is judged. Each look gets an equal share of `RISK`."""


class Verdict(Enum):
    """What the pairs say of a row."""

    WORSE = "worse"
    NOT_WORSE = "not worse"
    UNDECIDED = "undecided"


class Judgement(NamedTuple):
    """A verdict, with the confidence bounds of the true loss from which it follows."""

    verdict: Verdict
    low: float = 0.0
    high: float = math.inf


def judge(losses: Sequence[float], *, rows: int) -> Judgement:
    """Judge a row by the losses of its pairs, in the order in which they were measured.

    The first look that decides is final. `rows` is the number of rows in the whole comparison;
    they share the risk of a false alarm, because one false alarm fails the comparison.
    """
    judgement = Judgement(Verdict.UNDECIDED)
    for count in LOOKS:
        if count > len(losses) or judgement.verdict is not Verdict.UNDECIDED:
            break
        judgement = _look(losses[:count], rows)
    return judgement


def _look(losses: Sequence[float], rows: int) -> Judgement:
    # The test's bounds are order statistics of the means of every two values (Walsh averages).
    means = sorted(math.sqrt(a * b) for a, b in combinations_with_replacement(losses, 2))
    bounds = [0.0, *means, math.inf]
    low = bounds[_rank(len(losses), RISK / len(LOOKS) / rows)]
    high = bounds[-1 - _rank(len(losses), RISK / len(LOOKS))]
    if statistics.median(losses) > TOLERANCE:
        return Judgement(Verdict.WORSE if low > 1 else Verdict.UNDECIDED, low, high)
    return Judgement(Verdict.NOT_WORSE if high < LOSS_TO_FIND else Verdict.UNDECIDED, low, high)


@cache
def _rank(pairs: int, risk: float) -> int:
    """Return the largest k for which the k-th smallest mean exceeds the truth with at most `risk`.

    The number of means below the truth is distributed like the sum of a random subset of the
    numbers from 1 to `pairs`. The result is 0 if there are too few pairs for any bound.
    """
    subsets = [1]  # at index i, how many subsets have the sum i
    for number in range(1, pairs + 1):
        padding = [0] * number
        subsets = [a + b for a, b in zip(subsets + padding, padding + subsets, strict=True)]
    return sum(count <= risk * 2**pairs for count in accumulate(subsets))
