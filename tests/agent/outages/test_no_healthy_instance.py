"""An expected service without a healthy instance is down, unless planned work explains that."""

import json

import pytest

from serfd.agent.outages.outage import DOWN_TAG
from serfd.agent.outages.presence import RESTART_TIME
from serfd.agent.outages.rules import STARTING_TIME, Expected, OutageRules
from serfd.agent.view.catalog import Catalog
from serfd.events import Member, Service, Status
from serfd.protocol.serf.missing import Missing
from tests.agent.outages.expectations import SETTLED, SHOP, configure, slow, unmet
from tests.agent.outages.presence import LIMIT, NODE

STEP = RESTART_TIME + 5


def play(story, expected, *, step=STEP):
    """Return the verdicts after steps such as `n2 rebooting passing`, with three healthy members.

    The story begins with n1 to n3, each with a passing instance.
    """
    rules, living, missing, now = OutageRules(Catalog(), grace=0.0), {}, {}, 0.0
    rules.recount(Catalog(), [], now, ["web"])
    verdicts = []
    for name, *words in map(str.split, f"n1 passing, n2 passing, n3 passing, {story}".split(",")):
        if name == "wait":
            now += LIMIT
        else:
            tags, unattended = NODE[next((each for each in words if each in NODE), "")]
            tags = tags | ({DOWN_TAG + "web": "1"} if "failed-deploy" in words else {})
            healths = [each for each in words if each in ("passing", "critical", "maint")]
            services = tuple(Service(id="web", name="web", health=it) for it in healths)
            status = Status.FAILED if "missing" in words else Status.ALIVE
            new = Member(name, bytes(4), 1, tags, status, bytes(6), 0.0, services, unattended)
            old = living.pop(name, None)
            missing.pop(name, None)
            if status is Status.ALIVE:
                living[name] = new
            else:
                missing[name] = Missing(new, b"", 1, now)
            rules.replace(old, living.get(name), now)
        for at in now, now + step:
            verdict = rules.verdict(missing.values(), at, LIMIT, Expected({"web": expected}))
        verdicts.append(verdict)
        now += step
    return verdicts


def is_down(verdict):
    return any(each.kind == "service" and not each.is_pending for each in verdict.outages)


@pytest.mark.parametrize(
    ("story", "expected", "down"),
    [
        # Planned work must take the last instance, and cover the number.
        ("n1 maint, n2 maint, n3 maint", 3, False),
        ("n1 taken-out passing, n2 maint, n3 missing rebooting passing", 3, False),
        ("n1, n2, n3 maint", 1, False),
        ("n1, n2 maint, n3 maint", 3, True),
        ("n1 maint, n2, n3", 3, True),
        ("n1 maint, n2, n3", 1, True),
        ("n1 maint, n2, n3 maint, n3", 1, False),
        ("n1 maint, n2, n3 maint, n3, wait", 1, True),
        ("n1 maint, n2, n3 rebooting passing, n3 missing rebooting, wait", 1, True),
        # A failed deploy is not planned work.
        ("n1, n2, n3 maint, n3 maint failed-deploy", 1, True),
        ("n1, n2, n3 maint, n3 failed-deploy", 1, True),
        ("n1, n2, n3 maint, n3 missing maint failed-deploy", 1, True),
        ("n1 maint failed-deploy, n2 maint, n3 maint", 3, True),
        ("n1 maint failed-deploy, n2 maint, n3 maint", 2, False),
        # What is down stays down,
        ("n1, n2, n3 critical, n3 rebooting critical, n3 missing rebooting critical", 1, True),
        ("n1, n2, n3 critical, n3 rebooting critical, n3 maint", 1, True),
        ("n1, n2, n3 critical, n3 maint failed-deploy", 1, True),
        ("n1 maint, n2, n3, n1 taken-out maint", 1, True),
        ("n1, n2 critical, n3 maint, n2 rebooting critical", 2, True),
        # until it serves again, or a person takes it out.
        ("n1 maint, n2, n3, n1 passing", 3, False),
        ("n1, n2, n3 critical, n3 maint", 1, False),
        ("n1, n2, n3, n3 taken-out", 1, False),
        ("n1, n2 critical, n3 maint, n2 maint", 2, False),
        ("n1, n2, n3 maint, n3 maint failed-deploy, n3 maint", 1, False),
        ("n1, n2, n3 maint, n3 maint failed-deploy, n3 taken-out maint failed-deploy", 1, False),
    ],
)
def test_only_planned_work_excuses_a_service_without_a_healthy_instance(story, expected, down):
    assert is_down(play(story, expected)[-1]) == down


def test_the_last_instance_still_has_its_time_to_restart():
    assert not any(map(is_down, play("n1 maint, n2, n3, n3 passing", 3, step=RESTART_TIME - 1)))


@pytest.mark.parametrize(
    ("story", "cause", "due_to"),
    [
        ("n3", "2 of 3 expected instances; n3 has lost an instance", ""),
        ("n3 critical, n3", "2 of 3 expected instances; n3 has lost an instance", ""),
        ("n2, n3", "1 of 3 expected instances; n2, n3 have lost instances", ""),
        ("n3, n4 passing, n2", "2 of 3 expected instances; n2 has lost an instance", ""),
        ("n3 missing passing", "2 of 3 expected instances", "member n3"),
        ("n3, n2 missing passing", "1 of 3 expected instances; n3 has lost an instance", ""),
        (
            "n3, n2 maint",
            "2 of 3 expected instances, 1 of them in maintenance; n3 has lost an instance",
            "",
        ),
    ],
)
def test_a_shortage_names_the_member_that_has_lost_an_instance(story, cause, due_to):
    (shortage,) = play(story, 3)[-1].shortages
    assert (shortage.cause, shortage.due_to) == (f"web has {cause}", due_to)


def test_an_older_shortage_is_not_blamed_on_a_member_that_has_just_failed():
    (shortage,) = play("n3, n1 passing, n2 missing passing", 3, step=10)[-1].shortages
    assert shortage.due_to == ""


@pytest.fixture
def pair(shop):
    """n2 and n3 have an instance, only n1 expects one, and the cluster's start is over."""
    shop = shop(return_timeout="100s")
    shop.cluster.set_service("n2", "shop")
    configure(shop.cluster, "n1", shop=1)
    shop.cluster.run(STARTING_TIME)
    return shop


def restart(shop):
    shop.crash("n1")
    shop.boot("n1")
    shop.cluster.run(5)


@slow
def test_a_restart_neither_ends_an_outage_nor_forgets_what_took_the_last_instance(pair):
    pair.cluster.drain("n2", "shop")
    pair.cluster.set_service("n3", "shop", None)
    pair.cluster.run(SETTLED)
    restart(pair)
    assert unmet(pair) == ["shop has no healthy instance"]
    assert pair.status("n4")[2] == ["1 service(s) down"]


@slow
def test_a_restart_does_not_prolong_the_time_for_an_instance_to_return(pair):
    pair.cluster.set_service("n2", "shop", None)
    pair.cluster.drain("n3", "shop", force=True)
    pair.cluster.set_service("n3", "shop", None)
    for _ in range(3):
        pair.cluster.run(25)
        restart(pair)
        assert unmet(pair) == []
    pair.cluster.run(15)
    assert unmet(pair) == ["shop has no healthy instance"]


@slow
def test_what_vanishes_just_after_a_restart_gets_no_minute(pair):
    restart(pair)
    for name in "n2", "n3":
        pair.cluster.set_service(name, "shop", None)
    pair.cluster.run(SETTLED)
    assert pair.follower("n1").ever_alerted() == {SHOP}


@slow
def test_status_gives_one_count_on_any_member_and_a_restart_keeps_the_shortage(pair):
    configure(pair.cluster, "n1", shop=2)
    pair.cluster.set_service("n3", "shop", None)
    pair.cluster.run(SETTLED)
    restart(pair)
    lines, _, _ = pair.status("n4")
    assert "Warning: n1: shop has 1 of 2 expected instances; n3 has lost an instance" in lines
    assert "Services: shop: 1 of 2 healthy" in lines


@slow
@pytest.mark.parametrize("was_critical", [False, True])
def test_a_deploy_excuses_a_service_only_if_it_served_and_until_the_deploy_fails(
    pair, was_critical
):
    cluster, registry = pair.cluster, pair.agent("n3").registry
    cluster.set_service("n2", "shop", None)
    cluster.set_service("n3", "shop", None)
    registry.register("shop", {"port": 80, "check": {"ttl": "1h"}})
    registry.report("service:shop", "passing", "")
    job = {"command": ["true"], "unsigned": True, "drain": "shop", "healthy_min": 0}
    cluster.load(
        "runner", on="n3", jobs={"ship": job | {"drain_delay": "20s", "healthy_timeout": "10s"}}
    )
    cluster.run(SETTLED)
    if was_critical:
        registry.report("service:shop", "critical", "")
        cluster.run(2)
    with cluster.errors_allowed():
        cluster.user_event("run", json.dumps({"job": "ship", "id": "a" * 16}))
        cluster.run(5)
        registry.report("service:shop", "critical", "")
        assert [each.health for each in pair.agent("n1").services("shop")] == ["maint"]
        assert pair.down() == ({SHOP} if was_critical else set())
        cluster.run(50)
    assert pair.down() == {SHOP}
    registry.set_maintenance("shop", enable=True)
    cluster.run(2)
    assert pair.down() == set()
