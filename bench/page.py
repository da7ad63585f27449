"""Writes results to docs/internals/benchmarks.md, and from there to its plot and the README.

The page decides what it shows: a result replaces the row of the same name, and the other rows keep
their figures and their version. `python bench/page.py` renews only the plot and the README.
"""

import math
import os
import platform
import re
from collections.abc import Mapping, Sequence
from html import escape
from pathlib import Path

lazy from cluster import Row

import serfd

ROOT = Path(__file__).resolve().parents[1]
README = ROOT / "README.md"
PAGE = ROOT / "docs/internals/benchmarks.md"
PLOT = PAGE.with_suffix(".svg")
BESIDE_SERF, BESIDE_CONSUL = "Beside Serf", "Services, beside Consul"
"""The headings of the sections whose tables are written here."""
ORIGIN = "Last measured "
"""How the line of a section begins that names the other program and the machine."""

IN_THE_README = {
    "a join is seen by all 10 members": "join seen by all of 10",
    "a crash is seen by all 10": "kill to failed on all of 10, lan",
    'the same with [`fail_after = "1s"`](docs/concepts/fail-after.md)': (
        "`fail_after` 1 s, kill to failed on all of 10"
    ),
    "from the `event` command to a shell handler": "`event` command to a shell handler",
    "share delivered of a burst of 1,000 events": "1,000 events into 10: delivered, mean",
    "startup": "start, until it is answered",
    "memory (RSS) of the daemon, without a key or plugins": "bare agent, resident memory",
    "with a key, a plugin and a script: memory (PSS) of all processes": (
        "the usual daemon, memory (PSS)"
    ),
    "the same: CPU time of a start": "the usual daemon, CPU of its start",
}
"""The rows of the README's table, each with the row of the page that it repeats."""

LINE, LABELS, BARS = 18, 470, 420
"""Height of a row of the plot, width of its labels and of its bars, in pixels."""
DECADES = (-2, 2)
"""The plot reaches from a hundredth of serf's value to a hundred times as much."""
LESS, MORE, UNDECIDED = "#2a9d5c", "#d1603d", "#999999"


def write(heading: str, other: str, rows: Sequence["Row"]) -> None:
    """Put the rows into the section with this heading. `other` names the other program."""
    PAGE.write_text(renewed(PAGE.read_text(), heading, rows, origin=_origin(other)))
    write_copies()


def write_copies() -> None:
    """Make the plot and the README's table agree with the page."""
    page = PAGE.read_text()
    PLOT.write_text(plot(page))
    README.write_text(readme(README.read_text(), page))


def renewed(page: str, heading: str, rows: Sequence["Row"], *, origin: str) -> str:
    """Return the page with new figures in those rows of a section that have been measured."""
    old = _section(page, heading)
    cells = {
        row.what: [*row.figures(), f"{serfd.__version__}, {len(row.ours)} runs"] for row in rows
    }
    new = re.sub(f"(?m)^{ORIGIN}.*", lambda _: ORIGIN + origin, _with_cells(old, cells))
    return page.replace(old, new)


def readme(text: str, page: str) -> str:
    """Return the README's text with the page's figures. A dash for the other program stays."""
    old, figures = table(text), table(page)
    if missing := IN_THE_README.keys() - old.keys():
        raise LookupError(f"{README.name} has no row {min(missing)!r}")
    cells = {
        row: ["–" if old[row][0] == "–" else figures[what][0], figures[what][1]]
        for row, what in IN_THE_README.items()
    }
    return _with_cells(text, cells)


def table(text: str) -> dict[str, list[str]]:
    """Return the first cell of each row of the text's tables, with the row's other cells."""
    rows = (line[2:-2].split(" | ") for line in text.splitlines() if line.startswith("| "))
    return {what: cells for what, *cells in rows}


def _section(page: str, heading: str) -> str:
    _, found, rest = page.partition(f"\n## {heading}\n")
    if not found:
        raise LookupError(f"{PAGE.name} has no section {heading!r}")
    return rest.partition("\n## ")[0]


def _with_cells(text: str, cells: Mapping[str, Sequence[str]]) -> str:
    def replaced(row: re.Match[str]) -> str:
        return f"| {' | '.join([row[1], *cells[row[1]]])} |" if row[1] in cells else row[0]

    return re.sub(r"(?m)^\| (.+?) \|.*", replaced, text)


def _origin(other: str) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return (
        f"beside {other}, on Python {platform.python_version()}, {os.cpu_count()} cores of "
        f"{model[1] if model else platform.machine()}, Linux {platform.release()}."
    )


def plot(page: str) -> str:
    """Draw each ratio beside Serf as a bar from 1, and its range as a line.

    A share in percent is left out, because there more is better.
    """
    shown = {
        what: [float(number) for number in re.findall(r"[\d.]+", ratio)]
        for what, (_, ours, ratio, _) in table(_section(page, BESIDE_SERF)).items()
        if ratio[0].isdigit() and "%" not in ours
    }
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
    for number, (what, ratios) in enumerate(shown.items(), start=1):
        ratio, top = ratios[0], LINE * number + 3
        one, end, left, right = map(place, (1, ratio, min(ratios), max(ratios)))
        parts.append(
            f'<text x="{LABELS - 8}" y="{top + 10}" text-anchor="end">'
            f"{escape(what.replace('`', ''))}</text>"
            f'<rect x="{min(one, end):.1f}" y="{top}" width="{abs(end - one):.1f}" '
            f'height="{LINE - 6}" fill="{_colour(ratios)}"/>'
            f'<line x1="{left:.1f}" x2="{right:.1f}" y1="{top + 6}" y2="{top + 6}" stroke="black"/>'
            f'<text x="{max(one, right) + 4:.1f}" y="{top + 10}">{ratio:g}</text>'
        )
    return "\n".join([*parts, "</svg>\n"])


def _colour(ratios: Sequence[float]) -> str:
    if max(ratios) < 1:
        return LESS
    return MORE if min(ratios) > 1 else UNDECIDED


if __name__ == "__main__":
    write_copies()
