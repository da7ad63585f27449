"""The audits object to a site that lacks one of the example's settings."""

import re
import subprocess
import sys

import pytest

from tests.sweep.plan_files import REGRESSIONS


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plan", "setting", "complaints"),
    [
        ("database-blip-during-stable-for", "converge_retry", {"servers"}),
        pytest.param(
            "balancer-keeps-a-dead-server",
            "verify",
            {"unreported outage"},
            marks=pytest.mark.series,
        ),
    ],
)
def test_a_stored_plan_fails_without_the_setting(tmp_path, plan, setting, complaints):
    stored, file = (REGRESSIONS / f"{plan}.toml").read_text(), tmp_path / "plan.toml"
    file.write_text(stored.replace("without = [", f'without = ["{setting}", '))
    sweep = [sys.executable, "-m", "tests.sweep", f"--plan={file}", "--seeds=1-1", "--jobs=1"]
    done = subprocess.run(sweep, capture_output=True, text=True, timeout=900, check=False)
    assert set(re.findall(r"FAILED: ([\w ]+):", done.stdout)) >= complaints, done.stdout
