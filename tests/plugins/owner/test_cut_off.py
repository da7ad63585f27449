"""Without a quorum, a member that has lost several voters at once begins to hold nothing."""

import pytest

from tests.plugins.owner.resources import NODES, Programs, table

pytestmark = pytest.mark.slow


def three(serf_cluster, **settings):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", prefer=NODES, **settings)})
    cluster.run(60)
    assert programs.story() == "+db@n1"
    return cluster, programs


def test_a_standby_that_is_cut_off_starts_no_second_copy_and_says_why(serf_cluster):
    cluster, programs = three(serf_cluster)
    with cluster.partition("n2"):
        cluster.run(60)
        assert programs.problems("owner", "n2") == [
            "owner db has no holder: n2 has lost several voters at once, "
            "and one of them may be running it"
        ]
        cluster.reload("owner", on="n2", things={"db": table("db", prefer=NODES, timeout="9s")})
        cluster.run(30)
    assert programs.overlaps == []


def test_a_quorum_of_one_lets_it_start_and_the_holder_has_the_last_word(serf_cluster):
    cluster, programs = three(serf_cluster, quorum=1)
    with cluster.partition("n2"):
        cluster.run(60)
    cluster.run(60)
    assert programs.story() == "+db@n2 -db@n2 +db@n1"


def test_the_holder_goes_on_and_also_starts_again_after_a_reload(serf_cluster):
    cluster, programs = three(serf_cluster)
    for name in ("n2", "n3"):
        programs.crash(name)
    cluster.run(60)
    assert programs.story() == ""
    things = {"db": table("db", prefer=NODES, timeout="9s"), "ip": table("ip", follows="db")}
    cluster.reload("owner", on="n1", things=things)
    cluster.run(30)
    assert programs.running == {"db@n1", "ip@n1"}


def test_the_holder_goes_on_while_both_standbys_reboot(serf_cluster):
    cluster, programs = three(serf_cluster)
    for name in ("n2", "n3"):
        cluster.stop(name)
    cluster.run(60)
    for name in ("n2", "n3"):
        cluster.restart(name)
    cluster.run(60)
    assert (programs.running, programs.story()) == ({"db@n1"}, "")


def test_the_last_of_three_takes_over_once_the_dead_are_removed(serf_cluster):
    cluster, programs = three(serf_cluster)
    for name in ("n1", "n2"):
        programs.crash(name)
    cluster.run(60)
    assert programs.running == set()
    for name in ("n1", "n2"):
        cluster.plugin("owner", on="n3").agent.force_leave(name)
    cluster.run(20)
    assert programs.running == {"db@n3"}


def test_a_member_that_has_lost_the_others_one_by_one_takes_over(serf_cluster):
    cluster, programs = three(serf_cluster)
    for name in ("n1", "n2"):
        programs.crash(name)
        cluster.run(40)
    assert programs.running == {"db@n3"}


def test_a_smaller_site_takes_over_when_the_larger_one_is_lost(serf_cluster):
    """The site cannot tell that from a partition, so only a quorum keeps it from starting."""
    cluster = serf_cluster(5)
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", prefer=cluster.names)}, on=cluster.names)
    cluster.run(60)
    for name in ("n1", "n2", "n3"):
        programs.crash(name)
    cluster.run(60)
    assert programs.running == {"db@n4"}


def test_a_pair_fails_over_although_a_member_without_a_vote_dies_too(serf_cluster):
    cluster = serf_cluster(3)
    programs = Programs(cluster)
    programs.load("owner", {"db": table("db", prefer=NODES, tags={"role": "db"})})
    for name in ("n1", "n2"):
        cluster.plugin("owner", on=name).agent.update_tags({"role": "db"})
    cluster.run(60)
    for name in ("n1", "n3"):
        programs.crash(name)
    cluster.run(60)
    assert programs.running == {"db@n2"}
