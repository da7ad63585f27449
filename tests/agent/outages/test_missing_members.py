"""A member stays missing across restarts of the others, until it is back or is given up."""

import json

import pytest

from serfd.agent.outages.presence import RESTART_TIME
from serfd.agent.outages.rules import GRACE
from serfd.protocol.serf import missing
from tests.agent.outages.conftest import SHOP_ON_N3, Follower

pytestmark = pytest.mark.slow

OTHERS = ("n1", "n2", "n4")


@pytest.mark.parametrize("settings", [{}, {"state_dir": ""}], ids=["stored", "not stored"])
def test_a_rolling_restart_forgets_no_failed_member(shop, settings):
    shop = shop(**settings)
    shop.cluster.fail("n3")
    since = shop.agent("n1").member("n3").since
    shop.cluster.run(RESTART_TIME)
    for name in OTHERS:
        shop.cluster.restart(name)
        assert shop.down(name) == SHOP_ON_N3
    assert shop.agent("n1").member("n3") is None  # as in Serf
    for each in shop.agent("n1").outages():
        assert not each.is_pending
        assert each.kind == "service" or each.since == pytest.approx(since, abs=2)
    lines = shop.status()[0]
    assert lines[-2].startswith("Failed: n3")
    assert lines[-1] == "Services: shop: 0 of 1 healthy; critical: n3"
    shop.cluster.restart("n3")
    shop.cluster.set_service("n3", "shop")
    assert [shop.down(name) for name in OTHERS] == [set()] * 3


def test_a_member_that_joins_later_learns_who_is_missing(shop):
    shop = shop()
    shop.cluster.fail("n3")
    shop.cluster.join("n5")
    shop.cluster.load(Follower, on="n5")
    assert shop.down("n5") == SHOP_ON_N3


@pytest.mark.parametrize("fails_first", [True, False], ids=["before", "in the cut"])
def test_a_power_cut_of_all_forgets_no_member(shop, fails_first):
    shop = shop()
    if fails_first:
        shop.cluster.fail("n3")
        shop.cluster.run(2)
    else:
        shop.crash("n3")
    shop.crash(*OTHERS)
    shop.cluster.run(600)
    shop.boot(*OTHERS)
    shop.cluster.run(GRACE + 1)
    for name in OTHERS:
        assert shop.follower(name).ever_alerted() | shop.down(name) == SHOP_ON_N3
        assert not any(each.is_pending for each in shop.agent(name).outages())


@pytest.mark.parametrize("prune", [False, True])
def test_force_leave_ends_it_for_a_remembered_member_and_on_a_node_that_was_down(shop, prune):
    shop = shop()
    shop.cluster.fail("n3")
    shop.cluster.restart("n1")
    shop.cluster.restart("n2")
    shop.cluster.stop("n4")
    shop.agent("n1").force_leave("n3", prune=prune)
    shop.cluster.run(30)
    assert shop.down("n1") == shop.down("n2") == {("member", "n4", "", "")}
    shop.crash("n1", "n2")  # so that only their files know of it
    shop.boot("n1", "n2", "n4")
    shop.cluster.run(120)
    assert [shop.down(name) for name in OTHERS] == [set()] * 3
    assert not SHOP_ON_N3 & shop.follower("n4").ever_alerted()


def test_a_leave_while_this_node_was_down_is_no_absence(shop):
    shop = shop()
    shop.cluster.stop("n4")
    shop.cluster.leave("n3")
    shop.cluster.restart("n1")
    shop.cluster.restart("n2")
    shop.cluster.restart("n4")
    shop.cluster.run(120)
    assert [shop.down(name) for name in OTHERS] == [set()] * 3


def test_an_old_leave_does_not_excuse_a_later_crash(shop):
    shop = shop()
    shop.cluster.leave("n3")
    shop.cluster.run(2)
    shop.cluster.stop("n4")
    shop.cluster.restart("n3")
    shop.cluster.set_service("n3", "shop", port=8080)
    shop.cluster.fail("n3")
    shop.cluster.restart("n4")
    shop.cluster.run(120)
    assert [shop.down(name) for name in OTHERS] == [SHOP_ON_N3] * 3


def test_reconnect_timeout_counts_from_the_failure_whoever_restarts(shop):
    shop = shop(reconnect_timeout="5m")
    shop.cluster.fail("n3")
    shop.cluster.run(200)
    for name in OTHERS:
        shop.cluster.restart(name)
    assert shop.down() == SHOP_ON_N3
    shop.cluster.run(120)
    assert [shop.down(name) for name in OTHERS] == [set()] * 3


def test_members_that_were_last_seen_before_reconnect_timeout_are_not_missed(shop):
    shop = shop(reconnect_timeout="5m")
    shop.crash("n3", *OTHERS)
    shop.cluster.run(400)
    shop.boot(*OTHERS)
    assert [shop.down(name) for name in OTHERS] == [set()] * 3


def test_the_file_is_written_for_a_new_instance_but_not_for_a_change_of_health(shop, tmp_path):
    shop, file = shop(state_dir=str(tmp_path)), tmp_path / "members.json"
    before = file.read_bytes()
    assert json.loads(before)["version"] == 1
    shop.cluster.set_service("n3", "shop", "critical")
    shop.cluster.update_tags("n3", load="3")
    shop.cluster.run(60)
    assert file.read_bytes() == before
    shop.cluster.set_service("n3", "cart", port=81)
    shop.cluster.run(2)
    assert b'"cart"' in file.read_bytes()


def test_a_file_whose_date_is_too_old_is_kept_as_a_copy(shop, tmp_path, caplog):
    shop = shop(2, owner="n2", state_dir=tmp_path)
    shop.cluster.fail("n2")
    shop.cluster.stop("n1")
    stored = json.loads((tmp_path / "members.json").read_text())
    stored["state"]["written"] -= 365 * 86400
    (tmp_path / "members.json").write_text(json.dumps(stored))
    shop.cluster.restart("n1")
    assert json.loads((tmp_path / "members.json.outdated").read_text()) == stored
    assert "more than reconnect_timeout" in caplog.text


def test_tags_that_are_too_long_are_forgotten_but_not_their_instances(shop, monkeypatch):
    monkeypatch.setattr(missing, "ALL_LABELS_MAX", missing.LABELS_MAX + 100)
    shop = shop(5)
    shop.cluster.set_service("n3", "shop", tags=["x" * 100])
    shop.cluster.set_service("n4", "shop", tags=["short"])
    shop.cluster.set_service("n4", "long", tags=["x" * 200] * 3, meta={"key": "x" * 430})
    shop.cluster.fail("n3")
    shop.cluster.fail("n4")
    shop.cluster.restart("n1")
    members = shop.agent("n1").missing_members()
    found = {(it.name, each.id): each.tags for it in members for each in it.services}
    assert found == {("n3", "shop"): (), ("n4", "long"): (), ("n4", "shop"): ("short",)}
