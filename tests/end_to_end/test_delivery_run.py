"""Five real daemons keep each accepted event, and call those of `once` in order, through faults.

They have the settings of `serfctl init`, a plugin with `once`, a durable script with `once`, and a
durable plugin without it. By default they suffer one rolling restart, one kill, one cut and one
period of loss. For a longer run with longer faults, and with another seed:

    export SERFD_DELIVERY_MINUTES=15 SERFD_DELIVERY_SEED=7
    .venv/bin/pytest -s tests/end_to_end/test_delivery_run.py

A seed repeats the faults and the events, though not their timing.
"""

import os
from contextlib import closing, suppress

import pytest

from tests.end_to_end import delivery_judges
from tests.end_to_end.delivery_cluster import Cluster
from tests.end_to_end.processes import until

pytestmark = [pytest.mark.daemon, pytest.mark.long]

MINUTES = float(os.environ.get("SERFD_DELIVERY_MINUTES", "0"))
SEED = int(os.environ.get("SERFD_DELIVERY_SEED", "1"))
BACKLOG_MAX = 120.0
"""Seconds from the last event until all must have been handled."""


@pytest.mark.parametrize("old", [(), ("n2", "n4")], ids=["upgraded", "mixed"])
def test_no_call_is_lost_repeated_or_out_of_order_without_a_cause(tmp_path, old):
    with closing(Cluster(tmp_path, SEED, old)) as cluster:
        cluster.start()
        cluster.suffer(MINUTES * 60)
        cluster.finish()
        with suppress(AssertionError):  # the judges say what is missing
            until(
                "all events are handled",
                lambda: all(it.cause for it in delivery_judges.lost(cluster.history())),
                limit=BACKLOG_MAX,
            )
        history = cluster.history()

    print(f"seed {SEED}; logs: {tmp_path}\n{delivery_judges.report(history)}")
    assert [it for it in delivery_judges.judge(history) if not it.cause] == []
