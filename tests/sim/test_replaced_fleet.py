"""A fleet whose hosts vanish without leaving, by the thousand, collects only a few of them."""

import pytest
from msgspec.structs import replace

from serfd.config.durations import DefaultSeconds, Seconds
from serfd.events import Status
from serfd.protocol.serf.missing import REAPED_MAX
from serfd.sim.cluster import Cluster
from tests.sim.clusters import plain

LASTING = 12
AT_ONCE = 10
DAY = 120.0
ROW_SIZE_MAX = 100
"""Bytes of a missing member without tags and instances in a state exchange."""


@pytest.mark.parametrize(
    "count",
    [pytest.param(100, marks=pytest.mark.slow), pytest.param(3000, marks=pytest.mark.series)],
)
@pytest.mark.parametrize(("day", "kept"), [(DefaultSeconds(DAY), REAPED_MAX), (Seconds(DAY), 0)])
def test_it_keeps_the_latest_or_with_a_written_limit_none(count, day, kept):
    cluster = Cluster(LASTING, seed=1, config=replace(plain(), reconnect_timeout=day))
    lasting = {process.key: process.node.layer.missing for process in cluster.running}
    names = [f"spot{number}" for number in range(count)]

    def all_see(batch, status):
        return lambda: all(cluster.statuses(name, seen_by=lasting) == {status} for name in batch)

    for start in range(0, count, AT_ONCE):
        batch = names[start : start + AT_ONCE]
        for name in batch:
            cluster.start(name)
            cluster.join(name, "n0")
        cluster.run_until(all_see(batch, Status.ALIVE), 120, every=0.5)
        for name in batch:
            cluster.kill(name)
        cluster.run_until(all_see(batch, Status.FAILED), 120, every=0.5)
        cluster.check()  # every table is within its limit
        assert all(len(missing.reaped_names()) <= kept for missing in lasting.values())
    cluster.run(2 * DAY)
    versions = [missing.version for missing in lasting.values()]
    for missing in lasting.values():
        assert len(missing.by_name) == kept
        assert missing.by_name.keys() <= set(names[-kept - AT_ONCE :])
        assert len(missing.encoded()) <= kept * ROW_SIZE_MAX
    cluster.run(2 * DAY)
    assert [missing.version for missing in lasting.values()] == versions  # nothing is written
