"""Runs in which the sweep has found a fault. `make mutants` shows that they can still fail."""

import re
import subprocess
import sys

import pytest

from tests.sweep.plan_files import REGRESSIONS

PARTS = 10
"""The number of tests among which the stored plans are divided, so that all workers share them."""


@pytest.mark.series
@pytest.mark.parametrize("part", range(PARTS))
def test_the_runs_that_once_failed_pass(part):
    names = sorted(path.stem for path in REGRESSIONS.glob("*.toml"))[part::PARTS]
    sweep = [sys.executable, "-m", "tests.sweep", "--regressions", *names]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=900, check=False)
    assert done.stdout == f"{len(names)} plans, 0 failed\n", done.stdout + done.stderr


@pytest.mark.series
@pytest.mark.parametrize(
    "name", ["deaf-holder-hears-again-before-a-turn", "replaced-holder-stays-listed-as-failed"]
)
def test_two_holders_of_a_job_cost_no_occurrence(name):
    """After a fault the audit accepts one that is logged as missed."""
    sweep = [sys.executable, "-m", "tests.sweep", "--log", f"--plan={REGRESSIONS / name}.toml"]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=900, check=True)
    assert "Running job 'once'" in done.stdout
    assert not re.search("Job 'once' (has|may have) missed", done.stdout)


@pytest.mark.series
def test_a_daemon_that_was_killed_in_one_run_logs_nothing_before_the_next():
    name = "daemon-is-killed-in-a-reload"
    sweep = [sys.executable, "-m", "tests.sweep", "--regressions", name, name]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=900, check=True)
    assert done.stderr == ""
