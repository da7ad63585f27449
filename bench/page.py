"""Writes the results of a run to docs/internals/benchmarks.md, with a plot of the ratios."""

import math
import os
import platform
import subprocess
from collections.abc import Sequence
from html import escape
from pathlib import Path

from cluster import Row

import serfd

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs/internals/benchmarks.md"
PLOT = PAGE.with_suffix(".svg")
TABLE_HEAD = "| what | serf | serfd | ratio |\n|---|---:|---:|---:|"
START, END = "<!-- measured: start -->\n", "<!-- measured: end -->\n"
"""The lines of the page between which `bench/compare.py --page` writes."""

SHOWN = {
    "idle": ("idle agent among 20, CPU per minute", "bare agent, resident memory"),
    "start": ("start, until it is answered",),
    "ctl": ("`members` of 3, CPU of the whole process",),
    "join": ("join seen by all of 10",),
    "storm": ("100 agents join one seed at the same time: until all list all",),
    "intake": ("taking in 5,000 members: CPU", "taking in 5,000 members: memory per member"),
    "leave": ("leave seen by all of 10",),
    "kill": ("kill to failed on all of 10, lan",),
    "fail-after": ("`fail_after` 1 s, kill to failed on all of 10, median",),
    "event": ("event to each of 9 others, median",),
    "events": ("1,000 events into 10: delivered, mean",),
    "query": ("query, last of 10 answers, median",),
    "members-rpc": ("`members` of 5,000, CPU of the agent",),
    "script": ("script handler, CPU per event with the script's",),
}
"""The benchmarks that the page shows, with those of their rows that help a reader choose."""

LINE, LABELS, BARS = 18, 470, 420
"""Height of a row of the plot, width of its labels and of its bars, in pixels."""
DECADES = (-2, 1)
"""The plot reaches from a hundredth of serf's value to ten times as much."""
LESS, MORE = "#2a9d5c", "#d1603d"


def write(measured: Sequence[Row], *, quick: bool, minutes: float) -> None:
    """Replace the measured part of the page, and the plot."""
    by_text = {row.what: row for row in measured}
    rows = [by_text[what] for texts in SHOWN.values() for what in texts]
    before, _, rest = PAGE.read_text().partition(START)
    _, end, after = rest.partition(END)
    assert end, f"{PAGE} does not have the lines {START.strip()!r} and {END.strip()!r}"
    part = [
        f"{_origin()} This {'quick ' if quick else ''}run took {minutes:.0f} minutes.",
        f"![serfd's values divided by serf's]({PLOT.name})",
        "\n".join([TABLE_HEAD, *map(Row.measured, rows)]),
    ]
    PAGE.write_text(before + START + "\n" + "\n\n".join(part) + "\n\n" + end + after)
    PLOT.write_text(plot(rows))


def _origin() -> str:
    """Describe what was measured, and where."""
    commit = _output("git", "-C", str(ROOT), "describe", "--always", "--dirty", "--exclude=*")
    package = _output("dpkg-query", "--show", "--showformat=${Version}", "serf")
    models = [
        line.partition(": ")[2]
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    return (
        f"serfd {serfd.__version__} (commit {commit}) on Python {platform.python_version()}, "
        f"beside Debian's serf {package}.\nMachine: {os.cpu_count()} cores, "
        f"{models[0] if models else platform.machine()}, Linux {platform.release()}."
    )


def _output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def plot(rows: Sequence[Row]) -> str:
    """Draw a bar for each row with a ratio in which less is better, from 1 to the left or right."""
    shown = [row for row in rows if row.ratio is not None and row.less_is_better]
    low, high = DECADES
    height = LINE * (len(shown) + 2)

    def place(ratio: float) -> float:
        decade = math.log10(ratio) if ratio else low
        return LABELS + BARS * (min(max(decade, low), high) - low) / (high - low)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{LABELS + BARS + 60}" height="{height}" '
        'font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for decade in range(low, high + 1):
        x = place(10.0**decade)
        parts.append(f'<line x1="{x:.0f}" x2="{x:.0f}" y1="{LINE}" y2="{height}" stroke="#ccc"/>')
        parts.append(f'<text x="{x:.0f}" y="13" text-anchor="middle">{10.0**decade:g}</text>')
    for number, row in enumerate(shown, start=1):
        assert row.ratio is not None
        top, one, end = LINE * number + 3, place(1), place(row.ratio)
        parts.append(
            f'<text x="{LABELS - 8}" y="{top + 10}" text-anchor="end">'
            f"{escape(row.what.replace('`', ''))}</text>"
            f'<rect x="{min(one, end):.1f}" y="{top}" width="{abs(end - one):.1f}" '
            f'height="{LINE - 6}" fill="{LESS if row.ratio <= 1 else MORE}"/>'
            f'<text x="{max(one, end) + 4:.1f}" y="{top + 10}">{row.ratio:.2f}</text>'
        )
    return "\n".join([*parts, "</svg>\n"])
