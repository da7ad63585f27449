"""The benchmarks' own logic: the verdict on a release, ranges, and the published figures."""

import itertools
import math
import subprocess
import sys
from collections import Counter
from random import Random

import pytest

import serfd
from bench import page
from bench.cluster import BIN, Row, by_field
from bench.verdict import LOOKS, RISK, Verdict, _rank, judge

ROWS = 25
"""About as many as `make bench-release` judges."""
COMPARISON = """
import itertools, signal, sys
import beside_release
from trials import TRIALS, Trial

def hangs(*_):
    signal.raise_signal(signal.SIGALRM)  # as the timer does when the time is over
    yield

def steady(*costs):
    return lambda *_: itertools.cycle([[([1], [cost])] for cost in costs])

kinds = {"equal": steady(1), "worse": steady(1.15), "noisy": steady(0.5, 2), "broken": steady(0)}
TRIALS.update({name: Trial({name: "ms"}, it) for name, it in (kinds | {"hangs": hangs}).items()})
sys.exit(beside_release.main())
"""
PAIRS = """
import itertools, sys
from pathlib import Path
from cluster import tool
from partner import keep_step
from trials import side_by_side

def run():
    version = int(Path(tool("serfd")).parent.name)
    Path(sys.argv[1], str(version)).touch()
    keep_step()
    met = len(list(Path(sys.argv[1]).iterdir()))
    keep_step()
    Path(sys.argv[1], str(version)).unlink()
    return [version, met]

def fails():
    assert tool("serfd") != "2/serfctl", "the current version is broken"
    keep_step()

print(list(itertools.islice(side_by_side(run)(Path("1"), Path("2")), 2)))
next(side_by_side(fails)(Path("1"), Path("2")))
"""


def losses(rng: Random, loss: float, noise: float, pairs: int = 64) -> list[float]:
    """Pairs on a machine whose speed drifts by a factor of two, and that stalls one run in 20."""
    phase = rng.uniform(0, math.tau)

    def cost(moment: int) -> float:
        stall = rng.uniform(1.5, 4) if rng.random() < 0.05 else 1
        return 2 ** (math.sin(phase + moment / 20) / 2) * rng.lognormvariate(0, noise) * stall

    return [loss * cost(2 * n + 1 - n % 2) / cost(2 * n + n % 2) for n in range(pairs)]


def verdicts(loss: float, noise: float, count: int) -> Counter[Verdict]:
    rng = Random(1)
    return Counter(judge(losses(rng, loss, noise), rows=ROWS).verdict for _ in range(count))


@pytest.mark.slow
@pytest.mark.parametrize("noise", [0.05, 0.3])
def test_equal_code_seldom_has_a_worse_row(noise: float) -> None:
    comparisons = 60
    assert verdicts(1, noise, comparisons * ROWS)[Verdict.WORSE] <= RISK * comparisons


def test_equal_code_passes_with_the_noise_of_an_idle_machine() -> None:
    assert verdicts(1, 0.05, 200) == {Verdict.NOT_WORSE: 200}


def test_a_loss_of_15_percent_is_found_with_the_noise_of_an_idle_machine() -> None:
    assert verdicts(1.15, 0.05, 200)[Verdict.WORSE] >= 190


@pytest.mark.slow
@pytest.mark.parametrize("noise", [0.05, 0.15, 0.5])
def test_a_loss_of_15_percent_seldom_passes_whatever_the_noise(noise: float) -> None:
    assert verdicts(1.15, noise, 400)[Verdict.NOT_WORSE] <= RISK * 400


@pytest.mark.parametrize(
    ("measured", "verdict"),
    [
        ([], Verdict.UNDECIDED),
        ([1.0] * 7, Verdict.UNDECIDED),
        ([1.0] * 8, Verdict.NOT_WORSE),
        ([0.5] * 8, Verdict.NOT_WORSE),
        ([1.09] * 8, Verdict.NOT_WORSE),
        ([1.11] * 12, Verdict.UNDECIDED),
        ([1.11] * 16, Verdict.WORSE),
        ([0.5, 2.0] * 8, Verdict.UNDECIDED),
        ([1.0] * 8 + [2.0] * 100, Verdict.NOT_WORSE),
    ],
)
def test_a_verdict_needs_enough_pairs_that_agree_and_is_final(measured, verdict) -> None:
    assert judge(measured, rows=ROWS).verdict is verdict


def test_a_row_alone_is_worse_after_fewer_pairs_than_one_among_many() -> None:
    assert judge([1.2] * LOOKS[0], rows=1) == (
        Verdict.WORSE,
        pytest.approx(1.2),
        pytest.approx(1.2),
    )


@pytest.mark.parametrize("risk", [0.0001, 0.005, 0.025])
def test_the_rank_of_a_bound_agrees_with_counting_all_signs(risk: float) -> None:
    sums = sorted(sum(signs) for signs in itertools.product(*((0, n) for n in range(1, 13))))
    rank = _rank(12, risk)
    assert sum(it < rank for it in sums) <= risk * len(sums) < sum(it <= rank for it in sums)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("trial", "status", "line"),
    [
        ("equal", 0, "Rows: 0 worse, 1 not worse, 0 undecided."),
        ("worse", 1, "Rows: 1 worse, 1 not worse, 0 undecided."),
        ("noisy", 1, 'On an idle machine, repeat: make bench-release ARGS="noisy"'),
        ("broken", 1, "These trials have failed, see above: broken."),
        ("hangs", 1, "Rows: 0 worse, 0 not worse, 2 undecided."),
    ],
)
def test_a_comparison_succeeds_only_if_every_row_is_not_worse(trial, status, line) -> None:
    command = [sys.executable, "-c", COMPARISON, BIN, "equal", trial]
    done = subprocess.run(
        command, cwd=page.ROOT / "bench", capture_output=True, text=True, timeout=120, check=False
    )
    assert (done.returncode, line in done.stdout.splitlines()) == (status, True), done


@pytest.mark.slow
def test_the_runs_of_a_pair_keep_step_and_a_failed_one_releases_the_other(tmp_path) -> None:
    command = [sys.executable, "-c", PAIRS, tmp_path]
    done = subprocess.run(
        command, cwd=page.ROOT / "bench", capture_output=True, text=True, timeout=120, check=False
    )
    assert done.stdout.strip() == str([[([1, 2], [2, 2])]] * 2), done
    assert done.stderr.endswith("AssertionError: the current version is broken\n")


@pytest.mark.parametrize(
    ("theirs", "ours", "figures"),
    [
        ([10, 20, 40], [30, 20, 80], ["20 ms", "30 ms", "2.0 (1.0–3.0)"]),
        ([18459, 18470], [2207, 2300], ["18,500 ms", "2,250 ms", "0.12 (0.12–0.12)"]),
        ([100, 100, 100], [101, 104, 109], ["100 ms", "104 ms", "1.04 (1.01–1.09)"]),
        ([], [math.inf], ["–", "never", "–"]),
        ([], [3, 1, 1500], ["–", "3 ms (1–1,500)", "–"]),
        ([2], [1], ["2 ms", "1 ms", "0.50"]),
        ([0], [0], ["0 ms", "0 ms", "–"]),
    ],
)
def test_a_ratio_is_the_median_of_the_pairs_with_their_range(theirs, ours, figures) -> None:
    assert Row("what", theirs, ours, "ms").figures() == figures


def test_a_row_can_show_the_range_of_each_program() -> None:
    row = Row("what", [5.14, 6.32, 7.91], [5.23, 5.94, 6.87], "s", shows_ranges=True)
    assert row.figures() == ["6.3 s (5.1–7.9)", "5.9 s (5.2–6.9)", "0.94 (0.87–1.02)"]


@pytest.mark.parametrize(
    ("ratio", "colour"),
    [("0.5 (0.4–0.6)", page.LESS), ("2 (1.5–3)", page.MORE), ("1.3 (0.98–1.3)", page.UNDECIDED)],
)
def test_the_plot_names_no_winner_if_the_range_includes_1(ratio, colour) -> None:
    text = f"\n## {page.BESIDE_SERF}\n| what | 1 s | 1 s | {ratio} | 3 runs |\n"
    assert f'fill="{colour}"' in page.plot(text)


def test_runs_with_several_values_are_regrouped_by_value() -> None:
    taken = {"serf": [(1, 10), (2, 20)], "serfd": [(3, 30), (4, 40)]}
    assert by_field(taken) == [((1, 2), (3, 4)), ((10, 20), (30, 40))]


def test_a_result_replaces_only_its_own_row_and_reaches_the_readme() -> None:
    old, what = page.PAGE.read_text(), "start, until it is answered"
    rows = [Row(what, [1, 1], [2, 4], "ms"), Row("not on the page", [1], [1], "s")]
    new = page.renewed(old, page.BESIDE_SERF, rows, origin="here.")
    assert set(new.splitlines()) - set(old.splitlines()) == {
        f"| {what} | 1 ms | 3 ms | 3.0 (2.0–4.0) | {serfd.__version__}, 2 runs |",
        "Last measured here.",
    }
    assert "\n| startup | 1 ms | 3 ms |\n" in page.readme(page.README.read_text(), new)


def test_the_readme_and_the_plot_have_the_figures_of_the_page() -> None:
    figures, readme = page.PAGE.read_text(), page.README.read_text()
    assert readme == page.readme(readme, figures), "run: python bench/page.py"
    assert page.PLOT.read_text() == page.plot(figures), "run: python bench/page.py"
