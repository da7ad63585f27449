"""The missing members in a state exchange: what a peer sends, and what it cannot do."""

import msgspec
import pytest

from serfd.base.errors import WireError
from serfd.events import Service
from serfd.protocol.gossip.disputes import STREAMS_MAX
from serfd.protocol.serf import missing as missing_module
from serfd.protocol.serf.known_hosts import KnownHosts
from serfd.protocol.serf.missing import INSTANCES_MAX, LEAVES_MAX
from serfd.protocol.wire.maintenance_marks import with_mark
from serfd.protocol.wire.missing_messages import (
    SIZE_MAX,
    InstanceRow,
    LeaveRow,
    MemberRow,
    decode_missing,
    encode_missing,
)
from serfd.protocol.wire.serf_messages import encode_tags
from serfd.sim.cluster import Cluster


@pytest.fixture
def missing():
    cluster = Cluster(2, seed=1)
    layer = cluster.processes["n0"].node.layer
    layer.membership.clock.observe(100)
    return layer.missing


def row(name, ltime=5, **fields):
    return MemberRow(name, ltime, bytes([10, 0, 0, 9]), 7946, **fields)


def merge(missing, rows=(), leaves=()):
    list(missing.merge(encode_missing(rows, leaves)))
    return list(missing.by_name)


def test_a_cluster_that_misses_nobody_adds_nothing_to_a_state(missing):
    assert missing.encoded() == b""


@pytest.mark.slow
def test_a_node_that_is_cut_off_passes_on_none_of_the_failures_that_it_sees():
    cluster = Cluster(4, seed=1)
    missing = cluster.processes["n0"].node.layer.missing
    with cluster.partition({"n0"}):
        cluster.run_until(lambda: len(missing.by_name) == 3, 120)
        assert missing.encoded() == b""


def test_living_members_old_rows_and_times_ahead_of_the_clock_are_ignored(missing):
    missing.keeps_reaped = False
    rows = [row(b"n0"), row(b"n1"), row(b"old", age=1e6), row(b"x", 999), row(b"y" * 999)]
    assert merge(missing, [*rows, row(b"\xffgone")]) == ["\udcffgone"]


def test_only_the_latest_reaped_members_are_taken_and_no_peer_brings_the_others_back(missing):
    rows = [row(b"gone%d" % number, age=1e6 + number) for number in range(3000)]
    latest = {f"gone{number}" for number in range(missing_module.REAPED_MAX)}
    assert set(merge(missing, rows)) == set(missing.reaped_names()) == latest
    version = missing.version
    merge(missing, rows)
    assert missing.version == version


@pytest.mark.parametrize(("days", "names"), [(2, []), (29, []), (31, ["gone"])])
def test_an_expired_leave_does_nothing_but_end_an_absence(missing, days, names):
    merge(missing, leaves=[LeaveRow(b"gone", 5, days * 86_400.0)])
    assert not any([missing.has_left("gone"), missing.remembers("gone"), missing.leave_ages()])
    assert merge(missing, [row(b"gone", 5, age=40 * 86_400.0)]) == names


@pytest.mark.parametrize(("age", "is_known"), [(60.0, True), (1e6, False)])
def test_the_address_of_a_reaped_member_is_not_known(missing, age, is_known):
    merge(missing, [row(b"gone", age=age)])
    assert ("10.0.0.9" in KnownHosts(missing.members, missing)) is is_known


@pytest.mark.parametrize(("left_at", "names"), [(4, ["gone"]), (5, []), (6, [])])
@pytest.mark.parametrize("leave_is_first", [False, True])
def test_a_leave_ends_only_the_lives_up_to_its_time(missing, left_at, names, leave_is_first):
    steps = [{"rows": [row(b"gone", 5)]}, {"leaves": [LeaveRow(b"gone", left_at, 0.0)]}]
    for step in reversed(steps) if leave_is_first else steps:
        found = merge(missing, **step)
    assert found == names


def test_of_two_rows_about_one_life_the_younger_has_the_right_tags(missing):
    for meta, age in ((b"old", 90.0), (b"new", 10.0), (b"old", 90.0)):
        merge(missing, [row(b"gone", meta=meta, age=age)])
    assert missing.by_name["gone"].member.tags == {"role": "new"}


@pytest.mark.parametrize(
    ("ltime", "age", "away_for"),
    [(50, 40.0, 40), (49, 40.0, 5), (50, 500.0, 5)],
    ids=["the same absence", "an earlier Lamport time", "before the last join"],
)
def test_a_reboot_that_a_node_has_only_heard_of_gets_the_earliest_date(ltime, age, away_for):
    """The first row has waited in the socket of a paused node, so its age is too low."""
    cluster = Cluster(3, seed=1)
    layer = cluster.processes["n0"].node.layer
    layer.membership.clock.observe(100)
    cluster.pass_time(60)
    cluster.kill("n2")
    cluster.run_until(lambda: "n2" in layer.missing.by_name, 60)
    meta = with_mark(encode_tags({"health": "maint"}, protocol=4), "expected")
    merge(layer.missing, [row(b"n2", 50, meta=meta, age=5.0)])
    merge(layer.missing, [row(b"n2", ltime, meta=meta, age=age)])
    assert round(cluster.now - layer.missing.by_name["n2"].at) == away_for


def test_hearsay_does_not_revive_a_missing_member_that_nobody_has_seen_fail():
    cluster = Cluster(3, seed=1)
    cluster.pause("n2", 60)
    cluster.pass_time(20)
    cluster.kill("n1")
    layer = cluster.restart("n0", rejoin=False).node.layer
    cluster.start("n3")
    cluster.join("n0", "n3")
    merge(layer.missing, [row(b"n1", 1, is_presumed=True)])
    cluster.pass_time(41)
    cluster.join("n0", "n2")
    cluster.pass_time(10)
    assert [name for name in ("n1", "n2") if layer.members.get(name)] == ["n2"]


def test_many_missing_members_are_believed_at_once_if_only_tcp_reaches_them():
    cluster = Cluster(STREAMS_MAX + 4, seed=1)
    far = list(cluster.processes)
    layer = cluster.start("a").node.layer
    cluster.start("b")
    cluster.join("a", "b")
    cluster.pass_time(2)
    merge(layer.missing, [row(name.encode(), 1, is_presumed=True) for name in far])
    with cluster.cut(far, "ab", packets_only=True), cluster.cut("ab", far, packets_only=True):
        cluster.join("a", "n0")
        cluster.run_until(lambda: all(map(layer.members.get, far)), 1.2)
    assert not layer.missing.by_name


def test_a_member_that_fails_again_before_its_services_arrive_keeps_its_instances():
    cluster = Cluster(2, seed=1)
    layer = cluster.processes["n0"].node.layer
    merge(layer.missing, [row(b"n2", 1, instances=(InstanceRow("web", "web"),))])
    cluster.start("n2").node.layer.services.publish([Service(id="web", name="web")])
    cluster.join("n2", "n0")
    cluster.run_until(lambda: "n2" in layer.services.lacking, 5, every=0.0001)
    cluster.kill("n2")
    stored = {row.name: row for row in layer.missing.memory(0, with_present=True).present}
    assert [instance.id for instance in stored[b"n2"].instances] == ["web"]
    cluster.run_until(lambda: "n2" in layer.missing.by_name, 60)
    assert not layer.members.get("n2").services
    assert [service.id for service in layer.missing.by_name["n2"].member.services] == ["web"]


@pytest.mark.parametrize(("lag", "names"), [(1, []), (2, ["n1"])])
def test_a_force_leave_ends_a_failure_although_its_time_is_one_behind(lag, names):
    """Serf's clock does not move when a member leaves and returns without an intent."""
    cluster = Cluster(3, seed=1)
    missing = cluster.processes["n0"].node.layer.missing
    merge(missing, leaves=[LeaveRow(b"n1", 20, 0.0)])
    cluster.kill("n1")
    cluster.run_until(lambda: "n1" in missing.by_name, 60)
    missing.leave_intent("n1", missing.by_name["n1"].ltime - lag)
    assert list(missing.by_name) == names


@pytest.mark.slow
@pytest.mark.parametrize("is_forced_out", [False, True])
def test_a_side_that_has_missed_a_members_return_does_not_end_its_failure(is_forced_out):
    cluster = Cluster(5, seed=1)
    if is_forced_out:
        cluster.kill("n1")
        cluster.pass_time(40)
        cluster.force_leave("n0", "n1")
    else:
        cluster.leave("n1")
    cluster.pass_time(15)
    with cluster.partition({"n2", "n3"}):
        cluster.restart("n1", rejoin=False)
        cluster.join("n1", "n0")
        cluster.pass_time(40)
        cluster.kill("n1")
        cluster.pass_time(60)
    cluster.pass_time(200)
    assert [list(each.node.layer.missing.by_name) for each in cluster.running] == [["n1"]] * 4


@pytest.mark.slow
def test_a_prune_that_arrives_late_does_not_end_the_members_next_failure():
    cluster = Cluster(4, seed=2)
    cluster.kill("n1")
    cluster.pass_time(25)
    with cluster.partition({"n3"}):
        cluster.force_leave("n0", "n1", prune=True)
        cluster.pass_time(0.2)
        cluster.pause("n2", 110)  # with the intent in its queue
        cluster.pass_time(12)
    cluster.restart("n1", rejoin=False)
    cluster.join("n3", "n1")
    cluster.pass_time(10)
    cluster.kill("n1")
    cluster.pass_time(280)
    assert [list(each.node.layer.missing.by_name) for each in cluster.running] == [["n1"]] * 3


def test_an_invalid_row_or_an_unknown_field_costs_no_other_row():
    newer = {**msgspec.to_builtins(row(b"a"), builtin_types=(bytes,)), "colour": "red"}
    data = msgspec.msgpack.encode({"missing": [{"name": 7}, newer], "left": [[]], "more": 1})
    assert decode_missing(data) == ([row(b"a")], [])
    for wrong in (b"\xc1", b"\x90", bytes(3 * SIZE_MAX)):
        with pytest.raises(WireError):
            decode_missing(wrong)


@pytest.mark.slow
def test_what_peers_send_stays_within_the_limits(missing):
    instances = tuple(InstanceRow(str(number), "web") for number in range(200))
    for number in range(100):
        merge(missing, [row(b"m%d" % number, instances=instances)])
    assert len(missing.by_name) == 100
    assert sum(len(it.member.services) for it in missing.by_name.values()) <= INSTANCES_MAX
    assert SIZE_MAX / 2 < len(missing.encoded()) <= SIZE_MAX + 64
    leaves = [LeaveRow(b"l%d" % number, 5, float(number)) for number in range(LEAVES_MAX + 50)]
    merge(missing, leaves=leaves)
    version = missing.version
    merge(missing, leaves=leaves[1:])
    assert missing.version == version


def test_only_a_force_leave_moves_the_clock_up_to_an_absence_that_is_ahead_of_it():
    cluster = Cluster(2, seed=1)
    node = cluster.processes["n0"].node
    clock, missing = node.layer.membership.clock, node.layer.missing
    before = clock.time
    assert (merge(missing, [row(b"gone", before + 9)]), clock.time) == (["gone"], before)
    node.force_leave(cluster.now, "gone")
    assert (list(missing.by_name), clock.time) == ([], before + 10)
