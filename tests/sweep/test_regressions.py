"""Runs in which the sweep has found a fault. `make mutants` shows that they can still fail."""

import subprocess
import sys

import pytest

from tests.sweep.plan_files import REGRESSIONS


@pytest.mark.series
def test_the_runs_that_once_failed_pass():
    sweep = [sys.executable, "-m", "tests.sweep", "--regressions"]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=900, check=False)
    count = len(list(REGRESSIONS.glob("*.toml")))
    assert done.stdout == f"{count} plans, 0 failed\n", done.stdout + done.stderr
