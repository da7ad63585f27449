"""A short run of random faults on real serfd and Serf agents; `make nemesis` runs longer ones."""

from pathlib import Path

import pytest

from tests.system import nemesis

pytestmark = [pytest.mark.daemon, pytest.mark.interop]

SECONDS = 40.0
SEED = 15
"""Nodes leave, are paused, deaf, killed and cut off; packets are lost."""


def test_a_mixed_cluster_recovers_from_faults_and_accounts_for_all_events(tmp_path: Path) -> None:
    report = nemesis.run(tmp_path, SECONDS, SEED)
    print(report)
    assert report.faults == []
