"""The rule `daemons-answer` can fail."""

import shutil

import pytest

from tests.days import hosts
from tests.days.plan import draw_plan


def test_a_daemon_that_exits_ends_the_day(tmp_path, monkeypatch):
    for program in ("serfd", "serfctl"):
        (tmp_path / program).symlink_to(shutil.which("false"))
    monkeypatch.setattr(hosts, "BIN", tmp_path)
    monkeypatch.chdir(tmp_path)
    cluster = hosts.Hosts(draw_plan(1))
    cluster.configure("n1", revision=0)
    with pytest.raises(hosts.NoAnswer, match="the daemon of n1 has ended"):
        cluster.start("n1")
    assert cluster.crashed() == ["n1"]
