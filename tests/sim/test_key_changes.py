"""A key change succeeds only if every living member has answered."""

from base64 import b64encode

from serfd.events import Status
from serfd.protocol.serf.keys import INSTALL
from tests.sim.clusters import make

OLD = bytes(range(32))
NEW = b64encode(bytes(32)).decode()


def test_the_answer_of_a_leaving_member_does_not_stand_in_for_a_silent_one() -> None:
    cluster = make(4, 1, keys=[OLD])
    cluster.run(5)
    cluster.pause("n2", 4.0)
    cluster.leave("n3")
    cluster.run_until(
        lambda: cluster.statuses("n3", seen_by=["n0"]) != {Status.ALIVE}, 1, every=1e-4
    )
    change = cluster.change_keys("n0", INSTALL, NEW)
    cluster.run_until(lambda: change.finished_at, 4.0)
    assert len(cluster.processes["n2"].keyring) == 1
    assert change.result.error == "3/4 nodes reported success"


def test_a_change_that_has_waited_its_turn_awaits_a_member_that_joined_meanwhile() -> None:
    cluster = make(3, 1, keys=[OLD])
    cluster.run(5)
    cluster.pause("n2", 1.0)
    cluster.change_keys("n0", INSTALL, NEW)
    second = cluster.change_keys("n0", INSTALL, b64encode(bytes(16)).decode())
    cluster.run(0.1)
    cluster.start("n3")
    cluster.join("n3", "n0")
    cluster.run(0.5)
    cluster.pause("n3", 5.0)
    cluster.run_until(lambda: second.finished_at, 5.0)
    assert second.result.error == "3/4 nodes reported success"
