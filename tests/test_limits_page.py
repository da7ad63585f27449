"""The tables of limits and of internal bounds say what the code says."""

import re
from importlib import import_module
from pathlib import Path

import pytest

from tests.end_to_end import storm

ROOT = Path(__file__).parents[1]
PAGES = "".join(
    (ROOT / "docs" / page).read_text(encoding="utf-8")
    for page in ("reference/limits.md", "internals/bounds.md")
)
ROWS = re.findall(r"^\| .+ \| ([\d,.]+)( \w+)? \| `([\w.]+)\.(\w+)` \|$", PAGES, re.MULTILINE)
UNITS = {"": 1, " s": 1, " days": 86400, " KiB": 1 << 10, " MiB": 1 << 20}


def test_every_row_of_the_tables_is_read() -> None:
    assert len(re.findall(r"^\| .+ \| `", PAGES, re.MULTILINE)) == len(ROWS) > 10


@pytest.mark.parametrize(("number", "unit", "module", "name"), ROWS, ids=[r[3] for r in ROWS])
def test_a_limit_is_the_codes(number: str, unit: str, module: str, name: str) -> None:
    value = getattr(
        import_module(module if module.startswith("plugins.") else f"serfd.{module}"), name
    )
    assert float(number.replace(",", "")) * UNITS[unit] == value


def test_the_storms_own_limits_are_those_that_the_page_names() -> None:
    page = (ROOT / "docs/internals/how-we-test.md").read_text(encoding="utf-8")
    section = " ".join(page.partition("\n## The storm\n")[2].partition("\n## ")[0].split())
    for limit in (
        f" {storm.RSS_MAX / UNITS[' MiB']:g} MiB of memory",
        f" {storm.CPU_MAX * 100:g} % of a core",
        f" {storm.LOG_MAX:,} bytes of log a second",
        f" {storm.DETECTION_SLACK:g} s later",
    ):
        assert limit in section
