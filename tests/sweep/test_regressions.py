"""Runs in which the sweep has found a fault. `make mutants` shows that they can still fail."""

import subprocess
import sys

import pytest

from tests.sweep.plan_files import REGRESSIONS


@pytest.mark.slow
@pytest.mark.parametrize("path", sorted(REGRESSIONS.glob("*.toml")), ids=lambda path: path.stem)
def test_a_run_that_once_failed_passes(path):
    sweep = [sys.executable, "-m", "tests.sweep", f"--plan={path}"]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=300, check=False)
    assert done.stdout.endswith("all checks hold\n"), done.stdout + done.stderr
