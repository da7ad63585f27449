"""A short run of random faults on real serfd and Serf agents; `make nemesis` runs longer ones."""

import re
from pathlib import Path

import pytest

from tests.end_to_end import nemesis
from tests.end_to_end.processes import Agents, all_see_exactly, run
from tests.programs import require

pytestmark = [pytest.mark.daemon, pytest.mark.interop]

SECONDS = 40.0
SEED = 4124
"""The holder of the address is cut off, and leaves later; others are slow, mute and killed."""


def test_a_mixed_cluster_recovers_from_faults_and_accounts_for_all_events(tmp_path: Path) -> None:
    report = nemesis.run(tmp_path, SECONDS, SEED)
    print(report)
    assert report.faults == []


def test_a_daemon_whose_wall_clock_jumps_by_years_still_detects_a_crash(
    agents: Agents, tmp_path: Path
) -> None:
    offset = tmp_path / "offset"
    offset.write_text("+0")
    own_clock = {
        "LD_PRELOAD": run(require("faketime"), "-f", "+0", "printenv", "LD_PRELOAD").stdout.strip(),
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    daemon = agents.start("serfd", "daemon", "-profile=local", env=own_clock)
    peer = agents.start("serf", "peer", "-profile=local")
    offset.write_text("+5y")
    daemon.join(peer)
    all_see_exactly([daemon, peer], {"daemon": "alive", "peer": "alive"})
    offset.write_text("-5y")
    peer.kill()
    all_see_exactly([daemon], {"daemon": "alive", "peer": "failed"})
    years = {int(year) for year in re.findall(r"(\d{4})/\d\d/\d\d ", daemon.log())}
    assert max(years) - min(years) >= 9
    assert "had no CPU time" not in daemon.log()
