"""A drain waits for exactly the members that read its service."""

import pytest

from serfd.features.services.drain.drains import Drains
from serfd.features.services.drain.feature import DrainFeature
from serfd.hooks import CommandError, DrainIncomplete
from serfd.protocol.wire.drain_messages import Apply, Outcome
from tests.features.services.drain.conftest import Balancer, Operator

pytestmark = pytest.mark.slow


def test_a_drain_ends_just_after_the_last_reader_plus_the_delay(site):
    web = site()
    fast = web.cluster.load(Balancer, on="n3")
    slow = web.cluster.load(Balancer, on="n4", seconds=3.37)
    drain = web.drain("n1", reason="deploy", delay=1.5)
    assert drain.is_open_after(2)
    assert drain.states[-1].text == "waiting for n4 (balancer: reloading)"
    state = drain.result()
    assert (state.confirmed, state.unconfirmed) == (("n3", "n4"), {})
    assert [each[1:] for each in fast.applied + slow.applied] == [("n1", ["n2"])] * 2
    assert 1.5 <= drain.ended_at - slow.applied[0][0] < 1.55
    assert web.maintenance("n1") == {"web": "deploy"}
    assert web.undrain("n1").result().confirmed == ("n3", "n4")
    assert slow.applied[1][2] == ["n1", "n2"]


@pytest.mark.parametrize("own_process", [False, True])
def test_a_file_confirms_after_its_wait_and_its_reload(site, tmp_path, own_process):
    web, loaded = site(), tmp_path / "loaded"
    reload = f"cp {tmp_path}/list-n3 {loaded}"
    web.file("n3", wait="4s", reload=reload, own_process=own_process)
    drain = web.drain("n1")
    assert drain.is_open_after(3.5)
    assert "list-n3 is about to be written" in drain.states[-1].waiting["n3"]
    drain.result(within=0.8)
    assert loaded.read_text().split() == ["n2"]
    web.undrain("n1").result()
    assert loaded.read_text().split() == ["n1", "n2"]


def test_a_reload_that_fails_is_named_and_waited_for(site, tmp_path):
    web, broken = site(), tmp_path / "broken"
    web.file("n3", reload=f"! cat {broken} 2>/dev/null")
    broken.write_text("bad line 7")
    with web.cluster.errors_allowed():
        with pytest.raises(DrainIncomplete, match=r"n3 .*reload failed.*line 7.*stays on"):
            web.drain("n1", timeout=2).result()
        assert web.maintenance("n1") == {"web": ""}
        again = web.drain("n1")
        assert again.is_open_after(3)
    broken.unlink()
    assert again.result().confirmed == ("n3",)


def test_a_drain_asks_only_the_readers_of_its_service(site, monkeypatch):
    asked = set()
    reply = Drains.reply

    def noted(drains, *question):
        asked.add(drains._context.node.name)
        return reply(drains, *question)

    monkeypatch.setattr(Drains, "reply", noted)
    web = site(size=12)
    web.cluster.load(Balancer, on="n3")
    other = web.cluster.load(Balancer, on="n4", service="db", seconds=1000)
    web.cluster.load(Balancer, on="n5", service="")
    web.cluster.load(Operator, on=web.cluster.names[2:])
    assert web.drain("n1").result(within=1).confirmed == ("n3", "n5")
    assert not other.applied
    assert asked - {"n1"} == {"n2", "n3", "n5"}


def test_a_reader_on_the_drained_node_counts_too(site):
    web = site()
    listed = web.file("n1")
    assert web.drain("n1").result().confirmed == ("n1",)
    assert listed() == ["n2"]


def test_a_reader_that_fails_during_the_wait_is_waited_for_until_it_is_back(site):
    web = site()
    web.cluster.load(Balancer, on="n3", seconds=2, starts_in=3)
    drain = web.drain("n1", timeout=600)
    web.cluster.fail("n3")
    assert drain.is_open_after(5)
    assert drain.states[-1].waiting == {"n3": "failed"}
    web.cluster.restart("n3")
    assert drain.result().confirmed == ("n3",)
    assert "plugin balancer is not running" in [each.waiting.get("n3") for each in drain.states]
    assert web.cluster.plugin("balancer", on="n3").applied


def test_a_reader_that_had_failed_before_is_named_but_not_waited_for(site):
    web = site()
    web.cluster.load(Balancer, on=["n3", "n4"])
    web.cluster.fail("n4")
    state = web.drain("n1").result(within=1)
    assert state.text == "confirmed by n3; did not wait for n4 (failed)"


def test_a_reader_that_appears_during_the_wait_is_waited_for_and_one_that_leaves_is_not(site):
    web = site()
    web.cluster.load(Balancer, on="n3", seconds=1000)
    drain = web.drain("n1")
    web.cluster.load(Balancer, on="n4", seconds=30)
    web.cluster.leave("n3")
    state = drain.result()
    assert (state.confirmed, state.unconfirmed) == (("n4",), {"n3": "it has left"})


def test_a_removed_reader_is_no_longer_asked_and_nobody_gets_an_event_of_that(site):
    web = site()
    updates = web.cluster.metrics.counters["serf.member.update"]
    web.cluster.load(Balancer, on="n3", seconds=1000)
    web.cluster.load(Balancer, on="n4", seconds=1000).end()
    web.cluster.unload("balancer", on="n3")
    web.cluster.run(2)
    assert web.cluster.metrics.counters["serf.member.update"] == updates
    assert web.drain("n1").result(within=1).text == "no member had to confirm"


def test_a_member_whose_tags_leave_no_room_is_named(site):
    web = site()
    web.cluster.update_tags("n3", a="x" * 505)
    assert list(web.drain("n1").result().unconfirmed) == ["n3"]


def test_an_exception_of_a_reader_is_shown_and_it_is_called_again(site):
    web = site()
    balancer = web.cluster.load(Balancer, on="n3")
    balancer.error = OSError("no socket")
    drain = web.drain("n1")
    with web.cluster.errors_allowed():
        assert drain.is_open_after(3)
    assert drain.states[-1].waiting == {"n3": "balancer: OSError: no socket"}
    balancer.error = None
    drain.result(within=1.5)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_readers_confirm_only_the_latest_change_on_a_lossy_network(site, seed):
    web = site(size=6, seed=seed)
    balancers = web.cluster.load(Balancer, on=["n3", "n4", "n5"])
    with web.cluster.simulation.lossy(0.2):
        for begin, healthy in [(web.drain, ["n2"]), (web.undrain, ["n1", "n2"])] * 3:
            for each in balancers:
                each.applied.clear()
            begin("n1").result()
            assert [each.applied[-1][2] for each in balancers] == [healthy] * 3


def test_cancelling_ends_the_wait_and_the_readers_work_but_not_maintenance(site):
    web = site()
    balancer = web.cluster.load(Balancer, on="n3", seconds=10)
    drain = web.drain("n1")
    web.cluster.run(1)
    drain.deferred.cancel()
    web.cluster.run(20)
    assert (web.maintenance("n1"), balancer.applied) == ({"web": ""}, [])


def test_a_drain_fails_if_somebody_ends_its_maintenance(site):
    web = site()
    drain = web.drain("n1", delay=10)
    web.cluster.run(1)
    web.agent("n1").registry.set_maintenance("web", enable=False)
    with pytest.raises(CommandError, match="was ended meanwhile"):
        drain.result(within=1)


def test_invalid_arguments_change_nothing(site):
    web = site()
    for options in ({"timeout": -1}, {"delay": float("nan")}, {"keep": -1}):
        with pytest.raises(ValueError, match="expected"):
            web.drain("n1", **options)
    with pytest.raises(LookupError, match="no instance 'db'"):
        web.drain("n1", "db")
    assert web.maintenance("n1") == {}


def test_a_reader_does_not_confirm_by_an_earlier_maintenance(site):
    web = site()
    web.cluster.load(Balancer, on="n2")
    web.drain("n1").result()
    reader, told = web.agent("n2")._agent, []
    later = Apply(1, reader.incarnation("n1") + 2, "web", is_withdrawn=True)
    readers = DrainFeature.of(reader).readers
    assert readers.ask("n1", later, told.append).why == "the change has not reached it"
    for enable in (False, True):
        web.cluster.run(1)
        assert not told
        web.agent("n1").registry.set_maintenance("web", enable=enable)
    web.cluster.run(1)
    assert told[-1].outcome is Outcome.APPLIED


@pytest.mark.parametrize(("allow_empty", "left"), [(True, []), (False, ["n1"])])
def test_a_forced_drain_of_an_isolated_node_waits_for_its_file_unless_that_is_kept(
    site, allow_empty, left
):
    web = site(size=2, webs=1)
    listed = web.file("n1", wait="2s", allow_empty=allow_empty)
    web.cluster.run(5)
    assert listed() == ["n1"]
    web.cluster.fail("n2")
    web.cluster.run(10)
    state = web.drain("n1", force=True).result(within=5)
    assert listed() == left
    assert (state.confirmed, state.unconfirmed["n1"]) == ((), "isolated: no other member answers")


def test_what_a_plugin_has_applied_while_its_node_was_isolated_is_applied_again(site):
    web = site(size=2, webs=1)
    balancer = web.cluster.load(Balancer, on="n1")
    web.cluster.fail("n2")
    web.cluster.run(10)
    drain = web.drain("n1", keep=0)
    assert drain.is_open_after(3)
    assert len(balancer.applied) == 1
    web.cluster.restart("n2")
    assert drain.result().confirmed == ("n1",)
    assert len(balancer.applied) == 2


def test_a_reason_that_several_readers_share_is_marked_as_that_of_each(site):
    web = site()
    web.cluster.load(Balancer, on=["n3", "n4"], seconds=5)
    drain = web.drain("n1")
    assert drain.is_open_after(3)
    assert drain.states[-1].text == "waiting for n3, n4 (each: balancer: reloading)"
