"""docs/reference/limits.md says what the code says."""

import re
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PAGE = (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8")
ROWS = re.findall(r"^\| .+ \| ([\d,.]+)( \w+)? \| `([\w.]+)\.(\w+)` \|$", PAGE, re.MULTILINE)
UNITS = {"": 1, " s": 1, " KiB": 1 << 10, " MiB": 1 << 20}


def test_every_row_of_the_tables_is_read() -> None:
    assert len(re.findall(r"^\| .+ \| `", PAGE, re.MULTILINE)) == len(ROWS) > 10


@pytest.mark.parametrize(("number", "unit", "module", "name"), ROWS, ids=[r[3] for r in ROWS])
def test_a_limit_is_the_codes(number: str, unit: str, module: str, name: str) -> None:
    value = getattr(
        import_module(module if module.startswith("plugins.") else f"serfd.{module}"), name
    )
    assert float(number.replace(",", "")) * UNITS[unit] == value


def test_the_storms_own_limits_are_those_that_the_page_names() -> None:
    storm = (ROOT / "tests" / "system" / "storm.py").read_text(encoding="utf-8")
    for line in (
        "RSS_MAX = 200 << 20",
        "CPU_MAX = 0.75",
        "LOG_MAX = 8_000",
        "DETECTION_SLACK = 8.0",
    ):
        assert f"\n{line}\n" in storm
