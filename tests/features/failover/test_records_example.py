"""The plugin in docs/examples/records.py."""

import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLES = Path(__file__).parents[3] / "docs/examples"


def lines(text: str) -> int:
    return sum(bool(line.strip()) for line in text.splitlines())


def test_the_plugin_and_its_test_have_at_most_twenty_lines_each():
    before, _, rest = (EXAMPLES / "records.py").read_text().partition("def replace_records")
    assert lines(before + rest[rest.index("class Plugin") :]) <= 20
    assert lines((EXAMPLES / "test_records.py").read_text()) <= 20


@pytest.mark.slow
def test_its_own_test_passes_outside_the_project(tmp_path):
    for name in "records.py", "test_records.py":
        (tmp_path / name).write_text((EXAMPLES / name).read_text())
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True
    )
    assert "1 passed" in done.stdout, done.stdout
    assert done.returncode == 0
