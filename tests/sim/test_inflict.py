"""Each kind of fault, in a cluster that has no other."""

from random import Random

import pytest

from serfd.events import Status
from serfd.sim.cluster import Cluster
from serfd.sim.faults import Fault, Kind
from serfd.sim.inflict import inflict
from serfd.sim.seeded_run import KEYS
from serfd.sim.traffic import Traffic

pytestmark = pytest.mark.slow  # together they take several seconds


GONE = {Kind.CRASH: Status.FAILED, Kind.LEAVE: Status.LEFT}


@pytest.mark.parametrize("kind", Kind, ids=lambda kind: kind.name.lower())
def test_every_kind_of_fault_has_its_effect_and_ends(kind: Kind) -> None:
    cluster = Cluster(5, 1, keys=KEYS[:1])
    who = () if kind is Kind.LOSS else ("n2",)
    before = len(cluster.history)
    inflict(cluster, Fault(0.0, kind, who, lasts=12.0, much=0.3), Traffic(cluster, Random(1)))
    cluster.run(seconds=60)
    cluster.run(seconds=60)
    assert cluster.statuses("n2") == {GONE.get(kind, Status.ALIVE)}
    assert len(cluster.history) > before
    for process in cluster.running:
        assert (KEYS[0] in process.keyring.keys) == (kind is not Kind.NEW_KEY)
    assert cluster.disagreement is None
