"""How far ahead of the daemon a plugin's process ranks when memory runs out."""

import pytest

from serfd.system.subprocesses.oom_rank import adjustment_after

GIB = 1 << 30


@pytest.mark.parametrize(
    ("memory", "adjustment"), [(GIB // 4, 100), (4 * GIB, 32), (64 * GIB, 2), (2048 * GIB, 1)]
)
def test_the_lead_is_small_on_a_host_of_any_size(memory, adjustment):
    assert adjustment_after(0, memory=memory) == adjustment


@pytest.mark.parametrize(("of_daemon", "adjustment"), [(-900, -868), (500, 532), (990, 1000)])
def test_the_lead_is_added_to_the_daemons_own_adjustment(of_daemon, adjustment):
    assert adjustment_after(of_daemon, memory=4 * GIB) == adjustment
