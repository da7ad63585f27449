"""Definitions of services reach every member, whoever has to be asked for them."""

from random import Random

import pytest
from msgspec.structs import replace

from serfd.agent.problem_list import ProblemList
from serfd.base.errors import CommandError
from serfd.config.settings import Config
from serfd.events import HEALTHS, SERVICES_TAG, MemberEvent, Status, Trust
from serfd.protocol.serf import service_fetches, service_store
from serfd.protocol.serf.services import WAIT_MAX
from serfd.protocol.wire import service_messages as wire
from serfd.protocol.wire.swim_messages import Ack, encode
from serfd.sim.cluster import Cluster
from tests.sim.clusters import make
from tests.sim.services import API, WEB, publish, seen, spread


@pytest.fixture(autouse=True)
def silent_nodes():
    """These tests read the log."""


def served(cluster):
    return [
        each.node.metrics.counters.get("services.fetches.served", 0) for each in cluster.running
    ]


def only_acks(process):
    """Let a node treat fetches as Serf does."""
    exchanges = process.machine.exchanges
    exchanges._answer_fetch = lambda it, _: exchanges._write(it, encode(Ack(0)))
    process.node.layer.services.fetches._due = lambda: None


def hangs_up(process, monkeypatch):
    monkeypatch.setattr(process.machine.exchanges, "_answer_fetch", lambda *_: None)


def newcomer(cluster, via="n0"):
    cluster.config = replace(cluster.config, retry_join=("somewhere",))
    node = cluster.start("new").node
    cluster.join("new", via)
    return node


def test_the_largest_definitions_reach_everybody_with_each_health():
    cluster = make(3, 1, keys=[bytes(16)])
    many = [replace(WEB, id=f"w{n}", tags=("x" * 2020,), health=HEALTHS[n % 4]) for n in range(256)]
    spread(cluster, "n0", *many)
    assert len(wire.encode_definitions(many)) > 520_000
    spread(cluster, "n0")
    assert cluster.processes["n1"].node.member("n0").tags == {}


@pytest.mark.parametrize(
    ("config", "services", "why"),
    [
        (Config(), [replace(WEB, id=str(n)) for n in range(257)], "at most 256 instances"),
        (Config(), [replace(WEB, tags=("x" * 65_536,))], "at most 65,472"),
        (Config(), [replace(WEB, id=str(n), tags=("x" * 60_000,)) for n in range(9)], "524,288"),
        (Config(), [WEB, WEB], "same id"),
        (Config(tags={"a": "x" * 480}), [WEB], "shorten them by 6 bytes"),
        (Config(protocol=2), [WEB], "protocol 2"),
    ],
)
def test_a_refusal_names_the_cause_and_changes_nothing(config, services, why):
    cluster = Cluster(1, 1, config=config)
    result = publish(cluster, "n0", *services).result
    assert isinstance(result, CommandError)
    assert why in str(result)
    assert seen(cluster, "n0", "n0") == ()


def test_tags_can_neither_remove_nor_crowd_out_the_announcement():
    cluster = make(2, 1)
    spread(cluster, "n0", WEB)
    assert cluster.processes["n0"].node.tags == {}
    too_long = cluster.update_tags("n0", {"a": "x" * 480})
    cluster.update_tags("n0", {SERVICES_TAG: "other"})
    cluster.run(1)
    assert isinstance(too_long.result, CommandError)
    assert seen(cluster, "n0", "n1") == (WEB,)


@pytest.mark.slow
def test_health_identical_hosts_and_idle_time_need_no_fetch():
    cluster = make(4, 1)
    spread(cluster, "n0", WEB, API)
    spread(cluster, "n1", WEB, API)
    assert seen(cluster, "n0", "n3") is seen(cluster, "n1", "n3")
    spread(cluster, "n1", WEB, replace(API, health="critical"))
    cluster.run(60)
    assert seen(cluster, "n0", "n3") == (WEB, API)
    assert served(cluster) == [3, 0, 0, 0]


@pytest.mark.parametrize("count", [20, 256])
def test_a_change_sends_and_decodes_only_the_instance_that_has_changed(count, monkeypatch):
    cluster, rng, sizes = make(2, 1), Random(1), []
    many = [replace(WEB, id=f"w{n}", tags=(rng.randbytes(300).hex(),)) for n in range(count)]
    spread(cluster, "n0", *many)
    before, services = seen(cluster, "n0", "n1"), cluster.processes["n0"].node.layer.services
    honest = services.answer
    monkeypatch.setattr(services, "answer", lambda it: sizes.append(len(honest(it))) or honest(it))
    spread(cluster, "n0", *many[1:9], replace(many[9], port=81), *many[10:])
    assert 300 < sum(sizes) < 1000
    assert seen(cluster, "n0", "n1")[-1] is before[-1]


def test_a_member_that_has_missed_many_changes_gets_all_instances():
    cluster = make(2, 1)
    many = [replace(WEB, id=f"w{n}") for n in range(50)]
    spread(cluster, "n0", *many)
    with cluster.network.without_streams("n0"):
        for port in range(service_store.UNUSED_MAX + 2):
            publish(cluster, "n0", *many, replace(API, port=port))
    spread(cluster, "n0", *many, API, limit=10)


def test_updates_show_the_services_before_and_after():
    cluster, events = make(2, 1), []
    cluster.processes["n1"].listeners.append(events.append)
    spread(cluster, "n0", WEB)
    spread(cluster, "n0", sick := replace(WEB, health="critical"))
    updates = [each for each in events if isinstance(each, MemberEvent)]
    assert [(each.before[0].services, each.members[0].services) for each in updates] == [
        ((), ()), ((), (WEB,)), ((WEB,), (sick,)),
    ]  # fmt: skip


def test_the_previous_services_stay_until_the_new_ones_arrive(monkeypatch, caplog):
    cluster = make(2, 1)
    spread(cluster, "n0", WEB)
    hangs_up(cluster.processes["n0"], monkeypatch)
    publish(cluster, "n0", API)
    cluster.pass_time(20)
    assert seen(cluster, "n0", "n1") == (WEB,)
    assert cluster.processes["n1"].node.trust
    assert "Cannot fetch the services of" in caplog.text
    monkeypatch.undo()
    spread(cluster, "n0", API, limit=service_fetches.PAUSE_MAX)


def healths(cluster, name, by):
    return [each.health for each in seen(cluster, name, by)]


@pytest.mark.parametrize("after", [0.5, 60])
def test_an_instance_is_withdrawn_and_offered_again_while_definitions_cannot_be_fetched(after):
    cluster, events = make(3, 1), []
    spread(cluster, "n0", WEB)
    with cluster.network.without_streams("n0"):
        publish(cluster, "n0", API, WEB)
        cluster.pass_time(after)
        assert seen(cluster, "n0", "n1") == (WEB,)
        cluster.processes["n1"].listeners.append(events.append)
        for health in ("critical", "passing"):
            publish(cluster, "n0", API, replace(WEB, health=health))
            cluster.pass_time(0.3 if health == "critical" else WAIT_MAX)
            assert healths(cluster, "n0", "n1") == [health]
            assert events[-1].members[0].services[0].health == health


def test_a_new_instance_that_starts_as_critical_withdraws_no_other_before_the_deadline():
    cluster = make(3, 1)
    spread(cluster, "n0", WEB)
    with cluster.network.without_streams("n0"):
        # Further changes do not put the deadline off.
        for port in range(1, 10):
            publish(cluster, "n0", replace(API, port=port, health="critical"), WEB)
            cluster.pass_time(WAIT_MAX / 10)
            assert healths(cluster, "n0", "n1") == ["passing"]
        cluster.pass_time(WAIT_MAX / 5)
        assert healths(cluster, "n0", "n1") == ["critical"]
    spread(cluster, "n0", API, WEB, limit=15)


def test_a_withdrawn_instance_that_was_removed_is_not_offered_again():
    cluster = make(3, 1)
    spread(cluster, "n0", replace(WEB, health="maint"), API)
    with cluster.network.without_streams("n0"):
        publish(cluster, "n0", API)
        cluster.pass_time(3 * WAIT_MAX)
        assert healths(cluster, "n0", "n1") == ["maint", "passing"]


@pytest.mark.parametrize("size", [1, 3])
def test_a_member_whose_streams_hang_delays_a_newcomer_only_until_the_deadline(size):
    cluster = make(size, 1)
    node = newcomer(cluster)
    publish(cluster, "n0", WEB)
    cluster.run_until(lambda: node.member_count > 1, 1, every=0.0001)
    with cluster.network.without_streams("n0"):
        for process in cluster.running[1:-1]:
            only_acks(process)
        publish(cluster, "n0", API)
        cluster.pass_time(WAIT_MAX - 1)
        assert node.trust is Trust.FETCHING
        cluster.run_until(lambda: node.trust, 1.5)


@pytest.mark.parametrize("outage", [20, 100])
def test_a_newcomer_distrusts_its_view_until_any_member_has_sent_the_services(outage, monkeypatch):
    cluster = make(2, 1)
    spread(cluster, "n0", WEB)
    for process in cluster.running:
        hangs_up(process, monkeypatch)
    node = newcomer(cluster)
    cluster.pass_time(outage)
    assert node.trust is Trust.FETCHING
    monkeypatch.undo()
    hangs_up(cluster.processes["n0"], monkeypatch)
    cluster.run_until(lambda: node.trust, 60)
    assert node.member("n0").services == (WEB,)


def test_a_newcomer_also_waits_for_services_of_which_it_learns_meanwhile(monkeypatch):
    cluster = make(2, 1)
    for process in cluster.running:
        hangs_up(process, monkeypatch)
    publish(cluster, "n0", WEB)
    node = newcomer(cluster)
    cluster.run_until(lambda: node.trust is Trust.FETCHING, 5)
    publish(cluster, "n1", API)
    cluster.pass_time(1)
    publish(cluster, "n0")
    cluster.pass_time(1)
    assert node.trust is Trust.FETCHING


@pytest.mark.parametrize("owner", ["is no serfd", "is unreachable for all", "dies"])
def test_services_that_nobody_has_do_not_withhold_trust_for_ever(owner, monkeypatch):
    cluster = make(2, 1)
    if owner == "is no serfd":
        only_acks(cluster.processes["n0"])
    else:
        hangs_up(cluster.processes["n0"], monkeypatch)
    if owner != "is unreachable for all":
        only_acks(cluster.processes["n1"])
    publish(cluster, "n0", WEB)
    node = newcomer(cluster)
    cluster.pass_time(1)
    assert node.trust is Trust.FETCHING
    if owner == "dies":
        cluster.kill("n0")
    cluster.run_until(lambda: node.trust, 10)


@pytest.mark.slow
def test_a_member_that_changes_faster_than_a_fetch_takes_is_followed():
    cluster = make(2, 1, latency=0.05)
    for port in range(1, 101):
        publish(cluster, "n0", replace(WEB, port=port))
        cluster.run(0.04)
    assert seen(cluster, "n0", "n1")[0].port > 80
    spread(cluster, "n0", replace(WEB, port=100))


def test_a_full_catalog_takes_more_once_there_is_room(monkeypatch, caplog):
    monkeypatch.setattr(service_store, "MEMORY_MAX", 1000)
    cluster = make(3, 1)
    spread(cluster, "n0", WEB)
    publish(cluster, "n1", API)
    cluster.pass_time(5)
    assert seen(cluster, "n1", "n2") == ()
    assert "No room for the services of" in caplog.text
    spread(cluster, "n0")
    spread(cluster, "n1", API, limit=service_fetches.PAUSE_MAX)


def test_a_newcomer_serves_what_fits_and_names_the_limit(monkeypatch, caplog):
    cluster = make(4, 1)
    for number in range(4):
        spread(cluster, f"n{number}", replace(WEB, port=8000 + number))
    monkeypatch.setattr(service_store, "MEMORY_MAX", 1000)
    node = newcomer(cluster)
    cluster.run_until(lambda: node.trust, WAIT_MAX / 2)
    cluster.pass_time(2 * WAIT_MAX)
    assert sum(bool(node.member(f"n{number}").services) for number in range(4)) == 1
    (problem,) = ProblemList(node, 7946, int).current([])
    assert "limit of memory: the services of 3 members are missing" in problem.cause
    assert "is TCP" not in caplog.text


def test_a_full_catalog_follows_the_members_that_it_has(monkeypatch):
    cluster = make(2, 1)
    spread(cluster, "n0", WEB, API)
    store = cluster.processes["n1"].node.layer.services._store
    monkeypatch.setattr(service_store, "MEMORY_MAX", store._cost)
    spread(cluster, "n0", API)


def test_a_verdict_after_the_farewell_does_not_bring_the_node_back():
    cluster = make(2, 1)
    spread(cluster, "n0", WEB)
    cluster.leave("n0")
    cluster.run_until(lambda: cluster.statuses("n0") == {Status.LEFT}, 5)
    publish(cluster, "n0", API)
    cluster.run(1)
    assert cluster.statuses("n0") == {Status.LEFT}


@pytest.mark.slow
def test_damaged_answers_are_never_shown(monkeypatch):
    cluster, rng = make(2, 1), Random(1)
    services = cluster.processes["n0"].node.layer.services
    honest = services.answer

    def answer(request):
        data = bytearray(honest(request))
        if rng.random() < 0.6:
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        return bytes(data)

    monkeypatch.setattr(services, "answer", answer)
    for port in range(40):
        spread(cluster, "n0", replace(WEB, port=port), limit=10)
    assert served(cluster)[0] > 60


def test_an_invalid_instance_is_fetched_once_and_hides_no_other(monkeypatch, caplog):
    cluster = make(2, 1)
    critical = replace(API, health="critical")
    with monkeypatch.context() as only_for_n0:
        only_for_n0.setattr(wire, "decode_row", lambda *_: WEB)
        publish(cluster, "n0", replace(WEB, name="web\nserver other"), critical)
    cluster.pass_time(10)
    assert (seen(cluster, "n0", "n1"), served(cluster)) == ((critical,), [1, 0])
    assert "not printable" in caplog.text


@pytest.mark.slow
def test_in_a_large_cluster_the_members_share_the_work_and_fetch_in_batches():
    cluster = make(48, 1)
    cluster.pass_time(3)
    spread(cluster, "n7", WEB)
    assert max(served(cluster)) <= 16
    old, new = cluster.running[::2], cluster.running[1::2]
    for process in old:
        only_acks(process)
    for process in new:
        publish(cluster, process.key, replace(API, id=process.key))
    cluster.pass_time(4)
    before, node = sum(served(cluster)), newcomer(cluster, via=old[0].key)
    cluster.run_until(lambda: node.trust, 1)
    assert sum(served(cluster)) - before <= 3
    for reader in (node, *(each.node for each in new)):
        assert [reader.member(it.key).services[0].id for it in new] == [it.key for it in new]
