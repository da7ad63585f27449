"""A short storm on a plain and an encrypted cluster.

`make storm` runs longer ones, and also checks how fast the daemons are meanwhile.
"""

from pathlib import Path

import pytest

from tests.end_to_end import storm

pytestmark = [pytest.mark.daemon, pytest.mark.long]

SECONDS = 15.0


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"])
def test_all_attacks_together_break_nothing(tmp_path: Path, *, encrypted: bool) -> None:
    with storm.network():
        report = storm.run(tmp_path, SECONDS, encrypted=encrypted)
    print("\n".join(report.lines()))
    assert report.faults() == []
